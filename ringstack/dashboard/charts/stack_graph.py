"""Layout of a stack's dependency graph, with dependencies on the left. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

NODE_WIDTH, NODE_HEIGHT = 126, 32  # Size of a node in pixels.
NAME_CHARS = 16
NODES_MAX = 60


class NodePosition(NamedTuple):
    """Position, name and status of a resource in the graph."""

    x: int
    y: int
    name: str
    short: str
    status: str


class GraphLayout(NamedTuple):
    """Graph layout: the node positions and the SVG paths of the edges."""

    width: int
    height: int
    positions: list[NodePosition]
    lines: list[str]


def layout(resources: Sequence[Mapping[str, Any]]) -> GraphLayout | None:
    """Lay out the resources listed by the Orchestration API.

    Return None for fewer than two resources or more than `NODES_MAX`.
    """
    if not 1 < len(resources) <= NODES_MAX:
        return None
    by_name = {resource["resource_name"]: resource for resource in resources}
    dependencies: dict[str, set[str]] = {name: set() for name in by_name}
    for name, resource in by_name.items():
        for other in set(resource["required_by"]) & by_name.keys():
            dependencies[other].add(name)
    columns = _columns(dependencies)
    rows: dict[str, int] = {}
    for column in columns:
        heights = [
            (_mean_row(dependencies[name], rows, index), name) for index, name in enumerate(column)
        ]
        rows |= {name: row for row, (_, name) in enumerate(sorted(heights))}
    positions = {
        name: NodePosition(
            10 + NODE_WIDTH * index,
            NODE_HEIGHT // 2 + NODE_HEIGHT * rows[name],
            name,
            name if len(name) <= NAME_CHARS else f"{name[: NAME_CHARS - 1]}…",
            str(by_name[name]["resource_status"]),
        )
        for index, column in enumerate(columns)
        for name in column
    }
    lines = [
        _edge_path(positions[dependency], positions[name])
        for name in positions
        for dependency in sorted(_direct_dependencies(dependencies, name))
    ]
    return GraphLayout(
        NODE_WIDTH * len(columns),
        NODE_HEIGHT * max(map(len, columns)),
        list(positions.values()),
        lines,
    )


def _mean_row(dependencies: set[str], rows: Mapping[str, int], default: int) -> float:
    """Return the mean row of a resource's dependencies, or `default` if it has none."""
    dependency_rows = [rows[dependency] for dependency in dependencies if dependency in rows]
    return sum(dependency_rows) / len(dependency_rows) if dependency_rows else default


def _columns(dependencies: Mapping[str, set[str]]) -> list[list[str]]:
    """Group resources into columns in dependency order.

    Each resource goes just before its first dependent, which keeps edges short.
    """
    depth: dict[str, int] = {}
    remaining = set(dependencies)
    while remaining:
        ready = sorted(name for name in remaining if dependencies[name] <= depth.keys()) or sorted(
            remaining
        )
        # Two template revisions can form a cycle; its members are placed together.
        for name in ready:
            depth[name] = max(
                (depth.get(dependency, 0) + 1 for dependency in dependencies[name]), default=0
            )
        remaining -= set(ready)
    for name in sorted(dependencies, key=lambda name: (-depth[name], name)):
        dependent_depths = [
            depth[dependent]
            for dependent in dependencies
            if name in dependencies[dependent] and depth[dependent] > depth[name]
        ]
        depth[name] = min(dependent_depths, default=depth[name] + 1) - 1
    last = max(depth.values())
    columns = [[name for name in dependencies if depth[name] == index] for index in range(last + 1)]
    return [column for column in columns if column]


def _direct_dependencies(dependencies: Mapping[str, set[str]], name: str) -> set[str]:
    """Return a resource's direct dependencies, omitting those implied transitively."""
    indirect: set[str] = set()
    pending = list(dependencies[name])
    while pending:
        for dependency in dependencies[pending.pop()] - indirect - {name}:
            indirect.add(dependency)
            pending.append(dependency)
    return dependencies[name] - indirect


def _edge_path(begin: NodePosition, end: NodePosition) -> str:
    """Return an SVG curve between two nodes that is horizontal at both ends."""
    middle = (begin.x + end.x) // 2
    return f"M{begin.x} {begin.y}C{middle} {begin.y} {middle} {end.y} {end.x} {end.y}"
