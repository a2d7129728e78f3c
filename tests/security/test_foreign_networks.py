"""Limits on a project's use of a shared or external network.

The project may attach to the network, but may not make the owner's decisions.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.services.network_harness import Item, NetworkHarness, Reply


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[NetworkHarness]:
    """Yield a network harness with empty tables."""
    harness = NetworkHarness(tmp_path)
    yield harness
    harness.close()


def create_shared_network(
    harness: NetworkHarness, cidr: str = "10.77.0.0/24", **more: Any
) -> tuple[Item, Item]:
    """Create a shared network owned by `demo`, and return it with its subnet."""
    net, subnet = harness.network(cidr, **more)
    assert harness.update("network", net["id"], who="admin", shared=True).status == 200
    return net, subnet


def add_interface_by_port(harness: NetworkHarness, router: Item, net: Item, caller: str) -> Reply:
    """Create a port on a network and add it to a router as an interface."""
    port = harness.create("port", who=caller, network_id=net["id"])
    path = f"/routers/{router['id']}/add_router_interface"
    return harness.call("PUT", path, {"port_id": port["id"]}, who=caller)


def test_router_interface_requires_owning_the_network(harness: NetworkHarness) -> None:
    """Neutron bug 1757482: a tenant cannot add an interface by subnet or by port.

    Adding it by subnet would take the gateway address. The network's owner and administrators may
    add one.
    """
    net, subnet = create_shared_network(harness)
    external = harness.external_network()
    external_subnet = harness.list("subnet", f"network_id={external['id']}", who="admin")[0]
    router = harness.create("router", who="other")
    for foreign_subnet in (subnet, external_subnet):
        reply = harness.add_interface(router, foreign_subnet, who="other")
        assert reply.status == 400, reply
        assert "not owned by project making the request" in str(reply.body)
    assert add_interface_by_port(harness, router, net, "other").status == 400
    assert harness.list("port", f"device_id={router['id']}", who="admin") == []
    assert add_interface_by_port(harness, harness.create("router"), net, "demo").status == 200
    assert harness.add_interface(router, subnet, who="admin").status == 200


def test_tenant_on_shared_network_cannot_impersonate_gateway(harness: NetworkHarness) -> None:
    """Only the owner may set the gateway address, MAC, address pairs or service owner.

    The same applies to disabling port security.
    """
    net, subnet = create_shared_network(harness)
    port = harness.create("port", who="other", network_id=net["id"])
    gateway = subnet["gateway_ip"]
    for attributes in (
        {"fixed_ips": [{"ip_address": gateway}]},
        {"fixed_ips": [{"subnet_id": subnet["id"], "ip_address": gateway}]},
        {"mac_address": "fa:16:3e:00:00:01"},
        {"allowed_address_pairs": [{"ip_address": gateway}]},
        {"allowed_address_pairs": [{"ip_address": "0.0.0.0/0"}]},
        {"port_security_enabled": False},
        {"device_owner": "network:mine"},
    ):
        body = {"port": {"network_id": net["id"], **attributes}}
        assert harness.call("POST", "/ports", body, who="other").status == 403, attributes
        assert harness.update("port", port["id"], who="other", **attributes).status == 403, (
            attributes
        )
    assert (
        harness.create("port", who="other", network_id=net["id"])["fixed_ips"][0]["ip_address"]
        != gateway
    )


def test_dns_name_age_counts_from_last_rename(harness: NetworkHarness) -> None:
    """An old port that takes a neighbour's name does not get priority from its age."""
    harness.host("node1")
    net, _ = create_shared_network(harness)
    bound = {"binding:host_id": "node1", "device_owner": "compute:nova", "network_id": net["id"]}
    old = harness.create("port", who="admin", **bound)["id"]
    harness.env.advance(5.0)
    first = harness.create("port", who="admin", dns_name="db", **bound)["id"]
    harness.env.advance(5.0)
    assert harness.update("port", first, who="admin", description="busy").status == 200
    assert harness.update("port", old, who="admin", dns_name="db").status == 200
    (host_network,) = harness.state("node1").networks
    since = {port.id: port.hostname_set_us for port in host_network.ports}
    assert 0 < since[first] < since[old]


def test_floating_ip_cannot_use_gateway_address(harness: NetworkHarness) -> None:
    """Project managers may choose an address, and this one would capture all egress."""
    external = harness.external_network()
    subnet = harness.list("subnet", f"network_id={external['id']}", who="admin")[0]
    attributes = {
        "floating_network_id": external["id"],
        "floating_ip_address": subnet["gateway_ip"],
    }
    assert (
        harness.call("POST", "/floatingips", {"floatingip": attributes}, who="admin").status == 409
    )
