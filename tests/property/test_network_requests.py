"""Fuzz test: nearly valid requests never make the Networking API fail."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.services.network_harness import NetworkHarness

KINDS = {
    "network": "networks",
    "subnet": "subnets",
    "subnetpool": "subnetpools",
    "port": "ports",
    "router": "routers",
    "floatingip": "floatingips",
    "security_group": "security-groups",
    "security_group_rule": "security-group-rules",
    "address_group": "address-groups",
    "quota": "quotas",
    "agent": "agents",
}
SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 2**70),
    st.text(max_size=12),
    st.sampled_from(
        [
            "10.0.0.9",
            "10.0.0.0/28",
            "fd00::5",
            "fd00::/64",
            "fa:16:3e:11:22:33",
            "slaac",
            "tcp",
            "ingress",
            "vxlan",
            "flat",
            "node1",
            "NET",
            "SUBNET",
            "PORT",
            "ROUTER",
            "GROUP",
            "OUTSIDE",
        ]
    ),
)
KEYS = st.sampled_from(
    [
        "subnet_id",
        "ip_address",
        "start",
        "end",
        "destination",
        "nexthop",
        "opt_name",
        "opt_value",
        "network_id",
        "mac_address",
    ]
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(KEYS, inner, max_size=3)),
    max_leaves=6,
)
ACTIONS = st.sampled_from(
    [
        "add_router_interface",
        "remove_router_interface",
        "add_extraroutes",
        "add_prefixes",
        "remove_prefixes",
        "add_addresses",
        "remove_addresses",
        "tags",
        "tags/x",
        "port_forwardings",
        "l3-routers",
        "dhcp-networks",
        "details",
    ]
)


@pytest.fixture(scope="module")
def cloud() -> Iterator[tuple[NetworkHarness, dict[str, str]]]:
    """Yield a service with one resource of each type, and their IDs."""
    with tempfile.TemporaryDirectory() as directory:
        harness = NetworkHarness(Path(directory))
        harness.host("node1")
        outside = harness.external_network()
        net, subnet = harness.network()
        names = {
            "NET": net["id"],
            "SUBNET": subnet["id"],
            "PORT": harness.create("port", network_id=net["id"])["id"],
            "ROUTER": harness.router(subnet, outside=outside)["id"],
            "GROUP": harness.list("security_group")[0]["id"],
            "OUTSIDE": outside["id"],
        }
        yield harness, names
        harness.close()


def substitute_ids(value: Any, names: dict[str, str]) -> Any:
    """Replace placeholder names in a value with resource IDs."""
    if isinstance(value, str):
        return names.get(value, value)
    if isinstance(value, list):
        return [substitute_ids(item, names) for item in value]
    if isinstance(value, dict):
        return {key: substitute_ids(item, names) for key, item in value.items()}
    return value


@given(data=st.data())
@settings(max_examples=200, deadline=None)
def test_no_request_causes_internal_error(
    cloud: tuple[NetworkHarness, dict[str, str]], data: st.DataObject
) -> None:
    """Known attributes get arbitrary values in create, update, list and action calls."""
    harness, names = cloud
    kind = data.draw(st.sampled_from(sorted(KINDS)))
    attributes = [
        name
        for route in harness.app.table.routes
        if route.path == f"/v2.0/{KINDS[kind]}" and hasattr(route.handler, "__self__")
        if hasattr(route.handler.__self__, "attributes")
        for name in route.handler.__self__.attributes.names
    ]
    attribute = st.sampled_from(sorted({*attributes, "nothing"}))
    values = data.draw(st.dictionaries(attribute, VALUES, max_size=4))
    required = {"network_id": "NET", "floating_network_id": "OUTSIDE", "security_group_id": "GROUP"}
    for name, value in required.items():
        if name in attributes:
            values.setdefault(name, value)
    body = {kind: substitute_ids(values, names)}
    method = data.draw(st.sampled_from(["POST", "PUT", "GET", "PUT-action"]))
    path = f"/{KINDS[kind]}"
    target = data.draw(st.sampled_from([*names.values(), "x"]))
    if method == "PUT":
        path = f"{path}/{target}"
    if method == "PUT-action":
        path = f"{path}/{target}/{data.draw(ACTIONS)}"
        body = data.draw(st.sampled_from([body, body[kind]]))
        method = data.draw(st.sampled_from(["PUT", "POST", "GET", "DELETE"]))
    if method == "GET":
        fields = [
            f"{name}={value}"
            for name, value in values.items()
            if isinstance(value, str) and value.isalnum() and value.isascii()
        ]
        path = f"{path}?{'&'.join(fields)}"
    caller = data.draw(st.sampled_from(["demo", "admin", "other"]))
    reply = harness.call(method, path, body, who=caller)
    assert reply.status < 500, (method, path, body, reply)
