"""Tests that the XML parser rejects unsafe input and the writer escapes all text."""

from __future__ import annotations

import pytest
from lxml import etree

from proxy.s3.protocol import xml
from proxy.s3.protocol.errors import S3Error
from tests.support.plugins.cost_limit import CostLimit

BILLION_LAUGHS = b"""<?xml version="1.0"?>
<!DOCTYPE lolz [<!ENTITY lol "lol"><!ENTITY lol2 "&lol;&lol;&lol;&lol;&lol;&lol;&lol;&lol;">
<!ENTITY lol3 "&lol2;&lol2;&lol2;&lol2;&lol2;&lol2;&lol2;&lol2;">]><Delete>&lol3;</Delete>"""


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"   ",
        b"<",
        b"<Delete>",
        b"<Delete></delete>",
        b"not xml",
        b"\0",
        b"\xff\xfe<\0D\0",
        b"<Other/>",
        b"<Delete/><Delete/>",
        b"<Delete>&unknown;</Delete>",
        b"<!DOCTYPE Delete><Delete/>",
        b'<!DOCTYPE Delete SYSTEM "http://127.0.0.1:1/x.dtd"><Delete/>',
        b'<!DOCTYPE d [<!ENTITY x SYSTEM "file:///etc/passwd">]><Delete>&x;</Delete>',
        b'<!DOCTYPE d [<!ENTITY % x SYSTEM "file:///etc/passwd"> %x;]><Delete/>',
        BILLION_LAUGHS,
        b'<?xml version="1.0" encoding="no-such-thing"?><Delete/>',
        b"<Delete>" + b"<a>" * 20 + b"</a>" * 20 + b"</Delete>",
        b"<Delete>" + b"<a>" * 5000 + b"</a>" * 5000 + b"</Delete>",
    ],
)
def test_invalid_or_unsafe_xml_is_malformed(body):
    """CVE-2022-47950: every document type and entity declaration gives MalformedXML."""
    with pytest.raises(S3Error) as caught:
        xml.parse(body, "Delete")
    assert caught.value.code == "MalformedXML"


def test_doctype_in_utf_16_is_rejected():
    """The parser must reject it, because a byte search would miss this encoding."""
    text = '<?xml version="1.0" encoding="UTF-16"?><!DOCTYPE Delete [<!ENTITY x "y">]><Delete/>'
    with pytest.raises(S3Error):
        xml.parse(text.encode("utf-16"), "Delete")


def test_xinclude_is_never_processed():
    node = xml.parse(
        b'<Delete xmlns:xi="http://www.w3.org/2001/XInclude">'
        b'<xi:include href="file:///etc/passwd" parse="text"/></Delete>',
        "Delete",
    )
    assert [(child.name, child.text) for child in node.children] == [("include", "")]


def test_namespaces_do_not_matter():
    """Clients send the S3 namespace, no namespace, or a prefix."""
    for body in (
        b"<Delete><Quiet>true</Quiet></Delete>",
        b'<Delete xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Quiet>true</Quiet></Delete>',
        b'<a:Delete xmlns:a="x"><a:Quiet>true</a:Quiet></a:Delete>',
    ):
        assert xml.parse(body, "Delete").value("Quiet") == "true"


def test_values_are_read_strictly():
    """Repeated elements and invalid numbers are malformed."""
    node = xml.parse(b"<Part><N>1</N><N>2</N><M> 7 </M><L>-1</L></Part>", "Part")
    assert node.number("M") == 7
    assert node.number("None") is None
    for name in ("N", "L"):
        with pytest.raises(S3Error):
            node.number(name)


@pytest.mark.parametrize("text", ["<&>\"'", "a\r\nb\tc", "ü€😀", "]]>", "<!--x-->"])
def test_escaped_text_round_trips(text):
    """The output is checked with both lxml and the S3 parser."""
    body = xml.document("Root", xml.element("Key", text))
    assert etree.fromstring(body)[0].text == text
    assert xml.parse(body, "Root").value("Key") == text


def test_characters_xml_cannot_carry_become_references():
    """AWS does the same if the client did not request encoding-type=url."""
    assert xml.escape("a\x01\x1f\ufffe") == "a&#x1;&#x1f;&#xfffe;"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_element_count_is_limited(encoding, cost: CostLimit):
    """Parsing two megabytes of elements would block all other requests for seconds."""
    body = ("<a>" + "<b/>" * 300_000 + "</a>").encode(encoding)
    with cost.at_most(calls=50_000, cpu_s=0.5):
        with pytest.raises(S3Error) as caught:
            xml.parse(body, "a")
        assert caught.value.code == "MalformedXML"
    assert (
        len(xml.parse(("<a>" + "<b/>" * 19_000 + "</a>").encode(encoding), "a").children) == 19_000
    )
