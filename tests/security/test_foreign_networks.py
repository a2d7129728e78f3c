"""What a project may do on a network that is shared with it, or external: be there, and nothing that its owner decides."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.network_harness import Item, NetworkHarness, Reply


@pytest.fixture
def site(tmp_path: Path) -> Iterator[NetworkHarness]:
    """A service with empty tables."""
    made = NetworkHarness(tmp_path)
    yield made
    made.close()


def campus(site: NetworkHarness, cidr: str = "10.77.0.0/24", **more: Any) -> tuple[Item, Item]:
    """A network of `demo` that all may use, with its subnet."""
    net, subnet = site.network(cidr, **more)
    assert site.update("network", net["id"], who="admin", shared=True).status == 200
    return net, subnet


def leg_by_port(site: NetworkHarness, router: Item, net: Item, who: str) -> Reply:
    """Make a port there a leg of a router."""
    port = site.make("port", who=who, network_id=net["id"])
    path = f"/routers/{router['id']}/add_router_interface"
    return site.call("PUT", path, {"port_id": port["id"]}, who=who)


def test_a_router_has_legs_in_networks_of_its_owner_only(site: NetworkHarness) -> None:
    """Bug 1757482 of Neutron: neither by a subnet, whose gateway's address it would have, nor by a port of one's own there.

    The network's owner may, and an administrator for anybody.
    """
    net, subnet = campus(site)
    outside = site.outside()
    outer = site.list("subnet", f"network_id={outside['id']}", who="admin")[0]
    router = site.make("router", who="other")
    for one in (subnet, outer):
        reply = site.leg(router, one, who="other")
        assert reply.status == 400, reply
        assert "not owned by project making the request" in str(reply.body)
    assert leg_by_port(site, router, net, "other").status == 400
    assert site.list("port", f"device_id={router['id']}", who="admin") == []
    assert leg_by_port(site, site.make("router"), net, "demo").status == 200
    assert site.leg(router, subnet, who="admin").status == 200


def test_a_guest_of_a_network_is_not_its_gateway(site: NetworkHarness) -> None:
    """The gateway's address, a MAC of one's choice, other sources, no port security, a name of a service: all are the owner's to give."""
    net, subnet = campus(site)
    port = site.make("port", who="other", network_id=net["id"])
    gateway = subnet["gateway_ip"]
    for wish in (
        {"fixed_ips": [{"ip_address": gateway}]},
        {"fixed_ips": [{"subnet_id": subnet["id"], "ip_address": gateway}]},
        {"mac_address": "fa:16:3e:00:00:01"},
        {"allowed_address_pairs": [{"ip_address": gateway}]},
        {"allowed_address_pairs": [{"ip_address": "0.0.0.0/0"}]},
        {"port_security_enabled": False},
        {"device_owner": "network:mine"},
    ):
        body = {"port": {"network_id": net["id"], **wish}}
        assert site.call("POST", "/ports", body, who="other").status == 403, wish
        assert site.update("port", port["id"], who="other", **wish).status == 403, wish
    assert (
        site.make("port", who="other", network_id=net["id"])["fixed_ips"][0]["ip_address"]
        != gateway
    )


def test_a_name_keeps_its_age_until_it_changes(site: NetworkHarness) -> None:
    """An old port that takes a neighbour's name has it since then, not since it was made."""
    site.host("node1")
    net, _ = campus(site)
    bound = {"binding:host_id": "node1", "device_owner": "compute:nova", "network_id": net["id"]}
    old = site.make("port", who="admin", **bound)["id"]
    site.env.advance(5.0)
    first = site.make("port", who="admin", dns_name="db", **bound)["id"]
    site.env.advance(5.0)
    assert site.update("port", first, who="admin", description="busy").status == 200
    assert site.update("port", old, who="admin", dns_name="db").status == 200
    (home,) = site.state("node1").networks
    since = {port.id: port.named_us for port in home.ports}
    assert 0 < since[first] < since[old]


def test_no_floating_address_is_the_gateways(site: NetworkHarness) -> None:
    """Managers of projects choose theirs; this one would answer for the way out of every other tenant."""
    outside = site.outside()
    subnet = site.list("subnet", f"network_id={outside['id']}", who="admin")[0]
    wish = {"floating_network_id": outside["id"], "floating_ip_address": subnet["gateway_ip"]}
    assert site.call("POST", "/floatingips", {"floatingip": wish}, who="admin").status == 409
