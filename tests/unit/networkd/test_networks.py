"""Tests for network defaults, admin-only attributes, tunnel IDs and deletion."""

from __future__ import annotations

import pytest

from tests.support.network_harness import NetworkHarness

TYPE, PHYSICAL = "provider:network_type", "provider:physical_network"
SEGMENTATION_ID = "provider:segmentation_id"


def test_a_network_has_the_documented_defaults(site: NetworkHarness) -> None:
    """Provider attributes are hidden from the network's project."""
    network = site.make("network", name="net")
    assert network["mtu"] == 1450
    assert network["status"] == "ACTIVE"
    assert network["port_security_enabled"]
    assert not network["shared"]
    assert TYPE not in network
    admin_view = site.show("network", network["id"])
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
    strict: NetworkHarness, attributes: dict[str, object]
) -> None:
    """Other users get a 403 in Neutron's error format."""
    reply = strict.call("POST", "/networks", {"network": attributes})
    assert reply.status == 403
    assert reply.body["NeutronError"]["type"] == "PolicyNotAuthorized"


def test_tunnel_ids_are_unique_and_reused_when_free(site: NetworkHarness) -> None:
    """The lowest free ID is allocated, and an ID in use is rejected."""
    first, second = site.make("network"), site.make("network")
    reply = site.admin("POST", "/networks", {"network": {TYPE: "vxlan", SEGMENTATION_ID: 1002}})
    assert (reply.status, reply.body["NeutronError"]["type"]) == (409, "TunnelIdInUse")
    assert site.call("DELETE", f"/networks/{first['id']}").status == 204
    assert site.show("network", site.make("network")["id"])[SEGMENTATION_ID] == 1001
    assert site.show("network", second["id"])[SEGMENTATION_ID] == 1002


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
    strict: NetworkHarness, attributes: dict[str, object]
) -> None:
    """The request is rejected even for an administrator."""
    reply = strict.admin("POST", "/networks", {"network": attributes})
    assert reply.status == 400, reply
    assert reply.body["NeutronError"]["message"]


def test_a_physical_network_carries_one_flat_network(site: NetworkHarness) -> None:
    """A second flat network is rejected with 409."""
    site.outside()
    flat = {TYPE: "flat", PHYSICAL: "public"}
    reply = site.admin("POST", "/networks", {"network": flat})
    assert reply.body["NeutronError"]["type"] == "FlatNetworkInUse"


def test_other_projects_see_only_shared_and_external_networks(site: NetworkHarness) -> None:
    """Changes by other projects get 403 for visible networks and 404 for the rest."""
    private = site.make("network")
    shared = site.make("network", who="admin", shared=True)
    external = site.outside()
    visible_ids = {network["id"] for network in site.list("network", who="other")}
    assert visible_ids == {shared["id"], external["id"]}
    assert site.update("network", private["id"], who="other", name="x").status == 404
    assert site.update("network", shared["id"], who="other", name="x").status == 403
    assert site.call("DELETE", f"/networks/{external['id']}", who="other").status == 403
    assert site.call("GET", f"/networks/{private['id']}", who="other").status == 404


def test_reader_role_is_read_only(site: NetworkHarness) -> None:
    network = site.make("network")
    assert site.call("GET", f"/networks/{network['id']}", who="demo:reader").status == 200
    assert site.call("POST", "/networks", {"network": {}}, who="demo:reader").status == 403
    assert site.call("DELETE", f"/networks/{network['id']}", who="demo:reader").status == 403


def test_bulk_create_is_atomic(site: NetworkHarness) -> None:
    """One invalid network fails the whole request."""
    reply = site.call("POST", "/networks", {"networks": [{"name": "a"}, {"name": "b"}]})
    assert [network["name"] for network in reply.body["networks"]] == ["a", "b"]
    bad = {"networks": [{"name": "c"}, {"mtu": -1}]}
    assert site.call("POST", "/networks", bad).status == 400
    assert len(site.list("network")) == 2


def test_network_in_use_cannot_be_deleted(site: NetworkHarness) -> None:
    """User ports block the deletion, but the network's DHCP ports do not."""
    host = site.host()
    net, _ = site.network()
    port = site.make("port", network_id=net["id"])
    reply = site.call("DELETE", f"/networks/{net['id']}")
    assert (reply.status, reply.body["NeutronError"]["type"]) == (409, "NetworkInUse")
    site.update("port", port["id"], who="admin", **{"binding:host_id": host})
    assert site.call("DELETE", f"/ports/{port['id']}").status == 204
    assert site.call("DELETE", f"/networks/{net['id']}").status == 204
    assert site.list("subnet") == []


def test_shared_network_in_use_cannot_be_unshared(site: NetworkHarness) -> None:
    """The update fails with 409 (InvalidSharedSetting)."""
    net = site.make("network", who="admin", shared=True)
    site.make("port", who="other", network_id=net["id"])
    reply = site.update("network", net["id"], who="admin", shared=False)
    assert reply.body["NeutronError"]["type"] == "InvalidSharedSetting"


def test_revision_number_guards_changes(site: NetworkHarness) -> None:
    """A mismatched If-Match gives 412, and every change increases the revision."""
    net = site.make("network")
    path, body = f"/networks/{net['id']}", {"network": {"name": "x"}}
    mismatched = {"If-Match": f"revision_number={net['revision_number'] + 7}"}
    assert site.call("PUT", path, body, headers=mismatched).status == 412
    matching = {"If-Match": f"revision_number={net['revision_number']}"}
    changed = site.call("PUT", path, body, headers=matching)
    assert changed.body["network"]["revision_number"] > net["revision_number"]
    assert site.call("DELETE", path, headers=matching).status == 412


def test_deleting_external_network_deletes_unused_floating_ips(site: NetworkHarness) -> None:
    """Only associated floating IPs block the deletion."""
    external = site.outside()
    site.make("floatingip", floating_network_id=external["id"])
    assert site.admin("DELETE", f"/networks/{external['id']}").status == 204
    assert site.list("floatingip", who="admin") == []


def test_project_id_and_tenant_id_are_aliases(site: NetworkHarness) -> None:
    """Only administrators and services may act for other projects."""
    other = {"network": {"project_id": "e" * 32}}
    assert site.call("POST", "/networks", other).status == 400
    network = site.admin("POST", "/networks", other).body["network"]
    assert network["tenant_id"] == network["project_id"] == "e" * 32
    conflicting = {"network": {"project_id": "e" * 32, "tenant_id": "d" * 32}}
    assert site.admin("POST", "/networks", conflicting).status == 400
