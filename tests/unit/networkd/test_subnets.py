"""Tests for subnets and subnet pools: valid addresses and dependencies."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.network_harness import NetworkHarness


def create_subnet_error(harness: NetworkHarness, **attributes: Any) -> str:
    """Try to create a subnet, and return the status and type of the error."""
    reply = harness.call("POST", "/subnets", {"subnet": {"ip_version": 4, **attributes}})
    assert reply.status in {400, 409}, reply
    return f"{reply.status} {reply.body['NeutronError']['type']}"


def test_gateway_and_pools_are_derived_from_cidr(harness: NetworkHarness) -> None:
    """The gateway is the first address and the pool the rest. Host bits are dropped."""
    _, subnet = harness.network("10.0.0.9/29")
    assert subnet["cidr"] == "10.0.0.8/29"
    assert subnet["gateway_ip"] == "10.0.0.9"
    assert subnet["allocation_pools"] == [{"start": "10.0.0.10", "end": "10.0.0.14"}]


def test_gateway_in_the_middle_splits_the_pool(harness: NetworkHarness) -> None:
    """Without a gateway, the pool covers the whole subnet."""
    net, subnet = harness.network("10.0.0.0/28", gateway_ip="10.0.0.5")
    assert subnet["allocation_pools"] == [
        {"start": "10.0.0.1", "end": "10.0.0.4"},
        {"start": "10.0.0.6", "end": "10.0.0.14"},
    ]
    no_gateway = harness.create(
        "subnet", network_id=net["id"], cidr="10.1.0.0/28", ip_version=4, gateway_ip=None
    )
    assert no_gateway["allocation_pools"] == [{"start": "10.1.0.1", "end": "10.1.0.14"}]


@pytest.mark.parametrize(
    ("attributes", "kind"),
    [
        ({"cidr": "10.0.0.0/33"}, "400 HTTPBadRequest"),
        ({"cidr": "10.0.0.0"}, "400 HTTPBadRequest"),
        ({"cidr": "0.0.0.0/0"}, "400 InvalidInput"),
        ({"cidr": "224.0.0.0/24"}, "400 InvalidInput"),
        ({"cidr": "127.0.0.0/24"}, "400 InvalidInput"),
        ({"cidr": "fd00::/64"}, "400 InvalidInput"),
        ({}, "400 BadRequest"),
        ({"cidr": "10.0.0.128/25"}, "400 InvalidInput"),
        ({"cidr": "10.2.0.0/24", "gateway_ip": "10.2.0.255"}, "400 InvalidInput"),
        ({"cidr": "10.2.0.0/24", "gateway_ip": "fd00::1"}, "400 InvalidInput"),
        ({"cidr": "10.2.0.0/24", "ipv6_ra_mode": "slaac"}, "400 InvalidInput"),
        ({"cidr": "10.2.0.0/24", "dns_nameservers": ["x"]}, "400 HTTPBadRequest"),
        ({"cidr": "10.2.0.0/24", "dns_nameservers": ["fd00::1"]}, "400 InvalidInput"),
        (
            {"cidr": "10.2.0.0/24", "dns_nameservers": [f"10.9.9.{n}" for n in range(6)]},
            "400 DNSNameServersExhausted",
        ),
        (
            {"cidr": "10.2.0.0/24", "allocation_pools": [{"start": "10.2.0.9", "end": "10.2.0.2"}]},
            "400 InvalidAllocationPool",
        ),
        (
            {"cidr": "10.2.0.0/24", "allocation_pools": [{"start": "10.2.0.9", "end": "10.2.1.2"}]},
            "400 OutOfBoundsAllocationPool",
        ),
        (
            {"cidr": "10.2.0.0/24", "allocation_pools": [{"start": "10.2.0.1", "end": "10.2.0.9"}]},
            "409 GatewayConflictWithAllocationPools",
        ),
        (
            {
                "cidr": "10.2.0.0/24",
                "allocation_pools": [
                    {"start": "10.2.0.2", "end": "10.2.0.9"},
                    {"start": "10.2.0.9", "end": "10.2.0.12"},
                ],
            },
            "409 OverlappingAllocationPools",
        ),
    ],
)
def test_invalid_subnets_are_rejected(
    shared_harness: NetworkHarness, attributes: dict[str, Any], kind: str
) -> None:
    """The error type is the name of Neutron's exception."""
    net, _ = shared_harness.network()
    assert create_subnet_error(shared_harness, network_id=net["id"], **attributes) == kind


@pytest.mark.parametrize(
    "attributes",
    [
        {"ipv6_ra_mode": "slaac", "ipv6_address_mode": "dhcpv6-stateful"},
        {"ipv6_ra_mode": "slaac", "enable_dhcp": False},
        {"ipv6_address_mode": "slaac", "cidr": "fd00:0:0:2::/80"},
        {"ipv6_address_mode": "magic"},
    ],
)
def test_inconsistent_ipv6_modes_return_400(
    shared_harness: NetworkHarness, attributes: dict[str, Any]
) -> None:
    net, _ = shared_harness.network()
    subnet_body = {"cidr": "fd00:0:0:2::/64", "ip_version": 6, **attributes}
    assert create_subnet_error(shared_harness, network_id=net["id"], **subnet_body).startswith(
        "400"
    )


def test_subnet_with_allocated_addresses_cannot_be_deleted(harness: NetworkHarness) -> None:
    net, subnet = harness.network()
    port = harness.create("port", network_id=net["id"])
    reply = harness.call("DELETE", f"/subnets/{subnet['id']}")
    assert (reply.status, reply.body["NeutronError"]["type"]) == (409, "SubnetInUse")
    harness.call("DELETE", f"/ports/{port['id']}")
    assert harness.call("DELETE", f"/subnets/{subnet['id']}").status == 204


def test_new_slaac_subnet_assigns_addresses_to_existing_ports(harness: NetworkHarness) -> None:
    """The ports lose those addresses when the subnet is deleted."""
    net, _ = harness.network()
    port = harness.create("port", network_id=net["id"], who="demo")
    ipv6_subnet = harness.create(
        "subnet",
        network_id=net["id"],
        cidr="fd00::/64",
        ip_version=6,
        ipv6_ra_mode="slaac",
        ipv6_address_mode="slaac",
    )
    assert len(harness.show("port", port["id"])["fixed_ips"]) == 2
    later = harness.create("port", network_id=net["id"])
    assert later["fixed_ips"][1]["ip_address"].startswith("fd00::")
    assert harness.call("DELETE", f"/subnets/{ipv6_subnet['id']}").status == 204
    assert len(harness.show("port", port["id"])["fixed_ips"]) == 1


def test_gateway_ip_used_by_router_cannot_be_changed(harness: NetworkHarness) -> None:
    _, subnet = harness.network()
    harness.router(subnet)
    reply = harness.update("subnet", subnet["id"], gateway_ip="10.0.0.254")
    assert reply.body["NeutronError"]["type"] == "GatewayIpInUse"
    assert harness.update("subnet", subnet["id"], name="x", enable_dhcp=False).status == 200


def test_pools_and_gateway_can_be_updated_together(harness: NetworkHarness) -> None:
    """A gateway inside a pool is rejected."""
    _, subnet = harness.network()
    clash = harness.update("subnet", subnet["id"], gateway_ip="10.0.0.9")
    assert clash.status == 409
    pools = [{"start": "10.0.0.20", "end": "10.0.0.30"}]
    changed = harness.update("subnet", subnet["id"], gateway_ip="10.0.0.9", allocation_pools=pools)
    assert changed.body["subnet"]["allocation_pools"] == pools


def test_subnets_are_allocated_from_subnet_pools(harness: NetworkHarness) -> None:
    """A subnet gets the lowest free or the requested prefix, within the pool's limits."""
    pool = harness.create(
        "subnetpool",
        name="p",
        prefixes=["10.8.0.0/17", "10.8.128.0/17"],
        default_prefixlen=26,
        min_prefixlen=24,
    )
    assert pool["prefixes"] == ["10.8.0.0/16"]
    net = harness.create("network")
    subnet_body = {"network_id": net["id"], "ip_version": 4, "subnetpool_id": pool["id"]}
    assert harness.create("subnet", **subnet_body)["cidr"] == "10.8.0.0/26"
    assert harness.create("subnet", **subnet_body, prefixlen=24)["cidr"] == "10.8.1.0/24"
    assert harness.create("subnet", **subnet_body)["cidr"] == "10.8.0.64/26"
    assert (
        create_subnet_error(harness, **subnet_body, cidr="10.8.1.0/25")
        == "409 SubnetAllocationError"
    )
    assert (
        create_subnet_error(harness, **subnet_body, prefixlen=20)
        == "400 MinPrefixSubnetAllocationError"
    )
    reply = harness.call("DELETE", f"/subnetpools/{pool['id']}")
    assert reply.body["NeutronError"]["type"] == "SubnetPoolInUse"


def test_subnet_pool_quota_and_prefix_updates(harness: NetworkHarness) -> None:
    """The quota limits addresses per project, and prefixes in use cannot be removed."""
    pool = harness.create("subnetpool", name="p", prefixes=["10.8.0.0/16"], default_quota=256)
    net = harness.create("network")
    subnet_body = {"network_id": net["id"], "ip_version": 4, "subnetpool_id": pool["id"]}
    harness.create("subnet", **subnet_body, prefixlen=24)
    assert (
        create_subnet_error(harness, **subnet_body, prefixlen=30) == "409 SubnetPoolQuotaExceeded"
    )
    path = f"/subnetpools/{pool['id']}"
    added = harness.call("PUT", f"{path}/add_prefixes", {"prefixes": ["10.9.0.0/16"]})
    assert added.body["prefixes"] == ["10.8.0.0/15"]
    assert (
        harness.call("PUT", f"{path}/remove_prefixes", {"prefixes": ["10.8.0.0/24"]}).status == 400
    )
    rest = harness.call("PUT", f"{path}/remove_prefixes", {"prefixes": ["10.9.0.0/16"]})
    assert rest.body["prefixes"] == ["10.8.0.0/16"]
    assert harness.update("subnetpool", pool["id"], prefixes=["10.8.0.0/17"]).status == 400


@pytest.mark.parametrize(
    "attributes",
    [
        {"prefixes": []},
        {"prefixes": ["10.0.0.0/8", "fd00::/48"]},
        {"prefixes": ["10.0.0.0/8"], "min_prefixlen": 30, "max_prefixlen": 20},
        {"prefixes": ["10.0.0.0/8"], "max_prefixlen": 64},
        {"prefixes": ["x"]},
        {"prefixes": ["10.0.0.0/8"], "address_scope_id": "x"},
    ],
)
def test_invalid_subnet_pools_return_400(
    shared_harness: NetworkHarness, attributes: dict[str, Any]
) -> None:
    body = {"subnetpool": {"name": "p", **attributes}}
    assert shared_harness.call("POST", "/subnetpools", body).status == 400


def test_only_network_owner_can_create_subnets(harness: NetworkHarness) -> None:
    """A shared network returns 403, and an invisible one returns 404."""
    shared = harness.create("network", who="admin", shared=True)
    body = {"subnet": {"network_id": shared["id"], "cidr": "10.3.0.0/24", "ip_version": 4}}
    assert harness.call("POST", "/subnets", body).status == 403
    hidden = harness.create("network", who="other")
    body["subnet"]["network_id"] = hidden["id"]
    assert harness.call("POST", "/subnets", body).status == 404
