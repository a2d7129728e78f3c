"""A blob write completes only when enough distinct pieces are durable.

It is abandoned only when success has become impossible.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ring.policy import Policy
from store.blob.quorum import BlobWrite, Send
from store.layout import layout_for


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
    width, needed, handoff_count = shape
    primaries = tuple(f"p{n}" for n in range(width))
    write = BlobWrite(primaries, iter([f"h{n}" for n in range(handoff_count)]), needed)
    in_flight: list[Send[str]] = write.start()
    assert [send.device for send in in_flight] == list(primaries)
    durable: dict[int, set[str]] = {}
    used = set(primaries)
    was_impossible = was_full = False
    while in_flight:
        send = in_flight.pop(data.draw(st.integers(0, len(in_flight) - 1)))
        event = data.draw(st.sampled_from(("stored", "failed", "full", "slow")))
        next_send = None
        if event == "stored":
            write.stored(send.piece)
            durable.setdefault(send.piece, set()).add(send.device)
        elif event == "slow":
            in_flight.append(send)
            next_send = write.slow(send.piece)
            if next_send is None:  # No handoff is left, so fail the slow send.
                in_flight.remove(send)
                write.failed(send.piece)
        else:
            next_send = write.failed(send.piece, full=event == "full")
            was_full = was_full or event == "full"
        if next_send is not None:
            assert next_send.piece == send.piece
            assert next_send.device not in used, "no device gets two pieces"
            used.add(next_send.device)
            in_flight.append(next_send)
        assert write.done == (len(durable) >= needed)
        assert not (write.done and write.cannot_succeed)
        assert write.full == was_full
        possible = set(durable) | {pending.piece for pending in in_flight}
        assert write.cannot_succeed == (len(possible) < needed)
        assert write.cannot_succeed or not was_impossible, "hopeless is final"
        was_impossible = write.cannot_succeed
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
