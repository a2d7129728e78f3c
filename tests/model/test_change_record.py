"""Exhaustive model of the change record (docs/internals/change-record.md).

The model has one name, two processes that forward and deliver, and a bucket that may be deleted.
Registers are atomic, because CASPaxos is checked elsewhere. A process may crash or stall between
any two steps, and neither leases nor turns restrain it. The steps use the product's pure functions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from store import pending_changes
from store.changes import backlog as backlogs
from store.changes.backlog import Address, Backlog, Change, Page
from store.pending_changes import ChangeList, Selection

WRITES, APPENDS = 3, 3
ADDRESS = Address("account", "bucket", "consumer", "destination")
MUTANTS = ["clear-first", "newest-only", "clear-all", "acknowledge-first", "no-id", "no-drain"]
Step = tuple[str, object] | None


class State(NamedTuple):
    writes: int = 0
    changes: ChangeList = ChangeList()
    is_deleted: bool = False
    backlog: Backlog | None = None
    appends: int = 0
    received: int = 0  # The number of different changes that have arrived, or -1 after a gap.
    steps: tuple[Step, ...] = (None, None)


def appended(state: State, changes) -> State:
    entries = [Change("key", change.sequence, 0, b"") for change in changes]
    backlog = backlogs.appended(state.backlog or Backlog(ADDRESS, state.appends), entries)
    return state._replace(backlog=backlog, appends=state.appends + 1)


def acknowledged(state: State, source: Backlog, mutant: str) -> State:
    if state.backlog is None:
        return state
    backlog_id = state.backlog.id if mutant == "no-id" else source.id
    rest = backlogs.acknowledged(state.backlog, backlog_id, source.position + 1)
    return state._replace(backlog=rest if rest.tail else None)


def sent(state: State, source: Backlog) -> State:
    sequence = source.tail[0].sequence
    has_gap = sequence > state.received + 1
    return state._replace(received=-1 if has_gap else max(state.received, sequence))


def process_steps(state: State, step: Step, mutant: str) -> Iterator[tuple[State, Step]]:
    if step is None:
        if (read := state.changes.pending) and not state.is_deleted:
            yield state, ("forward", read[-1:] if mutant == "newest-only" else read)
        if state.backlog is not None:
            yield state, ("deliver", state.backlog)
        return
    yield state, None  # A crash.
    name, value = step
    if name == ("forwarded" if mutant == "clear-first" else "forward"):
        if state.appends < APPENDS:
            yield appended(state, value), ("forwarded", value) if name == "forward" else None
    elif name.startswith("forward"):
        known = state.changes.pending if mutant == "clear-all" else value
        cleared = state._replace(changes=pending_changes.without_changes(state.changes, known))
        yield cleared, ("forwarded", value) if name == "forward" else None
    else:
        sends = name == ("delivered" if mutant == "acknowledge-first" else "deliver")
        after = sent(state, value) if sends else acknowledged(state, value, mutant)
        yield after, ("delivered", value) if name == "deliver" else None


def successors(state: State, mutant: str) -> Iterator[State]:
    if not state.is_deleted:
        if state.writes < WRITES:
            selections = [Selection("consumer", "destination", b"")]
            changes = pending_changes.with_changes(
                state.changes, ("account", "bucket", b""), selections, now_us=0, writer=0
            )
            yield state._replace(writes=state.writes + 1, changes=changes)
        drains = state.changes.pending and mutant != "no-drain"
        drained = appended(state, state.changes.pending) if drains else state
        yield drained._replace(is_deleted=True, changes=ChangeList())
    for number, step in enumerate(state.steps):
        for after, following in process_steps(state, step, mutant):
            steps = sorted((following, state.steps[1 - number]), key=hash)
            yield after._replace(steps=tuple(steps))


def is_safe(state: State) -> bool:
    """Return True if changes arrive in order, and all others are still stored somewhere."""
    stored = {change.sequence for change in state.changes.pending}
    stored |= {change.sequence for change in (state.backlog.tail if state.backlog else ())}
    undelivered = range(state.received + 1, state.writes + 1)
    return 0 <= state.received <= state.writes and stored.issuperset(undelivered)


def find_violation(mutant: str) -> State | None:
    seen, frontier = {State()}, [State()]
    while frontier:
        for after in successors(frontier.pop(), mutant):
            if not is_safe(after):
                return after
            if after not in seen:
                seen.add(after)
                frontier.append(after)
    return None


def test_changes_arrive_in_order_and_none_is_lost() -> None:
    assert find_violation("") is None


@pytest.mark.parametrize("mutant", MUTANTS)
def test_each_rule_is_needed(mutant: str) -> None:
    assert find_violation(mutant) is not None


@pytest.mark.parametrize("delivered", range(6))
def test_sealing_keeps_every_position(delivered: int) -> None:
    """A delivery may be acknowledged before or after its changes have moved into pages."""
    source = Backlog(ADDRESS, 1, 10, tail=tuple(Change("key", n, 0, b"") for n in range(10, 15)))
    pages = [Page(10, 2, 0), Page(12, 2, 0)]

    def contents(backlog: Backlog) -> list[int]:
        paged = [n for page in backlog.pages for n in [page.id, page.id + 1][-page.count :]]
        return paged + [change.sequence for change in backlog.tail]

    early = backlogs.sealed(backlogs.acknowledged(source, 1, 10 + delivered), source, pages)
    late = backlogs.acknowledged(backlogs.sealed(source, source, pages), 1, 10 + delivered)
    assert contents(early) == contents(late) == list(range(10 + delivered, 15))
    assert backlogs.sealed(replace(source, id=2), source, pages).pages == ()
