"""Lineage lets a retry determine whether its earlier attempt took effect.

The result is explicitly unknown if the lineage no longer covers the attempt.
"""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.ballot import ZERO, clock_of, pack_ballot
from core.limits import LINEAGE_MAX, LINEAGE_WINDOW_US
from store.envelope import (
    EMPTY,
    NIL,
    Envelope,
    child_envelope,
    decode_envelope,
    encode_envelope,
    was_applied,
)

steps = st.lists(
    st.tuples(st.integers(1, LINEAGE_WINDOW_US // 3), st.integers(0, 3)), min_size=1, max_size=120
)
RECORD = msgspec.msgpack.encode({"a": 1})


def build_history(increments: list[tuple[int, int]]) -> tuple[list[bytes], list[Envelope]]:
    """Return request IDs with increasing clocks, and the envelope after each one."""
    clock = 10**15
    ids: list[bytes] = []
    envelopes = [EMPTY]
    for advance, proposer in increments:
        clock += advance
        ids.append(pack_ballot(0, clock, proposer))
        envelopes.append(child_envelope(envelopes[-1], ids[-1], RECORD))
    return ids, envelopes[1:]


@given(steps)
def test_envelope_never_denies_an_applied_request(moves: list[tuple[int, int]]) -> None:
    """`was_applied` returns True while the lineage has the request and None after that."""
    ids, envelopes = build_history(moves)
    for position, envelope in enumerate(envelopes):
        assert was_applied(envelope, ids[position]) is True
        for request in ids[: position + 1]:
            assert was_applied(envelope, request) is not False


@given(steps, st.integers(0, 119), st.integers(0, 3))
def test_unapplied_request_is_denied_or_unknown(
    moves: list[tuple[int, int]], at: int, proposer: int
) -> None:
    """For an ID that was never accepted, the result is certain above the lineage floor."""
    ids, envelopes = build_history(moves)
    chosen = ids[at % len(ids)]
    unapplied = pack_ballot(0, clock_of(chosen), 100 + proposer)
    result = was_applied(envelopes[-1], unapplied)
    assert result is not True
    assert (result is None) == (unapplied <= envelopes[-1].floor)


@given(steps)
def test_lineage_is_bounded_and_recent(moves: list[tuple[int, int]]) -> None:
    """The lineage is sorted, within the time window and above the lineage floor.

    It has at most LINEAGE_MAX IDs, and the floor never decreases.
    """
    _, envelopes = build_history(moves)
    floor = ZERO
    for envelope in envelopes:
        lineage = list(envelope.lineage)
        assert len(lineage) <= LINEAGE_MAX
        assert lineage == sorted(lineage)
        assert all(request_id > envelope.floor for request_id in lineage)
        assert clock_of(lineage[-1]) - clock_of(lineage[0]) <= LINEAGE_WINDOW_US
        assert envelope.floor >= floor
        floor = envelope.floor


@given(st.integers(1, 8), st.integers(1, 40))
def test_lineage_evicts_smallest_ids_first(keep: int, count: int) -> None:
    """The lineage floor is the largest evicted ID."""
    ids = [pack_ballot(0, 10**15 + n, 0) for n in range(count)]
    envelope = EMPTY
    for request in ids:
        envelope = child_envelope(envelope, request, RECORD, lineage_max=keep)
    assert list(envelope.lineage) == ids[-keep:]
    assert envelope.floor == (ids[-keep - 1] if count > keep else ZERO)


def test_repeated_request_leaves_envelope_unchanged() -> None:
    """A retried request appears only once in the lineage."""
    request = pack_ballot(0, 10**15, 1)
    once = child_envelope(EMPTY, request, RECORD)
    assert child_envelope(once, request, RECORD) == once


@given(steps)
def test_envelope_round_trips(moves: list[tuple[int, int]]) -> None:
    envelope = build_history(moves)[1][-1]
    decoded = decode_envelope(encode_envelope(envelope))
    assert (decoded.floor, decoded.lineage, bytes(decoded.record)) == (
        envelope.floor,
        envelope.lineage,
        RECORD,
    )


@given(st.binary(min_size=1, max_size=80))
def test_garbage_raises_only_decode_error(data: bytes) -> None:
    try:
        decode_envelope(data)
    except msgspec.DecodeError:
        return


def test_an_absent_register_has_an_empty_envelope() -> None:
    """An empty envelope has no lineage and a nil record."""
    assert decode_envelope(b"") is EMPTY
    assert bytes(EMPTY.record) == NIL
    with pytest.raises(msgspec.DecodeError):
        decode_envelope(b"\xc1")
