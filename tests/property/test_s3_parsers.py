"""Fuzz tests of the S3 parsers, which accept input or raise an S3 error."""

from __future__ import annotations

import hashlib

from hypothesis import example, given, settings
from hypothesis import strategies as st

from core.aws.sigv4 import canonical_path
from core.errors import Refused
from proxy.s3 import post_policy, sigv4
from proxy.s3.operations.copy import parse_copy_source
from proxy.s3.protocol import acl, checksum, chunked, condition, form, route, tagging, xml
from proxy.s3.protocol import range as range_
from proxy.s3.protocol.chunked import Decoder, SignatureChain
from proxy.s3.protocol.continuation_token import decode_token, encode_token
from proxy.s3.protocol.errors import S3Error, to_s3_error
from proxy.s3.sigv4 import Message

LINE = st.text(st.characters(max_codepoint=255), max_size=200)
TARGET = st.text(
    st.characters(min_codepoint=0x21, max_codepoint=0x7E), max_size=200
)  # The characters that the HTTP engine accepts in a request target.
HEADER_BYTES = st.binary(max_size=200)
NOW_S = 1_700_000_000
SECRET = "secret"


def result_or_none(function, *arguments):
    """Call a function and return its result, or None for a 4xx or 501 S3Error."""
    rejection = None
    try:
        return function(*arguments)
    except S3Error as error:
        rejection = error
    assert rejection.status in {*range(400, 500), 501}, rejection
    return None


def authorizations():
    pieces = st.sampled_from(
        [
            b"AWS4-HMAC-SHA256 ", b"AWS4-HMAC-SHA256", b"Credential=", b"SignedHeaders=",
            b"Signature=", b",", b", ", b"AKID/20231114/us-east-1/s3/aws4_request", b"AKID", b"/",
            b"host", b";", b"x-amz-date", b"0" * 64, b"=", b" ", b"\xff", b"AWS ", b":",
        ]
    )  # fmt: skip
    return st.one_of(HEADER_BYTES, st.lists(pieces, max_size=14).map(b"".join))


TIMESTAMPS = st.one_of(st.just(b"20231114T221320Z"), HEADER_BYTES)


@given(authorization=authorizations(), stamp=TIMESTAMPS, payload=HEADER_BYTES, query=LINE)
@settings(max_examples=400, deadline=None)
@example(
    b"AWS4-HMAC-SHA256 Credential=a/b/c/d/aws4_request,SignedHeaders=\xff,Signature=\xe9",
    b"",
    b"",
    "",
)
def test_hostile_authorization_header_is_rejected(authorization, stamp, payload, query):
    """The header parser and verifier never accept it and never crash."""
    headers = {
        b"host": b"h",
        b"authorization": authorization,
        b"x-amz-date": stamp,
        b"x-amz-content-sha256": payload,
    }
    assert not _is_accepted(Message("GET", "/", route.query_pairs(query), headers))


QUERY_VALUES = st.one_of(
    LINE,
    st.sampled_from(
        [
            "AWS4-HMAC-SHA256", "AKID/20231114/us-east-1/s3/aws4_request", "20231114T221320Z", "60",
            "host", "0" * 64, "-0", "604800", "9" * 11, "\u0660", "99991231T235959Z",
            "20230230T000000Z",
        ]
    ),
)  # fmt: skip
NAMES = (
    "Algorithm",
    "Credential",
    "Date",
    "Expires",
    "SignedHeaders",
    "Signature",
    "Security-Token",
)


@given(
    values=st.fixed_dictionaries({}, optional={f"X-Amz-{name}": QUERY_VALUES for name in NAMES}),
    more=st.lists(st.tuples(LINE, LINE), max_size=3),
)
@settings(max_examples=400, deadline=None)
def test_hostile_presigned_query_is_rejected(values, more):
    """The queries include repeated and unknown parameter names."""
    message = Message("GET", "/", [*values.items(), *more], {b"host": b"h"})
    assert not _is_accepted(message)


def _is_accepted(message: Message) -> bool:
    signed = result_or_none(sigv4.parse, message)
    if signed is None:
        return False

    def verify():
        return sigv4.verify(
            message,
            signed,
            secret=SECRET if signed.scope.access_key == "AKID" else None,
            region="us-east-1",
            now_s=NOW_S,
        )

    return result_or_none(verify) is not None


@given(path=LINE)
@settings(max_examples=300, deadline=None)
def test_canonical_path_preserves_decoded_name(path):
    """Canonicalization changes only the encoding, and is idempotent."""
    from urllib.parse import unquote_to_bytes

    canonical = canonical_path("/" + path)
    assert unquote_to_bytes(canonical) == unquote_to_bytes(("/" + path).encode("latin-1"))
    assert canonical_path(canonical.decode("ascii")) == canonical


@given(path=st.one_of(TARGET, st.text("/%.aA0fF2eE+", max_size=40)), host=LINE, query=TARGET)
@settings(max_examples=400, deadline=None)
def test_any_target_and_operation_resolves_or_is_rejected(path, host, query):
    """Paths, hosts and queries use any characters allowed in a request line."""
    target = result_or_none(route.target_of, "/" + path, host, ("localhost", "s3.localhost"))
    if target is not None:
        assert "\0" not in target.bucket + target.key
        assert len(target.key.encode()) <= 1024
    pairs = route.query_pairs(query)
    parameters = result_or_none(route.parameters, pairs)
    if parameters is not None:
        for method in ("GET", "PUT", "POST", "DELETE", "HEAD", "PATCH"):
            name = result_or_none(route.operation_of, method, route.OBJECT, parameters, {})
            assert name is None or route.OPERATIONS[name].built


MODES = st.sampled_from([chunked.SIGNED, chunked.SIGNED_TRAILER, chunked.UNSIGNED_TRAILER])
CHUNK_PIECES = st.lists(
    st.one_of(
        st.binary(max_size=20),
        st.sampled_from(
            [
                b"\r\n", b"0\r\n", b"0;chunk-signature=" + b"0" * 64 + b"\r\n", b"5\r\nhello\r\n",
                b"5;chunk-signature=x\r\n", b"x-amz-checksum-crc32:NhCmhg==\r\n",
                b"x-amz-trailer-signature:0\r\n", b"ffffffffffffffff\r\n", b":", b";", b"\n", b"\0",
            ]
        ),
    ),
    max_size=12,
)  # fmt: skip


def decoder_of(mode: str, length: int) -> Decoder:
    chain = SignatureChain(b"k", "t", "s", "seed") if mode != chunked.UNSIGNED_TRAILER else None
    trailers = frozenset({"x-amz-checksum-crc32"}) if mode != chunked.SIGNED else frozenset()
    return Decoder(mode, length, chain=chain, declared_trailers=trailers)


@given(mode=MODES, pieces=CHUNK_PIECES, length=st.integers(0, 40))
@settings(max_examples=600, deadline=None)
def test_hostile_chunked_body_is_rejected_or_has_declared_length(mode, pieces, length):
    """The decoder never yields more than the declared length.

    Signed modes never accept unsigned data.
    """
    decoder = decoder_of(mode, length)
    out = bytearray()

    def run():
        for piece in pieces:
            for data in decoder.feed(piece):
                out.extend(data)
        decoder.finish()
        return True

    done = result_or_none(run)
    assert len(out) <= length
    if done:
        assert mode == chunked.UNSIGNED_TRAILER
        assert len(out) == length


@given(body=st.binary(max_size=300), sizes=st.lists(st.integers(1, 40), min_size=1, max_size=20))
@settings(max_examples=200, deadline=None)
def test_chunked_decoding_is_independent_of_packet_boundaries(body, sizes):
    encoded = b""
    at = 0
    for size in sizes:
        chunk = body[at : at + size]
        if chunk:
            encoded += b"%x\r\n%s\r\n" % (len(chunk), chunk)
        at += size
    body = body[:at]
    encoded += b"0\r\nx-amz-checksum-crc32:x\r\n\r\n"
    results = []
    for step in (len(encoded), 1, sizes[0]):
        decoder = decoder_of(chunked.UNSIGNED_TRAILER, len(body))
        out = b""
        for start in range(0, len(encoded), step):
            out += b"".join(decoder.feed(encoded[start : start + step]))
        decoder.finish()
        results.append(out)
    assert results == [body] * 3


XML_TEXT = st.lists(
    st.one_of(
        st.text(max_size=10),
        st.sampled_from(
            [
                "<Delete>", "</Delete>", "<Object>", "</Object>", "<Key>", "</Key>", "<Quiet/>",
                "<AccessControlPolicy>", "</AccessControlPolicy>", "<Owner/>",
                "<AccessControlList/>", "&amp;", "&#1;", "&x;", "<!DOCTYPE x>", "<![CDATA[", "]]>",
                "<!--", "-->", "<?xml version='1.0'?>", "<?pi?>", '<a xmlns="b">', "</a>", "<a:b/>",
                "\0", "\ufffe",
            ]
        ),
    ),
    max_size=12,
).map("".join)  # fmt: skip


def grants_of(node):
    """Parse the ACL of a document, converting errors to S3 errors."""
    try:
        return acl.parse_document(node, "AUTH_own")
    except Refused as error:
        raise to_s3_error(error) from None


@given(
    body=st.one_of(
        st.binary(max_size=200), XML_TEXT.map(lambda text: text.encode("utf-8", "replace"))
    )
)
@settings(max_examples=500, deadline=None)
def test_any_xml_document_parses_or_is_malformed(body):
    """MalformedXML is the only error. An accepted document has no entity or DOCTYPE."""
    for root in ("Delete", "Tagging", "AccessControlPolicy", "a"):
        node = result_or_none(xml.parse, body, root)
        if node is not None:
            assert b"<!DOCTYPE" not in body.partition(b"<" + root.encode())[0]
            result_or_none(tagging.parse_document, node, 10)
            result_or_none(grants_of, node)


@given(text=st.text(st.characters(exclude_categories=["Cs"]), max_size=50))
@settings(max_examples=300, deadline=None)
def test_xml_text_round_trips(text):
    """Any valid XML text survives, and an error document parses for any text."""
    legal = all(
        ord(c) in {9, 10, 13} or (ord(c) >= 32 and ord(c) not in {0xFFFE, 0xFFFF}) for c in text
    )
    if legal:
        assert xml.parse(xml.document("A", xml.element("B", text)), "A").value("B") == text
    error_body = xml.error_document("Code", text, (("Field", text),), "id", "host")
    assert xml.parse(error_body, "Error").value("Code") == "Code"


RANGES = st.one_of(
    LINE,
    st.lists(
        st.sampled_from(["bytes", "=", "-", "0", "5", "9", "10", "99", ",", " ", "9" * 30, "٣"]),
        max_size=8,
    ).map("".join),
)


@given(header=RANGES, size=st.integers(0, 12))
@settings(max_examples=500, deadline=None)
def test_ranges_lie_inside_the_object(header, size):
    """A served range always exists in the object. A copy range must be exact."""
    span = result_or_none(range_.span_of, header, size)
    if span is not None:
        assert 0 <= span.start < size
        assert 1 <= span.length <= size - span.start
    span = result_or_none(range_.copy_span, header, size)
    if span is not None:
        assert span.start >= 0
        assert 1 <= span.length <= size - span.start


@given(header=st.one_of(LINE, st.text("/%.abAB02fF?=versionId", max_size=40)))
@settings(max_examples=400, deadline=None)
def test_copy_source_has_bucket_and_key_or_is_rejected(header):
    """Neither part is empty, contains NUL or is too long."""
    source = result_or_none(parse_copy_source, header)
    if source is not None:
        bucket, key, _ = source
        assert bucket
        assert key
        assert "/" not in bucket
        assert "\0" not in bucket + key


@given(name=st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=40))
@settings(max_examples=200, deadline=None)
def test_tokens_round_trip(name):
    """A continuation token decodes to the name that it encodes."""
    assert decode_token(encode_token(name)) == name


@given(token=LINE)
@settings(max_examples=200, deadline=None)
def test_any_continuation_token_decodes_or_is_rejected(token):
    result_or_none(decode_token, token)


TAG_TEXT = st.text("abcü0 +-=._:/@", min_size=1, max_size=20)


@given(tags=st.dictionaries(TAG_TEXT, st.one_of(TAG_TEXT, st.just("")), max_size=10))
@settings(max_examples=200, deadline=None)
def test_tags_round_trip(tags):
    """The stored form, the header and the XML document give the same tags."""
    pairs = list(tags.items())
    stored = tagging.encode(pairs)
    assert tagging.decode(stored) == pairs
    assert tagging.count(stored) == len(pairs)
    assert tagging.parse_header(stored) == stored
    assert tagging.parse_document(xml.parse(tagging.render(stored), "Tagging"), 10) == stored


@given(value=LINE)
@settings(max_examples=300, deadline=None)
def test_any_tagging_header_parses_or_is_rejected(value):
    result_or_none(tagging.parse_header, value)


@given(
    fields=st.lists(st.one_of(st.none(), HEADER_BYTES), min_size=4, max_size=4),
    etag=st.text("abc", max_size=3),
)
@settings(max_examples=300, deadline=None)
def test_conditions_never_crash(fields, etag):
    """Invalid dates are ignored, and ETags are compared as strings."""
    names = (b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since")
    headers = {name: value for name, value in zip(names, fields, strict=True) if value is not None}
    parsed = result_or_none(condition.read_condition, headers)
    if parsed is not None:
        result_or_none(parsed.decide, etag, 1_000_000)
    size_names = (b"x-amz-if-match-size", b"x-amz-if-match-last-modified-time")
    more = {
        name: value for name, value in zip(size_names, fields, strict=False) if value is not None
    }
    result_or_none(condition.delete_condition, more)


@given(
    headers=st.dictionaries(
        st.sampled_from(
            [
                b"x-amz-checksum-crc32", b"x-amz-checksum-sha256", b"x-amz-checksum-nope",
                b"x-amz-trailer", b"x-amz-sdk-checksum-algorithm", b"x-amz-checksum-mode",
            ]
        ),
        st.one_of(HEADER_BYTES, st.sampled_from([b"NhCmhg==", b"CRC32", b"x-amz-checksum-crc32"])),
    )
)  # fmt: skip
@settings(max_examples=300, deadline=None)
def test_any_checksum_header_parses_or_is_rejected(headers):
    """An accepted value is a valid digest for its algorithm."""
    requested = result_or_none(checksum.requested_checksum, headers)
    if requested is not None and requested.value is not None:
        assert checksum.check_value(requested.algorithm, requested.value)


FORM_PIECES = st.lists(
    st.one_of(
        st.binary(max_size=20),
        st.sampled_from(
            [
                b"--B\r\n", b"\r\n--B\r\n", b"\r\n--B--", b"\r\n\r\n", b"\r\n", b"--", b"B",
                b'Content-Disposition: form-data; name="key"\r\n',
                b'Content-Disposition: form-data; name="file"\r\n',
                b"Content-Disposition: form-data; name*=utf-8''a%ff\r\n",
                b"content-disposition:;;=\r\n", b"value",
            ]
        ),
    ),
    max_size=14,
)  # fmt: skip


@given(pieces=FORM_PIECES)
@settings(max_examples=500, deadline=None)
def test_any_multipart_form_parses_or_is_rejected(pieces):
    parser = form.FormParser(b"B")

    def run():
        for piece in pieces:
            parser.feed(piece)
        parser.feed(b"")
        parser.finish()

    result_or_none(run)


JSON = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(max_size=8)
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4),
        st.dictionaries(
            st.sampled_from(["expiration", "conditions", "bucket", "$key"]), inner, max_size=3
        ),
    ),
    max_leaves=12,
)


@given(document=JSON, raw=st.text(max_size=40))
@settings(max_examples=400, deadline=None)
def test_any_post_policy_parses_or_is_rejected(document, raw):
    """The inputs include arbitrary JSON, invalid JSON and invalid base64."""
    import base64
    import json

    result_or_none(post_policy.parse, raw)
    parsed = result_or_none(
        post_policy.parse, base64.b64encode(json.dumps(document).encode()).decode()
    )
    if parsed is not None:
        result_or_none(parsed.check, {"key": "k"}, NOW_S)
    fields = {"policy": raw, "x-amz-signature": raw, "x-amz-credential": raw, "x-amz-date": raw}
    digest = hashlib.sha256(raw.encode()).hexdigest()

    def verify(form_fields):
        return post_policy.verify(form_fields, secret=SECRET, region="us-east-1")

    assert result_or_none(verify, fields) is None
    for name in ("signature", "awsaccesskeyid"):
        fields[name] = digest
    assert (
        result_or_none(verify, {"policy": raw, "awsaccesskeyid": "a", "signature": digest}) is None
    )
