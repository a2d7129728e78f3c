"""Tests of the network topology drawing."""

from __future__ import annotations

from typing import Any

from ringstack.dashboard.charts.network_topology import (
    TopologyNode,
    layout,
    ordered,
    topology_nodes,
    width,
)


def network(name: str, *, outside: bool = False) -> dict[str, Any]:
    return {"id": name, "name": name, "router:external": outside}


def port(owner: str, device: str, network_id: str, address: str) -> dict[str, Any]:
    fixed = [{"ip_address": address}]
    return {
        "device_owner": owner,
        "device_id": device,
        "network_id": network_id,
        "fixed_ips": fixed,
    }


def test_api_responses_become_topology_nodes() -> None:
    """A router has addresses on both sides, and other ports such as DHCP are ignored."""
    gateway = {"network_id": "world", "external_fixed_ips": [{"ip_address": "192.0.2.1"}]}
    ports = [
        port("network:router_interface", "r", "own", "10.0.0.1"),
        port("network:dhcp", "dhcp", "own", "10.0.0.2"),
        port("compute:nova", "s", "own", "10.0.0.3"),
    ]
    nodes = topology_nodes(
        [network("own"), network("world", outside=True)],
        [{"id": "r", "name": "way", "external_gateway_info": gateway}],
        ports,
        [{"id": "s", "name": "web"}, {"id": "t", "name": "alone"}],
    )
    assert [(node.kind, node.name, dict(node.addresses_by_network)) for node in nodes] == [
        ("network", "own", {"own": []}),
        ("outside", "world", {"world": []}),
        ("router", "way", {"own": ["10.0.0.1"], "world": ["192.0.2.1"]}),
        ("server", "web", {"own": ["10.0.0.3"]}),
        ("server", "alone", {}),
    ]


def topology_node(kind: str, name: str, *network_ids: str) -> TopologyNode:
    return TopologyNode(kind, name, name, {network_id: [] for network_id in network_ids or (name,)})


def test_lane_runs_from_its_network_to_its_last_member() -> None:
    rows = layout(
        [
            topology_node("network", "b"),
            topology_node("network", "a"),
            topology_node("outside", "world"),
            topology_node("router", "way", "world", "a"),
            topology_node("server", "web", "a"),
            topology_node("server", "db", "a", "b"),
        ]
    )
    assert [row.node.name for row in rows] == ["world", "a", "way", "web", "b", "db"]
    assert [(row.above, row.below, row.dots) for row in rows] == [
        ((), (0,), (0,)),
        ((0,), (0, 1), (1,)),
        ((0, 1), (1,), (0, 1)),
        ((1,), (1,), (1,)),
        ((1,), (0, 1), (0,)),  # The external network's lane is reused.
        ((0, 1), (), (0, 1)),
    ]
    assert rows[2].paths == ["M10 0V18", "M30 0V18", "M30 18V36", "M10 18H30"]
    assert width(rows) == 40


def test_node_without_visible_network_comes_last() -> None:
    """Another project's network has no row, and therefore no lane."""
    nodes = [
        topology_node("network", "b"),
        topology_node("server", "hidden", "theirs"),
        TopologyNode("server", "x", "x", {}),
        topology_node("network", "a"),
    ]
    assert [node.name for node in ordered(nodes)] == ["a", "b", "hidden", "x"]
    assert [row.dots for row in layout(nodes)] == [(0,), (0,), (), ()]
    assert width([]) == 20
