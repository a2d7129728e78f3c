"""Layout of a stack's dependency graph, with dependencies on the left. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

WIDE, HIGH = 168, 32  # Size of a node in pixels.
NAME_CHARS = 18
NODES_MAX = 60


class NodePosition(NamedTuple):
    """Position, name and status of a resource in the graph."""

    x: int
    y: int
    name: str
    short: str
    status: str


class Layers(NamedTuple):
    """Graph layout: the node positions and the SVG paths of the edges."""

    width: int
    height: int
    positions: list[NodePosition]
    lines: list[str]


def layout(resources: Sequence[Mapping[str, Any]]) -> Layers | None:
    """Lay out the resources listed by the Orchestration API.

    Return None for fewer than two resources or more than `NODES_MAX`.
    """
    if not 1 < len(resources) <= NODES_MAX:
        return None
    by_name = {resource["resource_name"]: resource for resource in resources}
    needs: dict[str, set[str]] = {name: set() for name in by_name}
    for name, resource in by_name.items():
        for other in set(resource["required_by"]) & by_name.keys():
            needs[other].add(name)
    columns = _columns(needs)
    rows: dict[str, int] = {}
    for column in columns:
        heights = [(_height(needs[name], rows, at), name) for at, name in enumerate(column)]
        rows |= {name: row for row, (_, name) in enumerate(sorted(heights))}
    places = {
        name: NodePosition(
            10 + WIDE * at,
            HIGH // 2 + HIGH * rows[name],
            name,
            name if len(name) <= NAME_CHARS else f"{name[: NAME_CHARS - 1]}…",
            str(by_name[name]["resource_status"]),
        )
        for at, column in enumerate(columns)
        for name in column
    }
    lines = [
        _line(places[need], places[name])
        for name in places
        for need in sorted(_direct_dependencies(needs, name))
    ]
    return Layers(WIDE * len(columns), HIGH * max(map(len, columns)), list(places.values()), lines)


def _height(needs: set[str], rows: Mapping[str, int], otherwise: int) -> float:
    """Return the mean row of a resource's dependencies, or `otherwise` if it has none."""
    dependency_rows = [rows[dependency] for dependency in needs if dependency in rows]
    return sum(dependency_rows) / len(dependency_rows) if dependency_rows else otherwise


def _columns(needs: Mapping[str, set[str]]) -> list[list[str]]:
    """Group resources into columns in dependency order.

    Each resource goes just before its first dependent, which keeps edges short.
    """
    depth: dict[str, int] = {}
    left = set(needs)
    while left:
        ready = sorted(name for name in left if needs[name] <= depth.keys()) or sorted(left)
        # Two template revisions can form a cycle; its members are placed together.
        for name in ready:
            depth[name] = max(
                (depth.get(dependency, 0) + 1 for dependency in needs[name]), default=0
            )
        left -= set(ready)
    for name in sorted(needs, key=lambda name: (-depth[name], name)):
        users = [
            depth[dependent]
            for dependent in needs
            if name in needs[dependent] and depth[dependent] > depth[name]
        ]
        depth[name] = min(users, default=depth[name] + 1) - 1
    last = max(depth.values())
    columns = [[name for name in needs if depth[name] == at] for at in range(last + 1)]
    return [column for column in columns if column]


def _direct_dependencies(needs: Mapping[str, set[str]], name: str) -> set[str]:
    """Return a resource's direct dependencies, omitting those implied transitively."""
    through: set[str] = set()
    waiting = list(needs[name])
    while waiting:
        for dependency in needs[waiting.pop()] - through - {name}:
            through.add(dependency)
            waiting.append(dependency)
    return needs[name] - through


def _line(begin: NodePosition, end: NodePosition) -> str:
    """Return an SVG curve between two nodes that is horizontal at both ends."""
    middle = (begin.x + end.x) // 2
    return f"M{begin.x} {begin.y}C{middle} {begin.y} {middle} {end.y} {end.x} {end.y}"
