"""An exhaustive model of the batched read in docs/internals/local-reads.md.

A proxy reads one register twice, and the reads may overlap. Replica 0 is local. The first read
starts with or without a cached record. Meanwhile a rival write or fence reaches the replicas one by
one, and may never finish. A read that finds a difference runs a full round, which is not modelled.

A read must not return a record that a completed operation had superseded when the read began. It
must also not return a record that no majority has stored, because a later read could miss that.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations
from typing import NamedTuple

import pytest

OLD, NEW, FENCED = 0, 1, 2  # States of a replica.
STABLE, JOINT = ((0, 1, 2),), ((0, 1, 2), (1, 2, 3))


class Scenario(NamedTuple):
    rival: int
    sets: tuple[tuple[int, ...], ...] = STABLE
    mutant: str = ""

    def is_majority(self, numbers: set[int]) -> bool:
        return all(len(numbers.intersection(members)) * 2 > len(members) for members in self.sets)


class Read(NamedTuple):
    """A read, with the votes that have been cast and the replicas that have yet to vote."""

    oldest_allowed: int
    votes: frozenset[int]
    awaited: frozenset[int]


class State(NamedTuple):
    replicas: tuple[int, ...]
    reads: tuple[Read, ...] = ()

    def chosen(self, scenario: Scenario) -> int:
        changed = {number for number, state in enumerate(self.replicas) if state != OLD}
        return scenario.rival if scenario.is_majority(changed) else OLD


def new_reads(state: State, scenario: Scenario) -> Iterator[Read]:
    mutant, chosen, numbers = scenario.mutant, state.chosen(scenario), range(len(state.replicas))
    rule = scenario._replace(sets=STABLE) if mutant == "one-set-confirms" else scenario
    groups = (set(group) for size in (2, 3) for group in combinations(numbers, size))
    for voters in [{0}] if mutant == "confirmation-skipped" else filter(rule.is_majority, groups):
        yield Read(chosen, frozenset(), frozenset(voters))
        # Unchanged counters stand for the local replica's vote for the cached record.
        if state.replicas[0] == OLD or mutant == "counters-ignored":
            yield Read(chosen, frozenset({OLD}), frozenset(voters - {0}))
    if mutant == "confirmation-reused":
        yield from (read._replace(oldest_allowed=chosen) for read in state.reads)


def successors(state: State, scenario: Scenario) -> Iterator[State]:
    replicas, reads = state
    for number in range(len(replicas)):
        yield State((*replicas[:number], scenario.rival, *replicas[number + 1 :]), reads)
    if len(reads) < 2:
        yield from (State(replicas, (*reads, read)) for read in new_reads(state, scenario))
    for index, read in enumerate(reads):
        for number in read.awaited:
            vote = replicas[number]
            if vote == FENCED and scenario.mutant == "confirmation-unfenced":
                vote = OLD
            voted = Read(read.oldest_allowed, read.votes | {vote}, read.awaited - {number})
            yield State(replicas, (*reads[:index], voted, *reads[index + 1 :]))


def served(scenario: Scenario) -> set[tuple[int, bool]]:
    """Return every record that some read returns, and whether that result was correct."""
    start = State((OLD,) * len(set().union(*scenario.sets)))
    seen, pending, results = {start}, [start], set()
    while pending:
        state = pending.pop()
        for read in state.reads:
            if not read.awaited and read.votes in ({OLD}, {NEW}):
                (record,) = read.votes
                results.add((record, read.oldest_allowed <= record <= state.chosen(scenario)))
        following = set(successors(state, scenario)) - seen
        seen |= following
        pending += following
    return results


@pytest.mark.parametrize("sets", [STABLE, JOINT], ids=["stable", "joint"])
def test_reads_are_linearizable(sets: tuple) -> None:
    assert served(Scenario(NEW, sets)) == {(OLD, True), (NEW, True)}
    assert served(Scenario(FENCED, sets)) == {(OLD, True)}


@pytest.mark.parametrize(
    "scenario",
    [
        Scenario(NEW, STABLE, "confirmation-skipped"),
        Scenario(NEW, STABLE, "confirmation-reused"),
        Scenario(NEW, STABLE, "counters-ignored"),
        Scenario(FENCED, STABLE, "confirmation-unfenced"),
        Scenario(NEW, JOINT, "one-set-confirms"),
    ],
    ids=lambda scenario: scenario.mutant,
)
def test_every_rule_is_necessary(scenario: Scenario) -> None:
    assert not all(is_correct for _, is_correct in served(scenario))
