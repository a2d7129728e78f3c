"""Tests for network defaults, admin-only attributes, tunnel IDs and deletion."""

from __future__ import annotations

import pytest

from tests.support.services.network_harness import NetworkHarness

TYPE, PHYSICAL = "provider:network_type", "provider:physical_network"
SEGMENTATION_ID = "provider:segmentation_id"


def test_a_network_has_the_documented_defaults(harness: NetworkHarness) -> None:
    """Provider attributes are hidden from the network's project."""
    network = harness.create("network", name="net")
    assert network["mtu"] == 1450
    assert network["status"] == "ACTIVE"
    assert network["port_security_enabled"]
    assert not network["shared"]
    assert TYPE not in network
    admin_view = harness.show("network", network["id"])
    assert (admin_view[TYPE], admin_view[SEGMENTATION_ID], admin_view[PHYSICAL]) == (
        "vxlan",
        1001,
        None,
    )


@pytest.mark.parametrize(
    "attributes",
    [{"shared": True}, {"router:external": True}, {TYPE: "local"}, {SEGMENTATION_ID: 5}],
)
def test_attributes_affecting_other_projects_require_admin(
    shared_harness: NetworkHarness, attributes: dict[str, object]
) -> None:
    """Other users get a 403 in Neutron's error format."""
    reply = shared_harness.call("POST", "/networks", {"network": attributes})
    assert reply.status == 403
    assert reply.body["NeutronError"]["type"] == "PolicyNotAuthorized"


def test_tunnel_ids_are_unique_and_reused_when_free(harness: NetworkHarness) -> None:
    """The lowest free ID is allocated, and an ID in use is rejected."""
    first, second = harness.create("network"), harness.create("network")
    reply = harness.admin("POST", "/networks", {"network": {TYPE: "vxlan", SEGMENTATION_ID: 1002}})
    assert (reply.status, reply.body["NeutronError"]["type"]) == (409, "TunnelIdInUse")
    assert harness.call("DELETE", f"/networks/{first['id']}").status == 204
    assert harness.show("network", harness.create("network")["id"])[SEGMENTATION_ID] == 1001
    assert harness.show("network", second["id"])[SEGMENTATION_ID] == 1002


@pytest.mark.parametrize(
    "attributes",
    [
        {TYPE: "flat"},
        {TYPE: "flat", PHYSICAL: "a", SEGMENTATION_ID: 3},
        {TYPE: "vxlan", PHYSICAL: "a"},
        {TYPE: "local", SEGMENTATION_ID: 3},
        {TYPE: "vlan", PHYSICAL: "a", SEGMENTATION_ID: 3},
        {PHYSICAL: "a"},
        {TYPE: "flat", PHYSICAL: "a\nb"},
        {"mtu": 9000},
        {"mtu": 67},
        {"mtu": "x"},
        {"name": 3},
        {"name": "x" * 256},
        {"name": "a\0b"},
        {"id": "00000000-0000-4000-8000-000000000000"},
        {"nothing": 1},
        {"dns_domain": "no-dot"},
        {"dns_domain": "a\nb."},
        {"availability_zone_hints": ["mars"]},
    ],
)
def test_invalid_network_attributes_return_400(
    shared_harness: NetworkHarness, attributes: dict[str, object]
) -> None:
    """The request is rejected even for an administrator."""
    reply = shared_harness.admin("POST", "/networks", {"network": attributes})
    assert reply.status == 400, reply
    assert reply.body["NeutronError"]["message"]


def test_a_physical_network_carries_one_flat_network(harness: NetworkHarness) -> None:
    """A second flat network is rejected with 409."""
    harness.external_network()
    flat = {TYPE: "flat", PHYSICAL: "public"}
    reply = harness.admin("POST", "/networks", {"network": flat})
    assert reply.body["NeutronError"]["type"] == "FlatNetworkInUse"


def test_other_projects_see_only_shared_and_external_networks(harness: NetworkHarness) -> None:
    """Changes by other projects get 403 for visible networks and 404 for the rest."""
    private = harness.create("network")
    shared = harness.create("network", who="admin", shared=True)
    external = harness.external_network()
    visible_ids = {network["id"] for network in harness.list("network", who="other")}
    assert visible_ids == {shared["id"], external["id"]}
    assert harness.update("network", private["id"], who="other", name="x").status == 404
    assert harness.update("network", shared["id"], who="other", name="x").status == 403
    assert harness.call("DELETE", f"/networks/{external['id']}", who="other").status == 403
    assert harness.call("GET", f"/networks/{private['id']}", who="other").status == 404


def test_reader_role_is_read_only(harness: NetworkHarness) -> None:
    network = harness.create("network")
    assert harness.call("GET", f"/networks/{network['id']}", who="demo:reader").status == 200
    assert harness.call("POST", "/networks", {"network": {}}, who="demo:reader").status == 403
    assert harness.call("DELETE", f"/networks/{network['id']}", who="demo:reader").status == 403


def test_bulk_create_with_an_invalid_network_creates_none(harness: NetworkHarness) -> None:
    """One invalid network fails the whole request."""
    reply = harness.call("POST", "/networks", {"networks": [{"name": "a"}, {"name": "b"}]})
    assert [network["name"] for network in reply.body["networks"]] == ["a", "b"]
    bad = {"networks": [{"name": "c"}, {"mtu": -1}]}
    assert harness.call("POST", "/networks", bad).status == 400
    assert len(harness.list("network")) == 2


def test_network_in_use_cannot_be_deleted(harness: NetworkHarness) -> None:
    """User ports block the deletion, but the network's DHCP ports do not."""
    host = harness.host()
    net, _ = harness.network()
    port = harness.create("port", network_id=net["id"])
    reply = harness.call("DELETE", f"/networks/{net['id']}")
    assert (reply.status, reply.body["NeutronError"]["type"]) == (409, "NetworkInUse")
    harness.update("port", port["id"], who="admin", **{"binding:host_id": host})
    assert harness.call("DELETE", f"/ports/{port['id']}").status == 204
    assert harness.call("DELETE", f"/networks/{net['id']}").status == 204
    assert harness.list("subnet") == []


def test_shared_network_in_use_cannot_be_unshared(harness: NetworkHarness) -> None:
    """The update fails with 409 (InvalidSharedSetting)."""
    net = harness.create("network", who="admin", shared=True)
    harness.create("port", who="other", network_id=net["id"])
    reply = harness.update("network", net["id"], who="admin", shared=False)
    assert reply.body["NeutronError"]["type"] == "InvalidSharedSetting"


def test_revision_number_guards_changes(harness: NetworkHarness) -> None:
    """A mismatched If-Match gives 412, and every change increases the revision."""
    net = harness.create("network")
    path, body = f"/networks/{net['id']}", {"network": {"name": "x"}}
    mismatched = {"If-Match": f"revision_number={net['revision_number'] + 7}"}
    assert harness.call("PUT", path, body, headers=mismatched).status == 412
    matching = {"If-Match": f"revision_number={net['revision_number']}"}
    changed = harness.call("PUT", path, body, headers=matching)
    assert changed.body["network"]["revision_number"] > net["revision_number"]
    assert harness.call("DELETE", path, headers=matching).status == 412


def test_deleting_external_network_deletes_unused_floating_ips(harness: NetworkHarness) -> None:
    """Only associated floating IPs block the deletion."""
    external = harness.external_network()
    harness.create("floatingip", floating_network_id=external["id"])
    assert harness.admin("DELETE", f"/networks/{external['id']}").status == 204
    assert harness.list("floatingip", who="admin") == []


def test_project_id_and_tenant_id_are_aliases(harness: NetworkHarness) -> None:
    """Only administrators and services may act for other projects."""
    other = {"network": {"project_id": "e" * 32}}
    assert harness.call("POST", "/networks", other).status == 400
    network = harness.admin("POST", "/networks", other).body["network"]
    assert network["tenant_id"] == network["project_id"] == "e" * 32
    conflicting = {"network": {"project_id": "e" * 32, "tenant_id": "d" * 32}}
    assert harness.admin("POST", "/networks", conflicting).status == 400
