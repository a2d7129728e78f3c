from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ringstack.object_client.response import BadResponse, ResponseParser, header_fields

BODIES = st.binary(max_size=2000)
WITH_LENGTH, CHUNKED, UNTIL_CLOSE = "counted", "chunked", "endless"


def framed(body: bytes, framing: str, chunk: int) -> bytes:
    if framing == WITH_LENGTH:
        return b"content-length: %d\r\n\r\n" % len(body) + body
    if framing == UNTIL_CLOSE:
        return b"Connection: close\r\n\r\n" + body
    pieces = [body[at : at + chunk] for at in range(0, len(body), chunk)]
    chunks = b"".join(b"%x;ext=1\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    return b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\nTrailer: t\r\n\r\n"


@given(
    BODIES,
    st.sampled_from([WITH_LENGTH, CHUNKED, UNTIL_CLOSE]),
    st.integers(1, 500),
    st.lists(st.integers(1, 300)),
    st.booleans(),
)
@example(b"", CHUNKED, 1, [1] * 40, True)
def test_parser_handles_every_framing_and_split(body, framing, chunk, cuts, interim):
    """The body is parsed completely wherever the response bytes are split."""
    wire = b"HTTP/1.1 200 OK\r\nX-One: 1\r\n" + framed(body, framing, chunk)
    if interim:
        wire = b"HTTP/1.1 100 Continue\r\n\r\n" + wire
    parser = ResponseParser()
    chunks = []
    for size in cuts:
        piece, wire = wire[:size], wire[size:]
        parser.feed(piece)
        chunks += parser.pop_chunks()
    parser.feed(wire)
    if framing == UNTIL_CLOSE:
        assert not parser.complete
        parser.eof()
    assert parser.complete
    assert parser.status == 200
    assert b"".join(chunks + parser.pop_chunks()) == body
    assert parser.body_bytes == len(body)
    assert parser.keep_alive == (framing != UNTIL_CLOSE)
    assert header_fields(parser.head)["x-one"] == "1"


@given(st.lists(st.binary(max_size=60), max_size=6))
def test_garbage_input_raises_only_bad_response(pieces):
    parser = ResponseParser()
    try:
        for piece in pieces:
            parser.feed(piece)
        parser.eof()
    except BadResponse:
        return
    assert parser.complete


@given(
    st.sampled_from(
        [
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        ]
    ),
    st.integers(0, 80),
    st.integers(0, 255),
)
def test_mutated_response_parses_or_raises_bad_response(wire, place, byte):
    changed = bytearray(wire)
    changed[place % len(changed)] = byte
    parser = ResponseParser()
    try:
        parser.feed(bytes(changed))
        parser.eof()
    except BadResponse:
        return
    assert parser.complete


@pytest.mark.parametrize(
    "wire",
    [
        b"HTTP/2 200\r\n\r\n",
        b"HTTP/1.1 20 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc",
        b"HTTP/1.1 204 No Content\r\n\r\nx",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1" * 5000,
        b"x" * 300_000,
    ],
)
def test_invalid_framing_is_rejected(wire):
    """Cases include ambiguous, malformed and oversized heads, and trailing bytes."""
    with pytest.raises(BadResponse):
        ResponseParser().feed(wire)


@pytest.mark.parametrize("status", [204, 304])
def test_204_and_304_have_no_body(status):
    """RFC 9112 section 6.3 requires this regardless of Content-Length."""
    parser = ResponseParser()
    parser.feed(b"HTTP/1.1 %d X\r\nContent-Length: 7\r\n\r\n" % status)
    assert parser.complete
    assert parser.length == 7


def test_head_response_has_length_but_no_body():
    """The parser can be reused for the next response."""
    parser = ResponseParser()
    parser.start(bodyless=True)
    parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n")
    assert parser.complete
    parser.start()
    parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")
    assert parser.pop_chunks() == [b"a"]
    assert parser.keep_alive


def test_truncated_body_is_an_error():
    parser = ResponseParser()
    parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab")
    with pytest.raises(BadResponse):
        parser.eof()
