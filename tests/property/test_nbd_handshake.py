"""Fuzz tests of the NBD handshake, which replies or disconnects without leaks."""

from __future__ import annotations

import contextlib
import itertools
import struct

from hypothesis import example, given
from hypothesis import strategies as st

from blockd.nbd import wire
from blockd.nbd.negotiation import ExportOffer, Negotiation, ProtocolViolation
from blockd.nbd.wire import Option, Transmission
from core.errors import Corrupt

OFFER = ExportOffer("secret-export", 1 << 30, Transmission.HAS_FLAGS, "words", ("monday",))


def negotiation(*, tls: bool) -> Negotiation:
    def find(name: str) -> ExportOffer | None:
        return OFFER if name in {"", OFFER.name} else None

    return Negotiation(find, lambda: [OFFER], tls=tls)


def length_prefixed(value: bytes) -> bytes:
    return struct.pack(">I", len(value)) + value


names = st.sampled_from([b"", b"secret-export", b"x", b"\xff", b"n" * 5000])
numbers = st.integers(0, 3)
bodies = st.one_of(
    st.binary(max_size=64),
    st.builds(
        lambda name, count: length_prefixed(name) + struct.pack(">H", count) * (count + 1),
        names,
        numbers,
    ),
    st.builds(
        lambda name, queries: (
            length_prefixed(name)
            + struct.pack(">I", len(queries))
            + b"".join(map(length_prefixed, queries))
        ),
        names,
        st.lists(st.sampled_from([b"base:", b"base:allocation", b"ringstack:"]), max_size=4),
    ),
)
options = st.builds(
    lambda option, body: wire.OPTION.pack(wire.OPTION_MAGIC, option, len(body)) + body,
    st.one_of(st.sampled_from(list(Option)), st.integers(0, 0xFFFF_FFFF)),
    bodies,
)
conversations = st.builds(
    lambda flags, parts: struct.pack(">I", flags) + b"".join(parts),
    st.sampled_from([0, 1, 2, 3, 3, 3, 8]),
    st.lists(st.one_of(options, st.binary(max_size=20)), max_size=8),
)


def run_handshake(data: bytes, cuts: list[int], *, tls: bool) -> tuple[bytes | None, Negotiation]:
    """Feed a conversation in pieces. The reply is None if the client was disconnected."""
    handshake = negotiation(tls=tls)
    reply = b""
    edges = sorted({min(cut, len(data)) for cut in cuts} | {0, len(data)})
    try:
        for start, end in itertools.pairwise(edges):
            if handshake.negotiated is None and not handshake.closed and not handshake.start_tls:
                reply += handshake.feed(data[start:end])
    except ProtocolViolation:
        return None, handshake
    return reply, handshake


@given(conversations, st.lists(st.integers(0, 400), max_size=6))
def test_any_handshake_gets_reply_or_disconnect(data: bytes, cuts: list[int]) -> None:
    """The outcome does not depend on how the input is split into pieces."""
    reply, handshake = run_handshake(data, cuts, tls=False)
    again, other = run_handshake(data, [], tls=False)
    assert reply == again
    assert (handshake.negotiated, handshake.closed) == (other.negotiated, other.closed)


@given(conversations)
def test_nothing_is_revealed_before_tls(data: bytes) -> None:
    """No export's name or existence is revealed, and transmission never starts."""
    reply, handshake = run_handshake(data, [], tls=True)
    assert handshake.negotiated is None
    for word in (b"secret-export", b"words", b"monday", b"base:"):
        assert word not in (reply or b"")


@given(st.binary(max_size=64), st.booleans())
@example(bytes(32), True)
def test_request_header_decodes_or_raises_corrupt(data: bytes, extended: bool) -> None:
    size = (wire.EXTENDED_REQUEST if extended else wire.REQUEST).size
    with contextlib.suppress(Corrupt):
        request = wire.decode_request(data.ljust(size, b"\0"), extended=extended)
        assert request.length >= 0
