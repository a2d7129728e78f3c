"""An exhaustive model of the change counter protocol in docs/internals/local-reads.md.

One proxy runs one read or write round on a register and caches the result. Meanwhile a rival
operation reaches the replicas one by one, and one replica may have one fault. The search visits
every interleaving.

The invariant is that a cached record never validates after the rival operation has completed. The
model validates atomically. That is sufficient, because an invalid entry never becomes valid again.

Each mutant disables one rule, and must violate the invariant.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import pytest

OLD, PROPOSED, RIVAL = 0, 1, 2  # Record versions, in ballot order.
STABLE, JOINT = ((0, 1, 2),), ((0, 1, 2), (1, 2, 3))
# An accept also stands for a learned record and a batch, and a fence also for a floor.
ACCEPT, FENCE, RING = "accept", "fence", "ring"
FAULTS = ("crash", "crash before the reply", "close", "restore", "damage", "unrelated change")


class Scenario(NamedTuple):
    """The proxy's round, the rival operation, the possible faults and the disabled rule."""

    writes: bool
    rival: str
    sets: tuple[tuple[int, ...], ...] = STABLE
    faults: tuple[str, ...] = FAULTS
    mutant: str = ""


class Replica(NamedTuple):
    """One device. `counters` has a value for each table, and only the last table is current."""

    version: int = OLD
    counters: tuple[int, ...] = (0,)
    revoked: frozenset[int] = frozenset()
    rejects: bool = False  # The replica has a fence or a newer ring.
    votes: bool = True
    acknowledged: bool = False  # The replica has acknowledged the rival operation.
    half_done: bool = False  # A mutant has separated the rival's increment from its effect.
    rolled_back: bool = False  # The replica is an older copy, and has not detected that yet.

    def raised(self) -> Replica:
        return self._replace(counters=(*self.counters[:-1], self.counters[-1] + 1))

    def with_new_table(self, *, revoke: bool = True) -> Replica:
        """Replace the table. The device may now be open in another process or on another node."""
        revoked = self.revoked | {len(self.counters) - 1} if revoke else self.revoked
        return self._replace(counters=(*self.counters, 0), revoked=revoked)


Count = tuple[int, int]  # The number of a table, and the value of its counter.


class State(NamedTuple):
    replicas: tuple[Replica, ...]
    sample: tuple[Count, ...] = ()
    replies: frozenset[tuple[int, int]] = frozenset()  # Replica and version.
    entry: tuple[int, tuple[tuple[int, Count], ...]] | None = None  # Version and expected counts.
    faulted: bool = False

    def with_replica(self, number: int, replica: Replica) -> State:
        replicas = (*self.replicas[:number], replica, *self.replicas[number + 1 :])
        return self._replace(replicas=replicas)

    def counts(self) -> tuple[Count, ...]:
        return tuple((len(r.counters) - 1, r.counters[-1]) for r in self.replicas)


def has_majority(members: tuple[int, ...], numbers: set[int]) -> bool:
    return len(numbers.intersection(members)) * 2 > len(members)


def rival_steps(replica: Replica, scenario: Scenario) -> Iterator[Replica]:
    rival, mutant = scenario.rival, scenario.mutant
    if replica.acknowledged:
        if replica.half_done:
            yield replica.raised()._replace(half_done=False)
        return
    changed = replica._replace(version=RIVAL) if rival == ACCEPT else replica._replace(rejects=True)
    changed = changed._replace(acknowledged=True, half_done=False)
    if changed == replica._replace(acknowledged=True) or mutant == f"{rival}-not-counted":
        yield changed  # A repeated call is acknowledged without a new log record.
    elif mutant == "raised-after-reply":
        yield changed._replace(half_done=True)
    elif mutant == "raised-when-queued":
        yield changed if replica.half_done else replica.raised()._replace(half_done=True)
    else:
        yield changed.with_new_table() if rival == RING else changed.raised()


def fault_steps(replica: Replica, scenario: Scenario) -> Iterator[Replica]:
    mutant = scenario.mutant
    restarted = replica.with_new_table(revoke=mutant != "table-outlives-process")
    if mutant == "table-reused":
        restarted = replica._replace(counters=(0,))
    outcomes = {
        "crash": restarted,
        "crash before the reply": restarted._replace(
            version=RIVAL if scenario.rival == ACCEPT else replica.version
        ),
        "close": replica.with_new_table(revoke=mutant != "close-not-counted"),
        "restore": restarted._replace(version=OLD, rejects=False, rolled_back=True),
        "damage": replica.raised()._replace(votes=False),
        "unrelated change": replica.raised(),  # A forgotten row, or a name with the same counter.
    }
    return (outcomes[fault] for fault in scenario.faults)


def in_doubt(replica: Replica, mutant: str) -> Replica:
    """Return a replica that has detected its rollback. It revokes its table and shares no other."""
    if mutant == "shared-in-doubt":
        replica = replica.with_new_table()
    elif mutant != "doubt-not-counted":
        replica = replica._replace(revoked=frozenset(range(len(replica.counters) + 1)))
    return replica._replace(rolled_back=False, votes=False)


def proxy_steps(state: State, scenario: Scenario) -> Iterator[State]:
    mutant = scenario.mutant
    if not state.sample:
        yield state._replace(sample=state.counts())
        return
    replied = {number for number, _ in state.replies}
    for number, replica in enumerate(state.replicas):
        if number in replied or replica.rejects:
            continue
        if not scenario.writes and replica.votes:
            yield state._replace(replies=state.replies | {(number, replica.version)})
        elif scenario.writes and replica.version < PROPOSED:  # A device in doubt accepts too.
            stored = state.with_replica(number, replica.raised()._replace(version=PROPOSED))
            yield stored._replace(replies=state.replies | {(number, PROPOSED)})
    version = max((version for _, version in state.replies), default=OLD)
    holders = {number for number, replied in state.replies if replied == version}
    if not all(has_majority(members, holders) for members in scenario.sets):
        return
    # The mutants cache a record although some of its holders are on other nodes, or were silent.
    watched = {
        "minority-watched": {min(holders)},
        "one-set-watched": holders.intersection(scenario.sets[0]),
        "silent-replica-watched": set(scenario.sets[0][:2]),
    }.get(mutant, holders)
    expected = [(table, count + scenario.writes) for table, count in state.sample]
    if mutant == "sampled-after-replies":
        expected = list(state.counts())
    entry = version, tuple((number, expected[number]) for number in sorted(watched))
    yield state._replace(sample=(), replies=frozenset(), entry=entry)


def successors(state: State, scenario: Scenario) -> Iterator[State]:
    if state.entry is None:
        yield from proxy_steps(state, scenario)
    for number, replica in enumerate(state.replicas):
        for changed in rival_steps(replica, scenario):
            yield state.with_replica(number, changed)
        # The replicas of a single set are interchangeable, so faults of the first one suffice.
        if not state.faulted and (number == 0 or scenario.sets == JOINT):
            for changed in fault_steps(replica, scenario):
                yield state.with_replica(number, changed)._replace(faulted=True)
        if replica.rolled_back:
            yield state.with_replica(number, in_doubt(replica, scenario.mutant))


def validates(state: State) -> bool:
    return state.entry is not None and all(
        table not in state.replicas[number].revoked
        and state.replicas[number].counters[table] == count
        for number, (table, count) in state.entry[1]
    )


def is_outdated(state: State, scenario: Scenario) -> bool:
    """Return True if the rival operation has completed and supersedes the cached record."""
    assert state.entry is not None
    if state.entry[0] == RIVAL or any(replica.rolled_back for replica in state.replicas):
        return False  # Until a rollback is detected, a read with messages can be stale as well.
    acknowledged = {n for n, replica in enumerate(state.replicas) if replica.acknowledged}
    # One set suffices for the next ring: the new set after a move, the old set after an abort.
    combine = any if scenario.rival == RING else all
    return combine(has_majority(members, acknowledged) for members in scenario.sets)


def search(scenario: Scenario) -> tuple[State | None, int]:
    """Return a state that violates the invariant, if any, and the number of valid entries seen."""
    start = State((Replica(),) * len(set().union(*scenario.sets)))
    seen, pending, hits = {start}, [start], 0
    while pending:
        state = pending.pop()
        if validates(state):
            hits += 1
            if is_outdated(state, scenario):
                return state, hits
        following = set(successors(state, scenario)) - seen
        seen |= following
        pending += following
    return None, hits


@pytest.mark.parametrize("rival", [ACCEPT, FENCE, RING])
@pytest.mark.parametrize("writes", [False, True], ids=["read", "write"])
@pytest.mark.parametrize(
    "layout",
    [
        pytest.param((STABLE, FAULTS), id="stable"),
        pytest.param((JOINT, ()), id="joint"),
        pytest.param((JOINT, FAULTS), id="joint-faults", marks=pytest.mark.long),
    ],
)
def test_an_outdated_record_never_validates(layout: tuple, writes: bool, rival: str) -> None:
    violation, hits = search(Scenario(writes, rival, *layout))
    assert violation is None
    assert hits


MUTANTS = {
    "accept-not-counted": Scenario(False, ACCEPT, faults=()),
    "fence-not-counted": Scenario(False, FENCE, faults=()),
    "ring-not-counted": Scenario(False, RING, faults=()),
    "close-not-counted": Scenario(False, ACCEPT, faults=("close",)),
    "doubt-not-counted": Scenario(False, ACCEPT, faults=("restore",)),
    "shared-in-doubt": Scenario(True, FENCE, faults=("restore",)),
    "raised-after-reply": Scenario(False, ACCEPT, faults=()),
    "raised-when-queued": Scenario(False, ACCEPT, faults=()),
    "table-outlives-process": Scenario(False, ACCEPT, faults=("crash",)),
    "table-reused": Scenario(False, ACCEPT, faults=("crash",)),
    "sampled-after-replies": Scenario(True, ACCEPT, faults=()),
    "minority-watched": Scenario(False, ACCEPT, faults=()),
    "one-set-watched": Scenario(False, RING, JOINT, faults=()),
    "silent-replica-watched": Scenario(True, ACCEPT, faults=()),
}


@pytest.mark.parametrize("mutant", sorted(MUTANTS))
def test_every_rule_is_necessary(mutant: str) -> None:
    violation, _ = search(MUTANTS[mutant]._replace(mutant=mutant))
    assert violation is not None
