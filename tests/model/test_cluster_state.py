"""Exhaustive search of the lease and of epoch commits, across crashes and database failovers.

The model follows `ringstack.noded.cluster_state`, and calls the same pure rules. A takeover is
allowed at any time, so no result depends on a clock. Any node can pause forever between two steps,
or crash.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from core.errors import Conflict
from ringstack.noded.cluster_state.lease import Fence, Lease

NODES = ("a", "b")
COMMITS_MAX = 3

Epoch = tuple[int, str]  # The number, and the node that built the epoch.


class Rows(NamedTuple):
    """The database. `revision` identifies one commit, as the random revision does."""

    lease: Lease = Lease("a", 1, 0)
    epoch: Epoch = (0, "")
    revision: int = 0


class Node(NamedTuple):
    """A node's term, the rows that its running operation read, and its uninstalled commit."""

    term: int | None = None
    loaded: Rows | None = None
    committed: Epoch | None = None


class World(NamedTuple):
    """`standby` has the replicated rows. `published` has every epoch in a node's files."""

    nodes: tuple[Node, ...] = (Node(term=1), Node())
    rows: Rows = Rows()
    standby: Rows = Rows()
    published: frozenset[Epoch] = frozenset()
    commit_count: int = 0
    has_stale_commit: bool = False

    def with_node(self, number: int, node: Node) -> World:
        return self._replace(nodes=(*self.nodes[:number], node, *self.nodes[number + 1 :]))

    def with_published(self, epoch: Epoch) -> World:
        return self._replace(published=self.published | {epoch})


def passes(fence: Fence, lease: Lease) -> bool:
    try:
        fence.check(lease)
    except Conflict:
        return False
    return True


def commits(world: World, number: int, rows: Rows, *, is_epoch: bool) -> Iterator[World]:
    """Yield the outcomes of a commit: acknowledged, or visible without being replicated."""
    count, term = world.commit_count + 1, world.nodes[number].term
    rows = rows._replace(revision=count)
    world = world._replace(rows=rows, commit_count=count)
    yield world.with_node(number, Node(term))
    node = Node(term, committed=rows.epoch if is_epoch else None)
    yield world._replace(standby=rows).with_node(number, node)


def operation_steps(world: World, number: int, mutant: str) -> Iterator[World]:
    name, node, rows = NODES[number], world.nodes[number], world.rows
    if node.committed is not None:
        yield world.with_published(node.committed).with_node(number, Node(node.term))
    elif node.loaded is None:
        yield world.with_node(number, node._replace(loaded=rows))
    elif world.commit_count < COMMITS_MAX:
        epoch = (node.loaded.epoch[0] + 1, name)
        if mutant == "install before commit":
            yield world.with_published(epoch)
        if rows.revision != node.loaded.revision and mutant != "no compare-and-swap":
            yield world.with_node(number, Node(node.term))
            return
        # An operator's command needs no lease.
        yield from commits(world, number, rows._replace(epoch=epoch), is_epoch=True)
        if node.term is not None and (
            passes(Fence(name, node.term), rows.lease) or mutant == "no fence"
        ):
            is_stale = world.has_stale_commit or rows.lease.holder != name
            conducted = world._replace(has_stale_commit=is_stale)
            yield from commits(conducted, number, rows._replace(epoch=epoch), is_epoch=True)
        if rows.lease.holder != name and passes(Fence(*node.loaded.lease), rows.lease):
            taken_over = rows._replace(lease=rows.lease.assigned(name, 0))
            yield from commits(world, number, taken_over, is_epoch=False)


def steps(world: World, mutant: str) -> Iterator[World]:
    yield world._replace(rows=world.standby)  # A database failover.
    follower = world if mutant == "unconfirmed read" else world._replace(standby=world.rows)
    yield follower.with_published(world.rows.epoch)
    for number, node in enumerate(world.nodes):
        yield from operation_steps(world, number, mutant)
        yield world.with_node(number, Node())  # A crash.
        lease = world.rows.lease.renewed(NODES[number], node.term, 0)
        if lease.holder == NODES[number] and lease.term <= COMMITS_MAX:
            rows = world.rows._replace(lease=lease)
            renewed = node._replace(term=lease.term)
            yield world._replace(rows=rows, standby=rows).with_node(number, renewed)


def reachable(mutant: str = "") -> Iterator[World]:
    seen, queue = {World()}, [World()]
    for world in queue:
        yield world
        for successor in steps(world, mutant):
            if successor not in seen:
                seen.add(successor)
                queue.append(successor)


def is_safe(world: World) -> bool:
    """Published epochs have unique numbers and are replicated, and only the holder conducts."""
    numbers = [number for number, _ in world.published]
    is_replicated = max(numbers, default=0) <= world.standby.epoch[0]
    return len(set(numbers)) == len(numbers) and is_replicated and not world.has_stale_commit


@pytest.mark.slow
@pytest.mark.long
def test_epochs_are_unique_and_a_former_holder_commits_nothing() -> None:
    worlds = list(reachable())
    assert all(map(is_safe, worlds))
    assert any({(1, "a"), (2, "b")} <= w.published and w.rows.lease.holder == "b" for w in worlds)


@pytest.mark.parametrize(
    "mutant", ["install before commit", "no compare-and-swap", "no fence", "unconfirmed read"]
)
def test_every_rule_is_necessary(mutant: str) -> None:
    assert not all(map(is_safe, reachable(mutant)))
