"""The drawing of networks."""

from __future__ import annotations

from typing import Any

from dashboard.charts.network_topology import TopologyNode, drawn, ordered, topology_nodes, width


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


def test_answers_become_things() -> None:
    """A router has its addresses on both sides; other ports are nobody's."""
    gateway = {"network_id": "world", "external_fixed_ips": [{"ip_address": "192.0.2.1"}]}
    ports = [
        port("network:router_interface", "r", "own", "10.0.0.1"),
        port("network:dhcp", "dhcp", "own", "10.0.0.2"),
        port("compute:nova", "s", "own", "10.0.0.3"),
    ]
    found = topology_nodes(
        [network("own"), network("world", outside=True)],
        [{"id": "r", "name": "way", "external_gateway_info": gateway}],
        ports,
        [{"id": "s", "name": "web"}, {"id": "t", "name": "alone"}],
    )
    assert [(one.kind, one.name, dict(one.places)) for one in found] == [
        ("network", "own", {"own": []}),
        ("outside", "world", {"world": []}),
        ("router", "way", {"own": ["10.0.0.1"], "world": ["192.0.2.1"]}),
        ("server", "web", {"own": ["10.0.0.3"]}),
        ("server", "alone", {}),
    ]


def lane(kind: str, name: str, *places: str) -> TopologyNode:
    return TopologyNode(kind, name, name, {place: [] for place in places or (name,)})


def test_lanes_begin_at_their_network_and_end_with_the_last_on_it() -> None:
    rows = drawn(
        [
            lane("network", "b"),
            lane("network", "a"),
            lane("outside", "world"),
            lane("router", "way", "world", "a"),
            lane("server", "web", "a"),
            lane("server", "db", "a", "b"),
        ]
    )
    assert [row.thing.name for row in rows] == ["world", "a", "way", "web", "b", "db"]
    assert [(row.above, row.below, row.dots) for row in rows] == [
        ((), (0,), (0,)),
        ((0,), (0, 1), (1,)),
        ((0, 1), (1,), (0, 1)),
        ((1,), (1,), (1,)),
        ((1,), (0, 1), (0,)),  # the lane of the world is free again
        ((0, 1), (), (0, 1)),
    ]
    assert rows[2].paths == ["M10 0V18", "M30 0V18", "M30 18V36", "M10 18H30"]
    assert width(rows) == 40


def test_who_is_on_no_network_that_is_seen_comes_last() -> None:
    """A network of somebody else has no row, and so no lane."""
    found = [
        lane("network", "b"),
        lane("server", "hidden", "theirs"),
        TopologyNode("server", "x", "x", {}),
        lane("network", "a"),
    ]
    assert [one.name for one in ordered(found)] == ["a", "b", "hidden", "x"]
    assert [row.dots for row in drawn(found)] == [(0,), (0,), (), ()]
    assert width([]) == 20
