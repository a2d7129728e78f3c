"""Decision logic of a CASPaxos proposer and of a quorum reader. Pure.

Each function evaluates the responses of one round, and `store/register/registers.py` runs the
rounds. ARCHITECTURE.md explains the following rules and the failure that each prevents. An
executable model has checked them.

- An accept requires a majority of granted prepares, and builds on the highest ballot among them.
- A result that depends on a record (a failed condition or a read) requires that record on a
  majority.
- A replica that reports a newer ballot never counts as a grant.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from core.ballot import ZERO, is_on_all_replicas, is_reached, stage_of
from core.errors import Moved
from core.rpc.frame import Frame
from objectd import wire
from store.majority import Majority


class QuorumValue(NamedTuple):
    """The record with the highest ballot among a majority's responses.

    Attributes:
        confirmed: A majority holds exactly this record.
        complete: `body` contains the requested data.
        floor: The highest range floor reported. Records at or below it may have been reclaimed.
        generation: The highest generation of the devices that hold the record.
        holders: The positions of the replicas that hold the record.
        newest_generation: The highest generation of all devices that responded.
    """

    state: wire.ReplicaState
    body: bytes | memoryview
    confirmed: bool
    complete: bool
    floor: bytes = b""
    generation: int = 0
    holders: Sequence[int] = ()
    newest_generation: int = 0


class Blocked(NamedTuple):
    """A round without a majority.

    The next ballot must exceed `above`. `lost` counts the replicas that did not respond.
    """

    above: bytes
    lost: int
    full: bool


class Fenced(NamedTuple):
    """Result of a round that a replica rejected because the caller's container record is outdated.

    `stage` is the container's newer stage, as reported by the replica.
    """

    stage: int


def find_fence(replies: Mapping[int, Frame]) -> Fenced | None:
    """Return `Fenced` with the highest stage among the STALE replies, or None if there are none."""
    stage = -1
    for frame in replies.values():
        if frame.status == wire.STALE:
            stage = max(stage, stage_of(wire.decode_rejection(frame.head).ballot))
    return Fenced(stage) if stage >= 0 else None


def raise_if_moved(replies: Mapping[int, Frame]) -> None:
    """Raise Moved if a replica has a newer ring in which the range has moved."""
    if has_moved(replies):
        raise Moved(max(frame.epoch for frame in replies.values() if frame.status == wire.OLD_RING))


def has_moved(replies: Mapping[int, Frame]) -> bool:
    """Return True if a replica has a newer ring in which the range has moved."""
    return any(frame.status == wire.OLD_RING for frame in replies.values())


def summarize_failure(replies: Mapping[int, Frame], count: int) -> Blocked:
    """Summarise why a round had no majority."""
    above = ZERO
    lost = count - len(replies)
    full = False
    for frame in replies.values():
        if frame.status == wire.REFUSED:
            above = max(above, wire.decode_rejection(frame.head).ballot)
        elif frame.status == wire.FULL:
            full = True
        elif frame.status != wire.OK:
            lost += 1
    return Blocked(above, lost, full)


def evaluate_replies(
    replies: Mapping[int, Frame], majority: Majority, wants: Mapping[int, int]
) -> QuorumValue | Blocked | Fenced:
    """Evaluate the responses to a prepare or read round.

    `wants` maps each position to the data that was requested from it.

    Raises:
        Moved: The range has moved in a newer ring.
    """
    raise_if_moved(replies)
    stale = find_fence(replies)
    if stale is not None:
        return stale
    if not majority.granted(replies):
        return summarize_failure(replies, majority.total)
    best: wire.ReplicaState | None = None
    body: bytes | memoryview = b""
    complete = False
    holders: list[int] = []
    floor, generation, newest = b"", 0, 0
    for position, frame in replies.items():
        if frame.status != wire.OK:
            continue
        state = wire.decode_replica_state(frame.head)
        floor, newest = max(floor, state.floor), max(newest, state.generation)
        if best is None or state.ballot > best.ballot:
            best, body, complete, holders, generation = state, b"", False, [], 0
        if state.ballot == best.ballot:
            holders.append(position)
            generation = max(generation, state.generation)
            if not complete and _is_complete(frame, state, wants.get(position, wire.WANT_BALLOT)):
                body, complete = frame.body, True
    assert best is not None
    return QuorumValue(
        best, body, majority.is_met_by(holders), complete, floor, generation, holders, newest
    )


def rolled_back_replicas(replies: Mapping[int, Frame]) -> tuple[list[int], bytes]:
    """Return the positions of replicas restored from an older copy, and the floor they lack.

    A replica was restored if its tombstone floor is below a floor that every replica is known to
    have reached. It may hold records whose tombstones the other replicas have since deleted.
    """
    floors = {
        position: wire.decode_replica_state(frame.head).floor or ZERO
        for position, frame in replies.items()
        if frame.status == wire.OK
    }
    common_floor = max(filter(is_on_all_replicas, floors.values()), default=ZERO)
    return [
        position for position, floor in floors.items() if not is_reached(common_floor, floor)
    ], common_floor


def _is_complete(frame: Frame, state: wire.ReplicaState, want: int) -> bool:
    """Return True if the response has all requested data and passes verification."""
    if state.ballot == ZERO:
        return True
    prefix_bytes = state.summary_bytes + state.meta_bytes
    total = prefix_bytes + state.inline_bytes
    if want == wire.WANT_BALLOT or len(frame.body) not in {prefix_bytes, total}:
        return False
    return len(frame.body) < total or wire.digest_of(frame.body) == state.digest


class ReadEvaluator:
    """Incremental evaluator of read responses. `last` is the latest result."""

    __slots__ = ("_evaluated", "_majority", "_wants", "last")

    def __init__(self, majority: Majority, wants: Mapping[int, int]) -> None:
        self._majority = majority
        self._wants = wants
        self._evaluated = 0
        self.last: QuorumValue | Blocked | Fenced | None = None

    def is_decided(self, replies: Mapping[int, Frame]) -> bool:
        """Return True once a majority holds the highest-ballot record and its body has arrived."""
        if not self._majority.granted(replies) or has_moved(replies):
            return False
        result = self.evaluate(replies)
        return isinstance(result, QuorumValue) and result.confirmed and result.complete

    def evaluate(self, replies: Mapping[int, Frame]) -> QuorumValue | Blocked | Fenced:
        """Evaluate the responses so far. Raise Moved if the range has moved."""
        if self.last is None or self._evaluated != len(replies):
            self.last = evaluate_replies(replies, self._majority, self._wants)
            self._evaluated = len(replies)
        return self.last
