"""Evaluation of a CASPaxos round, which yields only a value backed by a majority."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from core.ballot import ZERO, pack_ballot
from core.rpc.frame import Frame
from objectd import wire
from store.majority import simple_majority
from store.register import propose
from store.register.propose import Blocked, Fenced, QuorumValue

COUNTS = (1, 2, 3, 4, 5)
BALLOTS = [ZERO, *(pack_ballot(0, n, 1) for n in range(1, 4))]
SUMMARY, META, INLINE = b"sum", b"meta meta", b"inline"


def state_frame(ballot: bytes, want: int, *, spoiled: bool) -> Frame:
    if ballot == ZERO:
        return Frame(0, 0, wire.OK, 0, 0, wire.encode(wire.ReplicaState()), b"")
    full_body = SUMMARY + META + INLINE + ballot[-8:]
    inline_bytes = len(INLINE) + 8
    head = wire.ReplicaState(
        ballot, wire.LIVE, 1, 0, wire.digest_of(full_body), len(SUMMARY), len(META), inline_bytes
    )
    body = {wire.WANT_BALLOT: b"", wire.WANT_META: SUMMARY + META, wire.WANT_ALL: full_body}[want]
    if spoiled and body:
        body = body[:-1] + bytes((body[-1] ^ 1,))
    return Frame(0, 0, wire.OK, 0, 0, wire.encode(head), body)


def rejection_frame(status: int, ballot: bytes) -> Frame:
    head = wire.encode(wire.Rejection(ballot)) if status in {wire.REFUSED, wire.STALE} else b""
    return Frame(0, 0, status, 0, 0, head, b"")


@st.composite
def rounds(draw: st.DrawFn) -> tuple[int, dict[int, Frame], dict[int, int], dict[int, bytes]]:
    """Generate (replica count, replies, requested parts, ballots of positive replies)."""
    count = draw(st.sampled_from(COUNTS))
    replies, wants, granted = {}, {}, {}
    for position in range(count):
        wants[position] = draw(st.sampled_from((wire.WANT_BALLOT, wire.WANT_META, wire.WANT_ALL)))
        kind = draw(st.sampled_from(("silent", "yes", "yes", "yes", "no", "full", "broken")))
        if kind == "yes":
            ballot = draw(st.sampled_from(BALLOTS))
            spoiled = draw(st.integers(0, 5)) == 0
            replies[position] = state_frame(ballot, wants[position], spoiled=spoiled)
            granted[position] = ballot
        elif kind == "no":
            replies[position] = rejection_frame(wire.REFUSED, draw(st.sampled_from(BALLOTS)))
        elif kind == "full":
            replies[position] = rejection_frame(wire.FULL, ZERO)
        elif kind == "broken":
            status = draw(st.sampled_from((wire.FAILED, wire.CORRUPT, wire.BAD, 255)))
            replies[position] = rejection_frame(status, ZERO)
    return count, replies, wants, granted


@given(rounds())
def test_round_needs_majority_and_takes_highest_ballot(round_) -> None:
    """A value needs a majority of positive replies.

    It is confirmed only if a majority holds its ballot.
    """
    count, replies, wants, granted = round_
    result = propose.evaluate_replies(replies, simple_majority(count), wants)
    if len(granted) * 2 <= count:
        assert isinstance(result, Blocked)
        return
    assert isinstance(result, QuorumValue)
    best = max(granted.values())
    assert result.state.ballot == best
    same = sum(ballot == best for ballot in granted.values())
    assert result.confirmed == (same * 2 > count)
    decided = propose.ReadEvaluator(simple_majority(count), wants).is_decided(replies)
    assert decided == (result.confirmed and result.complete)


@given(rounds())
def test_complete_body_belongs_to_chosen_ballot(round_) -> None:
    """Bytes come only from a replica with the chosen ballot, and full bodies are verified."""
    count, replies, wants, _ = round_
    result = propose.evaluate_replies(replies, simple_majority(count), wants)
    if not isinstance(result, QuorumValue) or not result.complete or result.state.ballot == ZERO:
        return
    body = bytes(result.body)
    assert len(body) in {len(SUMMARY + META), len(SUMMARY + META + INLINE) + 8}
    if len(body) > len(SUMMARY + META):
        assert body == SUMMARY + META + INLINE + result.state.ballot[-8:]


@given(rounds())
def test_rejection_is_never_counted_as_grant(round_) -> None:
    """`summarize_failure` reports the highest blocking ballot and the lost and full replicas."""
    count, replies, _, granted = round_
    blockers = propose.summarize_failure(replies, count)
    rejections = [f for f in replies.values() if f.status == wire.REFUSED]
    expected = max((wire.decode_rejection(f.head).ballot for f in rejections), default=ZERO)
    assert blockers.above == expected
    assert blockers.full == any(frame.status == wire.FULL for frame in replies.values())
    full = sum(frame.status == wire.FULL for frame in replies.values())
    assert blockers.lost == count - len(granted) - len(rejections) - full
    assert simple_majority(count).granted(replies) == (len(granted) * 2 > count)


@given(rounds(), st.integers(1, 9), st.integers(0, 4))
def test_one_fence_overrides_all_grants(round_, stage: int, position: int) -> None:
    """A replica at a later stage stops the round, regardless of the other replies."""
    count, replies, wants, _ = round_
    replies[position % count] = rejection_frame(wire.STALE, pack_ballot(stage, 0, 0))
    assert propose.evaluate_replies(replies, simple_majority(count), wants) == Fenced(stage)
