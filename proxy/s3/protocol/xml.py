"""A minimal XML writer and a hardened XML reader for S3. Pure.

The reader rejects document types, entities, inclusions, network access and documents over the
caller's limit, always with MalformedXML. Like Amazon, the writer escapes characters that XML 1.0
forbids as numeric references. Clients with such keys use `encoding-type=url`.
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote

from lxml import etree

from proxy.s3.protocol.errors import S3Error

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'
DEPTH_MAX = 16
ELEMENTS_MAX = 20_000

_ESCAPES = {code: f"&#x{code:x};" for code in range(32)} | {
    ord("\t"): "&#x9;",
    ord("&"): "&amp;",
    ord("<"): "&lt;",
    ord(">"): "&gt;",
    ord('"'): "&quot;",
    0x7F: "&#x7f;",
    0xFFFE: "&#xfffe;",
    0xFFFF: "&#xffff;",
}


# A document must always parse, even if it quotes unparsable input.
_ECHO_ESCAPES = (
    _ESCAPES
    | dict.fromkeys([code for code in range(32) if code not in {9, 10, 13}], "\ufffd")
    | {0xFFFE: "\ufffd", 0xFFFF: "\ufffd"}
)


# Translation is slow even if nothing matches, and a listing escapes two thousand strings per page.
_needs_escape = re.compile(f"[{''.join(re.escape(chr(code)) for code in _ESCAPES)}]").search


def escape(text: str) -> str:
    """Escape a string as character data."""
    return text if _needs_escape(text) is None else text.translate(_ESCAPES)


def element(name: str, text: str | float) -> str:
    """Return `<name>text</name>` with the text escaped."""
    return f"<{name}>{escape(str(text))}</{name}>"


def echo(name: str, text: str) -> str:
    """Return an element that echoes client input, with unparsable characters replaced."""
    return f"<{name}>{text.translate(_ECHO_ESCAPES)}</{name}>"


def optional(name: str, text: str) -> str:
    """Return the element, or "" if the text is empty."""
    return element(name, text) if text else ""


def document(root: str, *children: str) -> bytes:
    """Return a complete document. `children` must already be markup."""
    return f'{DECLARATION}<{root} xmlns="{NAMESPACE}">{"".join(children)}</{root}>'.encode()


def error_document(
    code: str,
    message: str,
    fields: tuple[tuple[str, str], ...],
    request_id: str,
    host_id: str,
    *,
    wrapped: bool = False,
) -> bytes:
    """Render an `<Error>` document, without a namespace as in the reference.

    With `wrapped`, it is enclosed in `<ErrorResponse>` for S3 Control.
    """
    pairs = (("Code", code), ("Message", message), *fields)
    pairs += (("RequestId", request_id), ("HostId", host_id))
    elements = "".join(echo(name, value) for name, value in pairs)
    error = f"<Error>{elements}</Error>"
    if wrapped:
        error = f"<ErrorResponse>{error}</ErrorResponse>"
    return f"{DECLARATION}{error}".encode("utf-8", "replace")


def url_encoded(text: str) -> str:
    """Encode a name for `encoding-type=url`."""
    return quote(text, safe="/-._~")


class Node:
    """An XML element, identified by its local name. As in S3, namespaces are ignored."""

    __slots__ = ("children", "name", "text")

    def __init__(self, name: str, text: str, children: list[Node]) -> None:
        self.name = name
        self.text = text
        self.children = children

    def all(self, name: str) -> list[Node]:
        """Return the children with a name, in order."""
        return [child for child in self.children if child.name == name]

    def one(self, name: str) -> Node | None:
        """Return the only child with a name, or None. Raise MalformedXML if it repeats."""
        matches = self.all(name)
        if len(matches) > 1:
            raise S3Error("MalformedXML")
        return matches[0] if matches else None

    def value(self, name: str) -> str | None:
        """Return the text of the only child with a name, or None.

        Raise MalformedXML if that child contains elements.
        """
        element_node = self.one(name)
        if element_node is None:
            return None
        if element_node.children:
            raise S3Error("MalformedXML")
        return element_node.text

    def only(self, *names: str) -> Node:
        """Return this node, or raise MalformedXML if it has a child with another name."""
        if any(child.name not in names for child in self.children):
            raise S3Error("MalformedXML")
        return self

    def number(self, name: str) -> int | None:
        """Return the named child's value as a non-negative integer, or None if absent.

        Raise MalformedXML if it is invalid.
        """
        text = self.value(name)
        if text is None:
            return None
        text = text.strip()
        if not (text.isascii() and text.isdigit() and len(text) < 20):
            raise S3Error("MalformedXML")
        return int(text)


def parse(body: bytes, root: str, *, elements_max: int = ELEMENTS_MAX) -> Node:
    """Parse a document with the root element `root`, or raise MalformedXML.

    The element count is limited, because elements are costly to parse and some documents are parsed
    before authentication.
    """
    if body.count(b"<") > 2 * elements_max:
        raise S3Error("MalformedXML")
    parser = etree.XMLParser(
        resolve_entities=False,
        load_dtd=False,
        no_network=True,
        dtd_validation=False,
        huge_tree=False,
        remove_comments=True,
        remove_pis=True,
    )
    try:
        tree = etree.fromstring(body, parser)
    except (etree.XMLSyntaxError, ValueError, LookupError):
        raise S3Error("MalformedXML") from None
    info = tree.getroottree().docinfo
    if info.doctype or info.internalDTD is not None or info.externalDTD is not None:
        raise S3Error("MalformedXML")
    # Unlike the byte count above, this works in any encoding.
    if tree.xpath("count(//*)") > elements_max:
        raise S3Error("MalformedXML")
    node = _node(tree, DEPTH_MAX)
    if node.name != root:
        raise S3Error("MalformedXML")
    return node


def _node(source: Any, depth: int) -> Node:
    tag = source.tag
    if depth == 0 or not isinstance(tag, str):  # An entity reference has no string tag.
        raise S3Error("MalformedXML")
    name = tag.rpartition("}")[2]
    children = [_node(child, depth - 1) for child in source]
    if children and _has_text(source):
        raise S3Error("MalformedXML")
    return Node(name, source.text or "", children)


def _has_text(source: Any) -> bool:
    """Return True if an element has non-whitespace text outside its child elements."""
    texts = (source.text, *(child.tail for child in source))
    return any(text and not text.isspace() for text in texts)
