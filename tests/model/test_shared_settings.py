"""An exhaustive model of two nodes that edit one shared item, and crash between any two writes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from ringstack.noded.cluster_state.settings.merge import Action, Entry, decide

VALUES = (None, b"a", b"b")
EDITS_MAX = 3


class Node(NamedTuple):
    """`is_edited` is the truth that a node cannot know: its value is an unpublished edit."""

    base: Entry
    local: bytes | None
    is_edited: bool = False


class World(NamedTuple):
    row: Entry
    nodes: tuple[Node, ...]
    edits: int = 0


def synchronize(node: Node, row: Entry) -> list[tuple[Node, Entry]]:
    """Return the state after the first write of a step, and after the whole step."""
    action = decide(node.base, node.local, row)
    if action is Action.PUBLISH:
        assert node.is_edited, "a stale value has replaced a newer one"
        assert node.base.version == row.version, "an unseen change was overwritten"
        row = Entry(row.version + 1, node.local)
    elif action is Action.ADOPT:
        assert node.local == node.base.value, "an edit was dropped without a copy"
    return [(Node(node.base, row.value), row), (Node(row, row.value), row)]


def successors(world: World) -> Iterator[World]:
    for index, node in enumerate(world.nodes):
        steps = [(after, row, world.edits) for after, row in synchronize(node, world.row)]
        if world.edits < EDITS_MAX:
            steps += [(Node(node.base, v, True), world.row, world.edits + 1) for v in VALUES]
        for after, row, edits in steps:
            yield World(row, (*world.nodes[:index], after, *world.nodes[index + 1 :]), edits)


def test_no_change_is_reverted_or_lost_and_the_nodes_converge() -> None:
    first = Entry(1, b"a")
    pending = [World(first, (Node(first, b"a"),) * 2)]
    reached = set(pending)
    while pending:
        world = pending.pop()
        row, nodes = world.row, list(world.nodes)
        for index in (0, 1, 0):
            nodes[index], row = synchronize(nodes[index], row)[-1]
        assert nodes == [Node(row, row.value)] * 2
        new = set(successors(world)) - reached
        reached |= new
        pending += new
    assert len(reached) > 500
