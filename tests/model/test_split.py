"""Exhaustive model of a split and of a merge (docs/internals/sharding.md).

Each parent range has one name and three replicas. A writer retries its writes, another client may
delete a name, and a waiting client may cancel the splitter at any time. A value is the tuple of the
changes that built it, so it doubles as the lineage. The child is one atomic register per name,
because CASPaxos is checked elsewhere.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

Value = tuple[int, ...]
Ballot = tuple[int, int]  # Stage and round.

REPLICAS = range(3)
MAJORITIES = list(itertools.combinations(REPLICAS, 2))
DELETION = 0  # In a value. Writes are numbered from 1.
NO_BALLOT = (0, 0)
LOST, TWICE = "an acknowledged write is lost", "a write took effect twice"
UNKNOWN = "a write that began during the merge cannot determine its outcome"
COMMON_MUTANTS = {
    "unfenced": LOST,
    "no-final-copy": LOST,
    "one-replica": LOST,
    "ignores-cancel": LOST,
    "no-lineage": TWICE,
}
MERGE_MUTANTS = {
    "fences-one-parent": LOST,
    "one-floor": TWICE,
    "purges-without-floor": TWICE,
    "purges-new-tombstones": UNKNOWN,
    "shares-stage": UNKNOWN,
}


class Model(NamedTuple):
    parents: int
    writes: int
    rounds: int
    deletions: int
    mutant: str = ""

    @property
    def stage(self) -> int:
        """The stage at which the splitter copies. It fences at the next one."""
        return int(self.parents > 1 and self.mutant != "shares-stage")


SPLIT = Model(parents=1, writes=2, rounds=3, deletions=0)
MERGE = Model(parents=2, writes=1, rounds=1, deletions=1)


class Replica(NamedTuple):
    stage: int = 0
    ballot: Ballot = NO_BALLOT
    value: Value = ()


class Copy(NamedTuple):
    value: Value = ()
    purged: int = 0  # Leading changes that only the invariants can see.


class Accept(NamedTuple):
    ballot: Ballot
    value: Value
    stored_by: frozenset[int] = frozenset()


class State(NamedTuple):
    parents: tuple[tuple[Replica, ...], ...]
    child: tuple[Copy, ...]
    name: int  # The name that the clients change, which is the position of its parent.
    floor: Ballot = NO_BALLOT
    # The container record, and the writer's copy: the stage and whether the map is published.
    record: tuple[int, bool] = (0, False)
    cached: tuple[int, bool] = (0, False)
    acknowledged: int = 0
    rounds: int = 0
    deletions: int = 0
    request: Ballot | None = None  # The ballot of the current write's first accept.
    is_unknown: bool = False
    accept: Accept | None = None
    step: str = "begin"
    source: int = 0  # The parent that the splitter reads next.
    fenced: frozenset[int] = frozenset()


def replaced(items: tuple[Any, ...], position: int, item: object) -> tuple[Any, ...]:
    return (*items[:position], item, *items[position + 1 :])


def highest(state: State, parent: int, positions: tuple[int, ...]) -> tuple[Ballot, Value]:
    return max(state.parents[parent][position][1:] for position in positions)


def with_replica(state: State, parent: int, position: int, **change: object) -> State:
    replicas = state.parents[parent]
    replicas = replaced(replicas, position, replicas[position]._replace(**change))
    return state._replace(parents=replaced(state.parents, parent, replicas))


def fenced_at(state: State, parent: int, majority: tuple[int, ...], stage: int) -> State | None:
    """Fence a majority as a prepare or a scan does. Return None if it has a later stage."""
    for position in majority:
        if state.parents[parent][position].stage > stage:
            return None
        state = with_replica(state, parent, position, stage=stage)
    return state


def writer_steps(state: State, model: Model) -> Iterator[State]:
    yield state._replace(cached=state.record, accept=None)  # A timeout or a Stale error.
    stage, is_published = state.cached
    write = state.acknowledged + 1
    if state.accept is not None:
        yield from accept_steps(state, state.accept)
    elif write > model.writes or state.is_unknown:
        return
    elif is_published:
        yield write_to_child(state, write, model)
    elif state.rounds < model.rounds + state.deletions:
        for majority in MAJORITIES:
            if prepared := fenced_at(state, state.name, majority, stage):
                # A retry in the parent always finds its own write; only the child's check varies.
                _, value = highest(state, state.name, majority)
                ballot = (stage, state.rounds + 1)
                accept = Accept(ballot, value if write in value else (*value, write))
                yield prepared._replace(
                    rounds=state.rounds + 1, accept=accept, request=state.request or ballot
                )


def write_to_child(state: State, write: int, model: Model) -> State:
    copy = state.child[state.name]
    if write not in copy.value[copy.purged :] or model.mutant == "no-lineage":
        if state.request is not None and state.request <= state.floor:
            return state._replace(is_unknown=True)
        copy = copy._replace(value=(*copy.value, write))
    child = replaced(state.child, state.name, copy)
    return state._replace(child=child, acknowledged=write, request=None)


def accept_steps(state: State, accept: Accept) -> Iterator[State]:
    if len(accept.stored_by) >= 2:
        yield state._replace(accept=None, acknowledged=state.acknowledged + 1, request=None)
    for position in set(REPLICAS) - accept.stored_by:
        replica = state.parents[state.name][position]
        if replica.stage <= accept.ballot[0] and replica.ballot < accept.ballot:
            stored = with_replica(
                state, state.name, position, ballot=accept.ballot, value=accept.value
            )
            yield stored._replace(accept=accept._replace(stored_by=accept.stored_by | {position}))


def deleter_steps(state: State, model: Model) -> Iterator[State]:
    """Delete the name on the first two replicas in one step. Replicas are interchangeable."""
    stage, is_published = state.record
    if state.deletions == model.deletions or is_published:
        return
    if deleted := fenced_at(state, state.name, MAJORITIES[0], stage):
        value = (*highest(state, state.name, MAJORITIES[0])[1], DELETION)
        for position in MAJORITIES[0]:
            ballot = (stage, state.rounds + 1)
            deleted = with_replica(deleted, state.name, position, ballot=ballot, value=value)
        yield deleted._replace(rounds=state.rounds + 1, deletions=state.deletions + 1)


def copied(state: State, model: Model, positions: tuple[int, ...], next_step: str) -> State:
    """Copy the name of the current parent, and advance to the next parent or step."""
    parent, floor = state.source, state.floor
    ballot, value = highest(state, parent, positions)
    copy, before = Copy(value), state.child[parent]
    is_old = ballot[0] == 0 or model.mutant == "purges-new-tombstones"
    was_copied = len(before.value) > before.purged
    if model.parents > 1 and value[-1:] == (DELETION,) and is_old and not was_copied:
        copy = Copy(value, len(value))
        if model.mutant != "purges-without-floor" and not (model.mutant == "one-floor" and parent):
            floor = max(floor, ballot)
    if state.step != "fence" or model.mutant != "no-final-copy":
        state = state._replace(child=replaced(state.child, parent, copy), floor=floor)
    if parent + 1 < model.parents:
        return state._replace(source=parent + 1, fenced=frozenset())
    return state._replace(source=0, fenced=frozenset(), step=next_step)


def splitter_steps(state: State, model: Model) -> Iterator[State]:
    if state.step == "begin":
        yield state._replace(record=(model.stage, False), step="copy")
        return
    is_pending = state.record == (model.stage, False)
    if is_pending:
        yield state._replace(record=(model.stage + 1, False))  # A waiting client cancels it.
    # A parent without clients behaves the same for every majority, so one of them is enough.
    majorities = MAJORITIES if state.source == state.name else MAJORITIES[:1]
    if state.step == "copy":
        for majority in majorities:
            if scanned := fenced_at(state, state.source, majority, model.stage):
                yield copied(scanned, model, majority, "fence")
    elif state.step == "fence":
        is_skipped = model.mutant == "fences-one-parent" and state.source
        for position in set(itertools.chain(*majorities)) - state.fenced:
            fenced = with_replica(state, state.source, position, stage=model.stage + 1)
            fenced = state if is_skipped or model.mutant == "unfenced" else fenced
            yield fenced._replace(fenced=state.fenced | {position})
        quorum = 1 if model.mutant == "one-replica" else 2
        for positions in itertools.combinations(state.fenced, quorum):
            yield copied(state, model, positions, "publish")
    elif state.step == "publish" and (is_pending or model.mutant == "ignores-cancel"):
        yield state._replace(record=(model.stage + 1, True), step="done")


def violation(state: State, model: Model) -> str:
    if state.record[1]:
        visible = [state.child[state.name].value]
    else:
        visible = [highest(state, state.name, majority)[1] for majority in MAJORITIES]
    for value in visible:
        if len(set(value)) < len(value):
            return TWICE
        if not set(range(1 - state.deletions, state.acknowledged + 1)) <= set(value):
            return LOST
    if state.is_unknown and state.request is not None and state.request[0] >= model.stage:
        return UNKNOWN
    return ""


def explore(model: Model) -> tuple[str, set[State]]:
    """Visit every reachable state; return the first violation, or "", and the states."""
    parents, child = ((Replica(),) * 3,) * model.parents, (Copy(),) * model.parents
    frontier = [State(parents, child, name) for name in range(model.parents)]
    seen = set(frontier)
    while frontier:
        state = frontier.pop()
        if problem := violation(state, model):
            return problem, seen
        for steps in (writer_steps, deleter_steps, splitter_steps):
            for successor in steps(state, model):
                if successor not in seen:
                    seen.add(successor)
                    frontier.append(successor)
    return "", seen


def test_a_split_loses_and_repeats_no_write() -> None:
    problem, states = explore(SPLIT)
    assert not problem
    assert any(state.record[1] and state.acknowledged == SPLIT.writes for state in states)


@pytest.mark.parametrize(
    "model",
    [MERGE, pytest.param(MERGE._replace(writes=2, rounds=3), marks=pytest.mark.long)],
    ids=["small", "large"],
)
def test_a_merge_loses_and_repeats_no_write(model: Model) -> None:
    problem, states = explore(model)
    assert not problem
    merged = [state for state in states if state.record[1] and state.acknowledged == model.writes]
    assert {state.name for state in merged if state.child[state.name].purged} == {0, 1}


@pytest.mark.parametrize(("mutant", "problem"), COMMON_MUTANTS.items())
def test_a_split_needs_each_rule(mutant: str, problem: str) -> None:
    assert explore(SPLIT._replace(mutant=mutant))[0] == problem


@pytest.mark.parametrize(("mutant", "problem"), (COMMON_MUTANTS | MERGE_MUTANTS).items())
def test_a_merge_needs_each_rule(mutant: str, problem: str) -> None:
    assert explore(MERGE._replace(mutant=mutant))[0] == problem
