"""Layout of a project's network topology diagram. Pure.

Each network is a vertical lane next to the rows of the resources attached to it. The width depends
only on how many lanes overlap, so the diagram fits a phone. Each row is a line of text that links
to the resource's page.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

LANE_WIDTH = 20  # Pixels between lanes.
ROW_HEIGHT = 36  # Row height in pixels.


class TopologyNode(NamedTuple):
    """Network, router or server in the diagram.

    `addresses_by_network` maps the ID of each attached network to the node's addresses on that
    network. A network node has an entry for its own ID.
    """

    kind: str
    id: str
    name: str
    addresses_by_network: Mapping[str, Sequence[str]]


class Row(NamedTuple):
    """Row of the topology diagram, showing one network, router or server.

    Each network is drawn as a vertical line, called a lane. `above` and `below` are the lanes that
    enter and leave the row. `dots` are the lanes of the networks that the resource is attached to.
    """

    node: TopologyNode
    above: tuple[int, ...]
    below: tuple[int, ...]
    dots: tuple[int, ...]

    @property
    def paths(self) -> list[str]:
        """SVG paths for this row: vertical lanes and a horizontal line joining the dots."""
        half = ROW_HEIGHT // 2
        lines = [f"M{_x(lane)} 0V{half}" for lane in self.above]
        lines += [f"M{_x(lane)} {half}V{ROW_HEIGHT}" for lane in self.below]
        if len(self.dots) > 1:
            lines.append(f"M{_x(min(self.dots))} {half}H{_x(max(self.dots))}")
        return lines

    @property
    def centres(self) -> list[int]:
        """The x coordinates of the dots."""
        return [_x(lane) for lane in self.dots]

    @property
    def addresses(self) -> list[str]:
        """All IP addresses of the resource."""
        return [
            address
            for network_addresses in self.node.addresses_by_network.values()
            for address in network_addresses
        ]


def _x(lane: int) -> int:
    return LANE_WIDTH // 2 + LANE_WIDTH * lane


def topology_nodes(
    networks: Sequence[Mapping[str, Any]],
    routers: Sequence[Mapping[str, Any]],
    ports: Sequence[Mapping[str, Any]],
    servers: Sequence[Mapping[str, Any]],
) -> list[TopologyNode]:
    """Build the diagram's nodes from API listings of a project's resources."""
    addresses_by_device: dict[str, dict[str, list[str]]] = {}
    for port in ports:
        if port["device_owner"].startswith(("compute:", "network:router_interface")):
            addresses = addresses_by_device.setdefault(port["device_id"], {}).setdefault(
                port["network_id"], []
            )
            addresses += [fixed_ip["ip_address"] for fixed_ip in port["fixed_ips"]]
    for router in routers:
        gateway = router["external_gateway_info"]
        if gateway:
            gateway_ips = [
                fixed_ip["ip_address"] for fixed_ip in gateway.get("external_fixed_ips", [])
            ]
            addresses_by_device.setdefault(router["id"], {})[gateway["network_id"]] = gateway_ips
    nodes = [
        TopologyNode(
            "outside" if network["router:external"] else "network",
            network["id"],
            network["name"],
            {network["id"]: []},
        )
        for network in networks
    ]
    for kind, devices in (("router", routers), ("server", servers)):
        nodes += [
            TopologyNode(
                kind, device["id"], device["name"], addresses_by_device.get(device["id"], {})
            )
            for device in devices
        ]
    return nodes


def ordered(nodes: Sequence[TopologyNode]) -> list[TopologyNode]:
    """Sort nodes into rows, with external networks first.

    Each router or server follows the last of its networks, and routers precede servers.
    """
    kinds = ("outside", "network", "router", "server")
    sorted_nodes = sorted(
        nodes, key=lambda node: (kinds.index(node.kind), node.name.casefold(), node.id)
    )
    networks = [node for node in sorted_nodes if node.id in node.addresses_by_network]
    network_index = {network.id: index for index, network in enumerate(networks)}
    groups: list[list[TopologyNode]] = [[network] for network in networks]
    unattached: list[TopologyNode] = []
    for node in sorted_nodes:
        if node.id not in network_index:
            network_indexes = [
                network_index[name] for name in node.addresses_by_network if name in network_index
            ]
            (groups[max(network_indexes)] if network_indexes else unattached).append(node)
    return [node for group in groups for node in group] + unattached


def layout(nodes: Sequence[TopologyNode]) -> list[Row]:
    """Return the rows of the diagram from top to bottom."""
    rows = ordered(nodes)
    first = {
        node.id: index for index, node in enumerate(rows) if node.id in node.addresses_by_network
    }
    last = {
        name: index
        for index, node in enumerate(rows)
        for name in node.addresses_by_network
        if name in first
    }
    lanes: dict[str, int] = {}
    lane_ends: list[int] = []  # For each lane, the last row of its current network.
    for name, start in first.items():
        free = (lane for lane, end in enumerate(lane_ends) if end < start)
        lanes[name] = next(free, len(lane_ends))
        lane_ends[lanes[name] : lanes[name] + 1] = [last[name]]
    drawing: list[Row] = []
    open_lanes: set[int] = set()  # Lanes that continue from this row to the next.
    for index, node in enumerate(rows):
        above = tuple(sorted(open_lanes))
        dots = {name: lanes[name] for name in node.addresses_by_network if name in lanes}
        open_lanes |= set(dots.values())
        open_lanes -= {lane for name, lane in dots.items() if last[name] == index}
        drawing.append(Row(node, above, tuple(sorted(open_lanes)), tuple(sorted(dots.values()))))
    return drawing


def width(rows: Sequence[Row]) -> int:
    """Return the width of the diagram in pixels."""
    return LANE_WIDTH * (1 + max((max(row.dots, default=0) for row in rows), default=0))
