"""The drawing of a stack: each resource to the right of all that it needs. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

WIDE, HIGH = 168, 32  # of a place, in pixels
NAME_CHARS = 18
DRAWN_MAX = 60


class NodePosition(NamedTuple):
    """A resource in the drawing: where its dot is, and how it stands."""

    x: int
    y: int
    name: str
    short: str
    status: str


class Layers(NamedTuple):
    """All places, and the lines between them as paths of an SVG."""

    width: int
    height: int
    places: list[NodePosition]
    lines: list[str]


def drawing(resources: Sequence[Mapping[str, Any]]) -> Layers | None:
    """A stack's resources as the Orchestration API lists them; None for none, and for more than anybody can look at."""
    if not 1 < len(resources) <= DRAWN_MAX:
        return None
    known = {one["resource_name"]: one for one in resources}
    needs: dict[str, set[str]] = {name: set() for name in known}
    for name, one in known.items():
        for other in set(one["required_by"]) & known.keys():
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
            str(known[name]["resource_status"]),
        )
        for at, column in enumerate(columns)
        for name in column
    }
    lines = [
        _line(places[need], places[name]) for name in places for need in sorted(_near(needs, name))
    ]
    return Layers(WIDE * len(columns), HIGH * max(map(len, columns)), list(places.values()), lines)


def _height(needs: set[str], rows: Mapping[str, int], otherwise: int) -> float:
    """The middle of what a resource needs."""
    found = [rows[one] for one in needs if one in rows]
    return sum(found) / len(found) if found else otherwise


def _columns(needs: Mapping[str, set[str]]) -> list[list[str]]:
    """Names in order of need: each right before the first that needs it, which keeps lines short."""
    depth: dict[str, int] = {}
    left = set(needs)
    while left:
        ready = sorted(name for name in left if needs[name] <= depth.keys()) or sorted(left)
        for name in ready:  # of a circle, which two revisions may make, all at once
            depth[name] = max((depth.get(one, 0) + 1 for one in needs[name]), default=0)
        left -= set(ready)
    for name in sorted(needs, key=lambda name: (-depth[name], name)):
        users = [depth[one] for one in needs if name in needs[one] and depth[one] > depth[name]]
        depth[name] = min(users, default=depth[name] + 1) - 1
    last = max(depth.values())
    columns = [[name for name in needs if depth[name] == at] for at in range(last + 1)]
    return [column for column in columns if column]


def _near(needs: Mapping[str, set[str]], name: str) -> set[str]:
    """What a resource needs that nothing else it needs has needed already: the other lines say nothing new."""
    through: set[str] = set()
    waiting = list(needs[name])
    while waiting:
        for one in needs[waiting.pop()] - through - {name}:
            through.add(one)
            waiting.append(one)
    return needs[name] - through


def _line(begin: NodePosition, end: NodePosition) -> str:
    """A curve from dot to dot that leaves and arrives level."""
    middle = (begin.x + end.x) // 2
    return f"M{begin.x} {begin.y}C{middle} {begin.y} {middle} {end.y} {end.x} {end.y}"
