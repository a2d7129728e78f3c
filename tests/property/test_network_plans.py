"""Hosts can apply every configuration that the Networking API accepts."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from networkd import dhcp_options
from networkd.plan.host_config import HostConfig
from networkd.plan.state import plan
from networkd.protocols import NUMBERS
from tests.support.services.network_harness import Item, NetworkHarness

HOST_CONFIG = HostConfig(
    "rs-12345678", tunnel_address="192.0.2.1", nat=True, name_servers=("192.0.2.53",)
)
V4, V6 = ("10.1.0.0/31", "10.1.0.0/24", "10.2.0.0/16"), ("2001:db8::/48", "2001:db8:1::/64")
ADDRESSES = (*V4, *V6, "0.0.0.0/0", "::/0", "10.0.0.9", "10.0.0.77", "2001:db8::9", "224.0.0.5")
TEXTS = st.text("a1.-,:/[] x", max_size=8) | st.sampled_from(["10.0.0.1", "a.b.", "::1"])
NAMES = st.sampled_from([*dhcp_options.NAMES[4], *dhcp_options.NAMES[6], "150", "61", "0", "x"])
PORTS = st.integers(1, 90).flatmap(
    lambda low: st.sampled_from([0, 1, 9]).map(lambda more: f"{low}:{low + more}")
)
ATTRIBUTE_STRATEGIES: dict[str, dict[str, st.SearchStrategy[Any]]] = {
    "port": {
        "dns_name": TEXTS,
        "extra_dhcp_opts": st.lists(
            st.fixed_dictionaries(
                {"opt_name": NAMES, "opt_value": TEXTS, "ip_version": st.sampled_from([4, 6])}
            ),
            max_size=2,
        ),
        "allowed_address_pairs": st.lists(
            st.fixed_dictionaries({"ip_address": st.sampled_from(ADDRESSES)}), max_size=2
        ),
    },
    "subnet": {
        "cidr": st.sampled_from([*V4, *V6]),
        "ip_version": st.sampled_from([4, 6]),
        "gateway_ip": st.sampled_from([None, "10.1.0.1", "10.9.0.1", "fe80::1"]),
        "ipv6_ra_mode": st.sampled_from(["slaac", "dhcpv6-stateful", "dhcpv6-stateless"]),
        "dns_nameservers": st.lists(st.sampled_from(["0.0.0.0", "192.0.2.1", "::1"]), max_size=2),
    },
    "security_group_rule": {
        "ethertype": st.sampled_from(["IPv4", "IPv6"]),
        "protocol": st.sampled_from([*NUMBERS, "0", "7", "58", "255"]),
        "port_range_min": st.sampled_from([0, 1, 8, 255, 443]),
        "port_range_max": st.sampled_from([0, 1, 255, 65_535]),
        "remote_ip_prefix": st.sampled_from(ADDRESSES),
    },
    "port_forwarding": {"external_port_range": PORTS, "internal_port_range": PORTS},
}


class Harness(NamedTuple):
    """A service with a bound guest port, behind a router with an external gateway."""

    api: NetworkHarness
    always: dict[str, Item]  # Required attributes for each resource type.
    router: str
    forwardings: str


@pytest.fixture(scope="module")
def harness() -> Iterator[Harness]:
    """Yield one harness for all examples."""
    with tempfile.TemporaryDirectory() as directory:
        api = NetworkHarness(Path(directory))
        api.host("node1")
        public, (net, subnet) = api.external_network(), api.network("10.0.0.0/24")
        router = api.router(subnet, outside=public)
        bound = {"binding:host_id": "node1", "device_owner": "compute:nova"}
        port = api.create("port", who="admin", network_id=net["id"], **bound)
        group = api.list("security_group", "name=default", who="admin")[0]["id"]
        floating = api.create("floatingip", who="admin", floating_network_id=public["id"])
        required = {
            "port": {"network_id": net["id"], **bound},
            "subnet": {"network_id": net["id"]},
            "security_group_rule": {"security_group_id": group, "direction": "ingress"},
            "port_forwarding": {"protocol": "tcp", "internal_port_id": port["id"]},
        }
        path = f"/floatingips/{floating['id']}/port_forwardings"
        yield Harness(api, required, router["id"], path)
        api.close()


def faults(harness: Harness) -> dict[str, str]:
    """Return the faults in the plan for the guest's host."""
    return plan(harness.api.state("node1"), HOST_CONFIG).faults


@settings(max_examples=80, deadline=None)
@given(data=st.data())
def test_accepted_resources_can_be_realized_on_host(harness: Harness, data: st.DataObject) -> None:
    """Invalid ports, subnets, rules and port forwardings are rejected at request time."""
    kind = data.draw(st.sampled_from(sorted(ATTRIBUTE_STRATEGIES)))
    attributes = data.draw(st.fixed_dictionaries({}, optional=ATTRIBUTE_STRATEGIES[kind]))
    paths = {"port": "/ports", "subnet": "/subnets", "port_forwarding": harness.forwardings}
    path = paths.get(kind, "/security-group-rules")
    reply = harness.api.admin("POST", path, {kind: {**harness.always[kind], **attributes}})
    if reply.status == 201:
        assert faults(harness) == {}
        assert harness.api.admin("DELETE", f"{path}/{reply.body[kind]['id']}").status == 204
    else:
        assert reply.status in {400, 409}, reply


@settings(max_examples=25, deadline=None)
@given(hops=st.lists(st.tuples(st.sampled_from(ADDRESSES), st.sampled_from(ADDRESSES)), max_size=3))
def test_accepted_routes_appear_in_router_plan(
    harness: Harness, hops: list[tuple[str, str]]
) -> None:
    routes = [{"destination": destination, "nexthop": hop} for destination, hop in hops]
    reply = harness.api.admin("PUT", f"/routers/{harness.router}", {"router": {"routes": routes}})
    if reply.status == 200:
        host_plan = plan(harness.api.state("node1"), HOST_CONFIG)
        next_hops = {way.via for way in host_plan.spaces[host_plan.routers[harness.router]].paths}
        assert host_plan.faults == {}
        assert {hop for _, hop in hops} <= next_hops
