"""The drawing of a project's networks: each is a lane that runs down beside the rows of what is on it. Pure.

It is as wide as there are networks at one height, so it fits a telephone, and a row is a line of text that leads to its page.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

STEP = 20  # pixels between lanes
HIGH = 36  # of a row


class TopologyNode(NamedTuple):
    """A network, a router or a server. `places`: networks it is on, with its addresses there; a network is on itself."""

    kind: str
    id: str
    name: str
    places: Mapping[str, Sequence[str]]


class Row(NamedTuple):
    """A thing with its piece of the drawing: lanes that come from above, that go on below, and those that it is on."""

    thing: TopologyNode
    above: tuple[int, ...]
    below: tuple[int, ...]
    dots: tuple[int, ...]

    @property
    def paths(self) -> list[str]:
        """Lines of an SVG of `HIGH` pixels: down the lanes, and across between the dots."""
        half = HIGH // 2
        lines = [f"M{_x(lane)} 0V{half}" for lane in self.above]
        lines += [f"M{_x(lane)} {half}V{HIGH}" for lane in self.below]
        if len(self.dots) > 1:
            lines.append(f"M{_x(min(self.dots))} {half}H{_x(max(self.dots))}")
        return lines

    @property
    def centres(self) -> list[int]:
        """Where the dots are."""
        return [_x(lane) for lane in self.dots]

    @property
    def addresses(self) -> list[str]:
        """All of the thing's."""
        return [one for some in self.thing.places.values() for one in some]


def _x(lane: int) -> int:
    return STEP // 2 + STEP * lane


def topology_nodes(
    networks: Sequence[Mapping[str, Any]],
    routers: Sequence[Mapping[str, Any]],
    ports: Sequence[Mapping[str, Any]],
    servers: Sequence[Mapping[str, Any]],
) -> list[TopologyNode]:
    """What there is to draw, from the answers of the APIs; networks that only others are on are left out with them."""
    places: dict[str, dict[str, list[str]]] = {}
    for port in ports:
        if port["device_owner"].startswith(("compute:", "network:router_interface")):
            held = places.setdefault(port["device_id"], {}).setdefault(port["network_id"], [])
            held += [one["ip_address"] for one in port["fixed_ips"]]
    for router in routers:
        gateway = router["external_gateway_info"]
        if gateway:
            found = [one["ip_address"] for one in gateway.get("external_fixed_ips", [])]
            places.setdefault(router["id"], {})[gateway["network_id"]] = found
    made = [
        TopologyNode(
            "outside" if one["router:external"] else "network",
            one["id"],
            one["name"],
            {one["id"]: []},
        )
        for one in networks
    ]
    for kind, some in (("router", routers), ("server", servers)):
        made += [
            TopologyNode(kind, one["id"], one["name"], places.get(one["id"], {})) for one in some
        ]
    return made


def ordered(found: Sequence[TopologyNode]) -> list[TopologyNode]:
    """Outside first; each network is followed by what has all its networks by then, routers before servers."""
    kinds = ("outside", "network", "router", "server")
    sorted_ones = sorted(
        found, key=lambda one: (kinds.index(one.kind), one.name.casefold(), one.id)
    )
    networks = [one for one in sorted_ones if one.id in one.places]
    begins = {one.id: index for index, one in enumerate(networks)}
    groups: list[list[TopologyNode]] = [[one] for one in networks]
    alone: list[TopologyNode] = []
    for one in sorted_ones:
        if one.id not in begins:
            known = [begins[name] for name in one.places if name in begins]
            (groups[max(known)] if known else alone).append(one)
    return [one for group in groups for one in group] + alone


def drawn(found: Sequence[TopologyNode]) -> list[Row]:
    """The rows of the drawing, from top to bottom."""
    rows = ordered(found)
    first = {one.id: index for index, one in enumerate(rows) if one.id in one.places}
    last = {name: index for index, one in enumerate(rows) for name in one.places if name in first}
    lanes: dict[str, int] = {}
    until: list[int] = []  # the last row of who has a lane now
    for name, start in first.items():
        free = (lane for lane, end in enumerate(until) if end < start)
        lanes[name] = next(free, len(until))
        until[lanes[name] : lanes[name] + 1] = [last[name]]
    drawing: list[Row] = []
    going: set[int] = set()  # lanes between this row and the next
    for index, one in enumerate(rows):
        above = tuple(sorted(going))
        dots = {name: lanes[name] for name in one.places if name in lanes}
        going |= set(dots.values())
        going -= {lane for name, lane in dots.items() if last[name] == index}
        drawing.append(Row(one, above, tuple(sorted(going)), tuple(sorted(dots.values()))))
    return drawing


def width(rows: Sequence[Row]) -> int:
    """Of the drawing, in pixels."""
    return STEP * (1 + max((max(row.dots, default=0) for row in rows), default=0))
