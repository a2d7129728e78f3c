"""Tests for Networking API authorization, error format and discovery."""

from __future__ import annotations

import pytest

from core.api.route import OWN, PUBLIC
from networkd.api.extensions import EXTENSIONS
from networkd.rules import RULES
from tests.support.services.network_harness import NetworkHarness

PUBLIC_ROUTES = {("GET", "/")}  # Discovery needs no token.


def test_every_route_has_a_defined_policy_rule(shared_harness: NetworkHarness) -> None:
    """Public routes must be listed explicitly in `PUBLIC_ROUTES`."""
    rule_names = {rule.name for rule in RULES}
    for route in shared_harness.app.table.routes:
        if route.rule == PUBLIC:
            assert (route.method, route.path) in PUBLIC_ROUTES, route
        elif route.rule != OWN:
            assert route.rule in rule_names, route


def test_non_public_routes_require_a_token(shared_harness: NetworkHarness) -> None:
    for route in shared_harness.app.table.routes:
        if route.rule == PUBLIC:
            continue
        path = route.path.replace("{", "").replace("}", "")
        reply = shared_harness.call(route.method, f"/{path}", who=None)
        assert reply.status == 401, route
        assert reply.body["NeutronError"]["message"]


def test_other_projects_resources_are_inaccessible(shared_harness: NetworkHarness) -> None:
    """Every single-resource operation must fail with another project's token."""
    net, subnet = shared_harness.network()
    items = {
        "networks": net,
        "subnets": subnet,
        "ports": shared_harness.create("port", network_id=net["id"]),
        "routers": shared_harness.create("router"),
        "security-groups": shared_harness.create("security_group", name="g"),
        "address-groups": shared_harness.create("address_group", name="a"),
        "subnetpools": shared_harness.create("subnetpool", name="p", prefixes=["10.0.0.0/8"]),
    }
    for route in shared_harness.app.table.routes:
        kind = route.path.split("/")[2] if route.path.count("/") > 1 else ""
        if kind not in items or "{id}" not in route.path:
            continue
        path = route.path.replace("{id}", items[kind]["id"]).replace("{tag}", "x")
        singular = kind[:-1].replace("-", "_")
        body = {singular: {}} if route.method == "PUT" else None
        if path.endswith("_router_interface"):
            body = {"subnet_id": subnet["id"]}
        reply = shared_harness.call(route.method, f"/{path}", body, who="other")
        assert reply.status in {400, 403, 404}, (route, reply)


def test_admin_only_routes_reject_members(shared_harness: NetworkHarness) -> None:
    """A member gets an error or an empty list."""
    admin_rules = {rule.name for rule in RULES if rule.check == "rule:admin_only"}
    for route in shared_harness.app.table.routes:
        if route.rule in admin_rules:
            path = route.path.replace("{", "").replace("}", "")
            reply = shared_harness.call(route.method, f"/{path}", {})
            empty = reply.status == 200 and reply.body == {"agents": []}
            assert reply.status in {400, 403, 404} or empty, (route, reply)


def test_discovery_lists_versions_resources_and_extensions(shared_harness: NetworkHarness) -> None:
    """The version list needs no token."""
    versions = shared_harness.call("GET", "//", who=None).body["versions"]
    assert [version["id"] for version in versions] == ["v2.0"]
    resources = shared_harness.call("GET", "/").body["resources"]
    for resource in resources:
        path = resource["links"][0]["href"].removeprefix("http://cloud.test:5000/network/v2.0")
        assert shared_harness.admin("GET", path).status == 200, resource
    listed = shared_harness.call("GET", "/extensions").body["extensions"]
    assert {extension["alias"] for extension in listed} == set(EXTENSIONS)
    for extension in listed:
        assert (
            shared_harness.call("GET", f"/extensions/{extension['alias']}").body["extension"]
            == extension
        )
    assert shared_harness.call("GET", "/extensions/qos").status == 404


@pytest.mark.parametrize("path", ["/trunks", "/qos/policies", "/rbac-policies", "/address-scopes"])
def test_unimplemented_extensions_return_404(shared_harness: NetworkHarness, path: str) -> None:
    """Neutron returns 404 for an extension that is not loaded."""
    assert shared_harness.call("GET", path).status == 404


@pytest.mark.parametrize("raw", [b"", b"[]", b"{", b'{"network": 1}', b"\xff", b"[" * 100_000])
def test_malformed_bodies_return_400(shared_harness: NetworkHarness, raw: bytes) -> None:
    reply = shared_harness.call("POST", "/networks", raw=raw)
    assert reply.status == 400
    assert reply.body["NeutronError"]["type"]


def test_policy_file_overrides_default_rules(harness: NetworkHarness) -> None:
    """The file uses Neutron's policy format."""
    harness.policy_file.parent.mkdir(parents=True, exist_ok=True)
    harness.policy_file.write_text('"create_network:shared": "role:member"\n"create_router": "!"\n')
    assert harness.create("network", shared=True)["shared"]
    assert harness.call("POST", "/routers", {"router": {}}).status == 403


def test_zones_providers_and_ip_availability_are_reported(harness: NetworkHarness) -> None:
    """Only administrators see IP availability."""
    zones = harness.call("GET", "/availability_zones").body["availability_zones"]
    assert {zone["resource"] for zone in zones} == {"network", "router"}
    assert harness.call("GET", "/service-providers").body["service_providers"]
    net, subnet = harness.network("10.0.0.0/29")
    harness.create("port", network_id=net["id"])
    path = "/network-ip-availabilities"
    assert harness.call("GET", path).body["network_ip_availabilities"] == []
    availability = harness.admin("GET", f"{path}/{net['id']}").body["network_ip_availability"]
    assert (availability["total_ips"], availability["used_ips"]) == (5, 1)
    assert availability["subnet_ip_availability"][0]["subnet_id"] == subnet["id"]
    ipv6_only = harness.admin("GET", f"{path}?ip_version=6").body["network_ip_availabilities"]
    assert ipv6_only[0]["total_ips"] == 0
