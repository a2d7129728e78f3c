"""A blob write completes only when enough distinct pieces are durable.

It is abandoned only when success has become impossible.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ring.policy import Policy
from store.layout import layout_for
from store.quorum import BlobWrite, Send


@st.composite
def shapes(draw: st.DrawFn) -> tuple[int, int, int]:
    """Generate (width, required pieces, handoff count)."""
    width = draw(st.integers(1, 6))
    return width, draw(st.integers(1, width)), draw(st.integers(0, 4))


@given(shapes(), st.data())
def test_write_state_is_correct_for_any_event_order(
    shape: tuple[int, int, int], data: st.DataObject
) -> None:
    """`done` requires enough distinct durable pieces, and `cannot_succeed` is final."""
    width, needed, spare = shape
    primaries = tuple(f"p{n}" for n in range(width))
    write = BlobWrite(primaries, iter([f"h{n}" for n in range(spare)]), needed)
    at_work: list[Send[str]] = write.start()
    assert [send.device for send in at_work] == list(primaries)
    durable: dict[int, set[str]] = {}
    used = set(primaries)
    was_hopeless = was_full = False
    while at_work:
        send = at_work.pop(data.draw(st.integers(0, len(at_work) - 1)))
        event = data.draw(st.sampled_from(("stored", "failed", "full", "slow")))
        following = None
        if event == "stored":
            write.stored(send.piece)
            durable.setdefault(send.piece, set()).add(send.device)
        elif event == "slow":
            at_work.append(send)
            following = write.slow(send.piece)
            if following is None:  # No handoff is left, so fail the slow send.
                at_work.remove(send)
                write.failed(send.piece)
        else:
            following = write.failed(send.piece, full=event == "full")
            was_full = was_full or event == "full"
        if following is not None:
            assert following.piece == send.piece
            assert following.device not in used, "no device gets two pieces"
            used.add(following.device)
            at_work.append(following)
        assert write.done == (len(durable) >= needed)
        assert not (write.done and write.cannot_succeed)
        assert write.full == was_full
        possible = set(durable) | {pending.piece for pending in at_work}
        assert write.cannot_succeed == (len(possible) < needed)
        assert write.cannot_succeed or not was_hopeless, "hopeless is final"
        was_hopeless = write.cannot_succeed
    assert write.done or write.cannot_succeed


@given(st.integers(1, 32))
def test_replicas_need_a_strict_majority(replicas: int) -> None:
    """Guarantee G1: any two write quorums of replicas intersect."""
    policy = Policy(0, "p", "replicated", replicas=replicas)
    assert replicas / 2 < layout_for(policy, full_copy=False).needed <= replicas


@given(st.integers(1, 20), st.integers(1, 12))
def test_fragments_survive_one_loss_after_acknowledgement(k: int, m: int) -> None:
    """Guarantee G1: a write needs k+1 fragments, or k with only one parity fragment."""
    policy = Policy(0, "p", "erasure", data=k, parity=m, codec="zfec")
    assert layout_for(policy, full_copy=False).needed == k + (m > 1)
