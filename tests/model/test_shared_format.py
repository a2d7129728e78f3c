"""Exhaustive search of the protocol that raises the shared format.

The model follows `ringstack.noded.format_agreement`, and calls the same pure rules. Between any two
steps, a node can stop, start on either release, join, repeat its join with a new directory, or be
removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from core import shared_format as rules
from core.errors import Refused
from core.shared_format import FormatState, Release

OLD, NEW = Release("old", 3, 3), Release("new", 3, 4)
PRIMARY = 0
IDLE, ASKING, PROMISING = range(3)


class Node(NamedTuple):
    state: FormatState
    is_up: bool = False
    is_removed: bool = False


class Cluster(NamedTuple):
    """The nodes, and the primary node's round: its phase, members and collected reports."""

    nodes: tuple[Node, ...]
    phase: int = IDLE
    polled: tuple[str, ...] = ()
    reports: frozenset[tuple[str, FormatState]] = frozenset()

    @property
    def members(self) -> tuple[str, ...]:
        return tuple(str(n) for n, node in enumerate(self.nodes) if not node.is_removed)

    def with_node(self, number: int, node: Node) -> Cluster:
        return self._replace(nodes=(*self.nodes[:number], node, *self.nodes[number + 1 :]))

    def with_state(self, number: int, state: FormatState) -> Cluster:
        return self.with_node(number, self.nodes[number]._replace(state=state))


def accepts(state: FormatState, release: Release) -> bool:
    try:
        rules.check_release(state, release, "the release")
    except Refused:
        return False
    return True


def operator_steps(cluster: Cluster, mutant: str) -> Iterator[Cluster]:
    primary = cluster.nodes[PRIMARY]
    for number in map(int, cluster.members):
        node = cluster.nodes[number]
        if node.is_up:
            stopped = cluster.with_node(number, node._replace(is_up=False))
            yield Cluster(stopped.nodes) if number == PRIMARY else stopped
        for release in () if node.is_up else (OLD, NEW):
            if accepts(node.state, release):
                yield cluster.with_node(number, Node(replace(node.state, release=release), True))
    if len(cluster.members) > 1:
        yield cluster.with_node(1, Node(FormatState(), is_removed=True))
    for release in (OLD, NEW) if primary.is_up else ():
        if accepts(primary.state, release) or mutant == "unchecked join":
            state = replace(primary.state, release=release)
            if mutant == "join without promise":
                state = replace(state, promised=state.active)
            yield cluster.with_node(2, Node(state))


def daemon_steps(cluster: Cluster, mutant: str) -> Iterator[Cluster]:
    primary, reports = cluster.nodes[PRIMARY].state, dict(cluster.reports)
    if not cluster.nodes[PRIMARY].is_up:
        return
    for number in map(int, cluster.members[1:]):
        state, name = cluster.nodes[number].state, str(number)
        if cluster.nodes[number].is_up:
            yield cluster.with_state(number, rules.with_active(state, primary.active))
            if name in cluster.polled and name not in reports:
                state = rules.with_promise(state, 4 if cluster.phase == PROMISING else 0)
                answered = cluster.with_state(number, state)
                yield answered._replace(reports=cluster.reports | {(name, state)})
    reports[str(PRIMARY)] = primary
    if cluster.phase == IDLE and primary.release.newest > primary.active:
        yield Cluster(cluster.nodes, ASKING, cluster.members)
    elif cluster.phase == ASKING:
        version = rules.supported_by_all(cluster.polled, reports)
        state = rules.with_promise(primary, version)
        if version <= primary.active:
            yield Cluster(cluster.nodes)
        elif mutant == "one phase":
            yield Cluster(cluster.with_state(PRIMARY, rules.with_active(state, version)).nodes)
        else:
            yield Cluster(cluster.with_state(PRIMARY, state).nodes, PROMISING, cluster.polled)
    elif cluster.phase == PROMISING:
        members = cluster.polled if mutant == "outdated members" else cluster.members
        state = rules.with_active(primary, rules.promised_by_all(members, reports))
        yield Cluster(cluster.with_state(PRIMARY, state).nodes)


def is_safe(cluster: Cluster) -> bool:
    """Return True unless a format is active that some member could run without."""
    if all(node.state.active == 3 for node in cluster.nodes):
        return True
    states = [cluster.nodes[int(name)].state for name in cluster.members]
    return all(state.release == NEW and not accepts(state, OLD) for state in states)


def reachable(mutant: str = "") -> Iterator[Cluster]:
    first = Cluster((Node(FormatState(OLD)),) * 2)
    seen, queue = {first}, [first]
    for cluster in queue:
        yield cluster
        for successor in (*operator_steps(cluster, mutant), *daemon_steps(cluster, mutant)):
            assert successor.nodes[PRIMARY].state.active >= cluster.nodes[PRIMARY].state.active
            if successor not in seen:
                seen.add(successor)
                queue.append(successor)


def test_format_is_active_only_if_no_member_can_start_without_it() -> None:
    clusters = list(reachable())
    assert all(map(is_safe, clusters))
    assert any([node.state.active for node in c.nodes] == [4, 4, 4] for c in clusters)


@pytest.mark.parametrize(
    "mutant", ["one phase", "outdated members", "unchecked join", "join without promise"]
)
def test_every_rule_is_necessary(mutant: str) -> None:
    assert not all(map(is_safe, reachable(mutant)))


def test_release_cannot_skip_the_active_format() -> None:
    with pytest.raises(Refused, match="supports formats 3 and 4"):
        rules.check_release(FormatState(NEW, 3, 4), Release("later", 4, 5), "this release")


def test_blockers_are_named() -> None:
    reports = {"a": FormatState(NEW), "b": FormatState()}
    text = rules.describe_blockers(["a", "b", "c"], reports, 4)
    assert text == "not upgraded: b; not responding: c"
