"""Exhaustive model of an index range split (docs/internals/sharding.md).

The model has one name, three replicas of the parent range, a writer that retries, a splitter, and a
client that may cancel the split at any time. A value is the tuple of the writes that built it, so
it doubles as the lineage. The child is one atomic register, because CASPaxos is checked elsewhere.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import NamedTuple

import pytest

Value = tuple[int, ...]
Ballot = tuple[int, int]  # Stage and round.

REPLICAS = range(3)
MAJORITIES = list(itertools.combinations(REPLICAS, 2))
WRITES = 2
ROUNDS = 3
MUTANTS = ["unfenced", "no-final-copy", "one-replica", "ignores-cancel", "no-lineage"]


class Replica(NamedTuple):
    stage: int = 0
    ballot: Ballot = (0, 0)
    value: Value = ()


class Accept(NamedTuple):
    ballot: Ballot
    value: Value
    stored_by: frozenset[int] = frozenset()


class State(NamedTuple):
    replicas: tuple[Replica, ...] = (Replica(),) * 3
    child: Value = ()
    # The container record, and the writer's copy: the stage and whether the map is published.
    record: tuple[int, bool] = (0, False)
    cached: tuple[int, bool] = (0, False)
    acknowledged: int = 0
    rounds: int = 0
    accept: Accept | None = None
    step: str = "copy"
    fenced: frozenset[int] = frozenset()


def highest(state: State, positions: tuple[int, ...]) -> Value:
    return max(state.replicas[position][1:] for position in positions)[1]


def with_replica(state: State, position: int, **change: object) -> State:
    replicas = list(state.replicas)
    replicas[position] = replicas[position]._replace(**change)
    return state._replace(replicas=tuple(replicas))


def applied(value: Value, write: int, mutant: str) -> Value:
    return value if write in value and mutant != "no-lineage" else (*value, write)


def writer_steps(state: State, mutant: str) -> Iterator[State]:
    yield state._replace(cached=state.record, accept=None)  # A timeout or a Stale error.
    stage, is_published = state.cached
    write = state.acknowledged + 1
    if state.accept is not None:
        yield from accept_steps(state, state.accept)
    elif write <= WRITES and is_published:
        yield state._replace(child=applied(state.child, write, mutant), acknowledged=write)
    elif write <= WRITES and state.rounds < ROUNDS:
        for majority in MAJORITIES:
            if all(state.replicas[position].stage <= stage for position in majority):
                # A retry in the parent always finds its own write; only the child's check varies.
                value = applied(highest(state, majority), write, "")
                accept = Accept((stage, state.rounds + 1), value)
                prepared = state._replace(rounds=state.rounds + 1, accept=accept)
                for position in majority:
                    prepared = with_replica(prepared, position, stage=stage)
                yield prepared


def accept_steps(state: State, accept: Accept) -> Iterator[State]:
    if len(accept.stored_by) >= 2:
        yield state._replace(accept=None, acknowledged=state.acknowledged + 1)
    for position in set(REPLICAS) - accept.stored_by:
        if state.replicas[position].stage <= accept.ballot[0]:
            stored = with_replica(state, position, ballot=accept.ballot, value=accept.value)
            yield stored._replace(accept=accept._replace(stored_by=accept.stored_by | {position}))


def splitter_steps(state: State, mutant: str) -> Iterator[State]:
    if state.record == (0, False):
        yield state._replace(record=(1, False))  # A waiting client cancels the split.
    if state.step == "copy":
        for majority in MAJORITIES:
            yield state._replace(child=highest(state, majority), step="fence")
    elif state.step == "fence":
        for position in set(REPLICAS) - state.fenced:
            fenced = state if mutant == "unfenced" else with_replica(state, position, stage=1)
            yield fenced._replace(fenced=state.fenced | {position})
        for sources in itertools.combinations(state.fenced, 1 if mutant == "one-replica" else 2):
            value = state.child if mutant == "no-final-copy" else highest(state, sources)
            yield state._replace(child=value, step="publish")
    elif state.step == "publish" and (state.record == (0, False) or mutant == "ignores-cancel"):
        yield state._replace(record=(1, True), step="done")


def violation(state: State) -> str:
    is_published = state.record[1]
    visible = [state.child] if is_published else [highest(state, m) for m in MAJORITIES]
    for value in visible:
        if len(set(value)) < len(value):
            return "a write took effect twice"
        if not set(range(1, state.acknowledged + 1)) <= set(value):
            return "an acknowledged write is lost"
    return ""


def explore(mutant: str) -> tuple[str, set[State]]:
    """Visit every reachable state; return the first violation, or "", and the states."""
    seen, frontier = {State()}, [State()]
    while frontier:
        state = frontier.pop()
        if problem := violation(state):
            return problem, seen
        for successor in itertools.chain(
            writer_steps(state, mutant), splitter_steps(state, mutant)
        ):
            if successor not in seen:
                seen.add(successor)
                frontier.append(successor)
    return "", seen


def test_a_split_loses_and_repeats_no_write() -> None:
    problem, states = explore("")
    assert not problem
    assert any(state.record[1] and state.acknowledged == WRITES for state in states)


@pytest.mark.parametrize("mutant", MUTANTS)
def test_each_rule_is_needed(mutant: str) -> None:
    assert explore(mutant)[0]
