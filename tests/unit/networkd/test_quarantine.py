"""An address that a machine may still use is nobody else's, whoever has deleted its port."""

from __future__ import annotations

from typing import Any

import pytest

from networkd.port_api import Binding
from tests.support.network_harness import Item, NetworkHarness
from tests.support.network_ports import created, do


def address_of(port: Item) -> str:
    """Its only one."""
    (one,) = port["fixed_ips"]
    return str(one["ip_address"])


def test_an_address_rests_until_its_host_has_let_go(either: NetworkHarness) -> None:
    """A port deleted under a server: its address is refused and never chosen, until the host has done what it was told since."""
    either.host("node1")
    network, subnet = either.network()
    port = created(either, network)
    assert port.addresses == ((subnet["id"], "10.0.0.2"),)
    either.report("node1")
    old = either.state("node1")
    assert either.call("DELETE", f"/ports/{port.id}").status == 204
    same = {"network_id": network["id"], "fixed_ips": [{"ip_address": "10.0.0.2"}]}

    def refused() -> bool:
        return either.call("POST", "/ports", {"port": same}).status == 409

    assert refused()
    assert address_of(either.make("port", network_id=network["id"])) != "10.0.0.2"
    either.report("node1", version=old.version, ports=[port.id])
    assert refused()
    either.report("node1", version="begun", ports=[port.id])
    assert refused()
    either.report("node1")
    assert address_of(either.make("port", network_id=network["id"])) == "10.0.0.2"


def test_a_port_that_came_and_went_between_two_reports_holds_nothing_back(
    site: NetworkHarness,
) -> None:
    """Its host has never heard of it, and does what it has done before."""
    site.host("node1")
    network, _ = site.network()
    created(site, network, binding=Binding("other", "compute:nova", "node1"))
    site.report("node1")
    port = created(site, network)
    address = port.addresses[0][1]
    site.call("DELETE", f"/ports/{port.id}")
    assert address_of(site.make("port", network_id=network["id"])) != address
    site.report("node1")
    assert address_of(site.make("port", network_id=network["id"])) == address


def test_an_address_that_a_port_has_changed_rests_as_well(site: NetworkHarness) -> None:
    """For others; the port itself may have it back."""
    site.host("node1")
    network, _ = site.network()
    port = created(site, network).id
    site.report("node1")
    for address in ("10.0.0.50", "10.0.0.2", "10.0.0.50"):
        changed = site.update("port", port, fixed_ips=[{"ip_address": address}])
        assert changed.status == 200, changed
    assert address_of(site.make("port", network_id=network["id"])) not in {"10.0.0.2", "10.0.0.50"}
    site.report("node1")
    assert address_of(site.make("port", network_id=network["id"])) == "10.0.0.2"


def test_an_address_is_free_at_once_where_nobody_can_use_it(site: NetworkHarness) -> None:
    """The service above says that the machine has let go; the host has no agent; an operator has given the host up."""
    network, _ = site.network()
    first = created(site, network)
    site.call("DELETE", f"/ports/{first.id}")
    site.host("node1")
    second = created(site, network)
    do(site, lambda api, db, _: api.delete_port(db, second.id, second.device_id))
    third = created(site, network)
    site.call("DELETE", f"/ports/{third.id}")
    assert created(site, network).addresses != first.addresses
    for agent in site.admin("GET", "/agents").body["agents"]:
        site.admin("DELETE", f"/agents/{agent['id']}")
    fourth = created(site, network)
    assert first.addresses == second.addresses == third.addresses == fourth.addresses


def test_a_floating_address_rests_until_its_router_has_let_go(site: NetworkHarness) -> None:
    """Two routers on two hosts would answer for it."""
    site.host("node1")
    outside = site.outside()
    network, subnet = site.network()
    site.router(subnet, outside=outside)
    port = site.make("port", network_id=network["id"])["id"]
    wanted = {"floating_network_id": outside["id"]}
    first = site.make("floatingip", port_id=port, **wanted)
    site.report("node1")
    site.call("DELETE", f"/floatingips/{first['id']}")
    second = site.make("floatingip", **wanted)
    assert second["floating_ip_address"] != first["floating_ip_address"]
    site.call("DELETE", f"/floatingips/{second['id']}")
    assert site.make("floatingip", **wanted)["floating_ip_address"] == second["floating_ip_address"]
    site.report("node1")
    assert site.make("floatingip", **wanted)["floating_ip_address"] == first["floating_ip_address"]


def test_a_gateways_address_rests_until_its_router_has_let_go(site: NetworkHarness) -> None:
    """The next router may be on another host."""
    site.host("node1")
    outside = site.outside()
    _, subnet = site.network()
    first = site.router(subnet, outside=outside)

    def address(router: Item) -> str:
        info = site.show("router", router["id"])["external_gateway_info"]
        return str(info["external_fixed_ips"][0]["ip_address"])

    had = address(first)
    site.report("node1")
    assert site.update("router", first["id"], external_gateway_info=None).status == 200
    info = {"network_id": outside["id"]}
    assert address(site.make("router", external_gateway_info=info)) != had
    site.report("node1")
    assert address(site.make("router", external_gateway_info=info)) == had


def is_free(site: NetworkHarness, network: Item, address: str) -> bool:
    """Whether somebody who asks for it gets it."""
    asked = {"network_id": network["id"], "fixed_ips": [{"ip_address": address}]}
    status = site.admin("POST", "/ports", {"port": asked}).status
    assert status in {201, 409}
    return status == 201


@pytest.mark.parametrize("last", ["node1", "node2"])
def test_an_address_rests_for_every_host_that_its_port_has_left(
    either: NetworkHarness, last: str
) -> None:
    """It has moved, was taken from its host, and is deleted when it is nowhere."""
    hosts = {either.host("node1"), either.host("node2")}
    network, _ = either.network()
    port = created(either, network)
    for host in ("node2", ""):
        bound: dict[str, Any] = {"binding:host_id": host}
        assert either.update("port", port.id, who="admin", **bound).status == 200
    assert either.call("DELETE", f"/ports/{port.id}").status == 204
    either.report(*(hosts - {last}))
    assert not is_free(either, network, port.addresses[0][1])
    either.report(last)
    assert is_free(either, network, port.addresses[0][1])


@pytest.mark.parametrize(
    "how", ["pointed nowhere", "port deleted", "port changed", "unforwarded", "router moved"]
)
def test_a_floating_address_rests_however_it_has_left_its_host(
    site: NetworkHarness, how: str
) -> None:
    """When it is deleted, its row does not say any more who answers for it."""
    site.host("node1")
    outside = site.outside()
    network, subnet = site.network()
    router = site.router(subnet, outside=outside)
    port = site.make("port", network_id=network["id"])["id"]
    inner = None if how == "unforwarded" else port
    made = site.make("floatingip", port_id=inner, floating_network_id=outside["id"])
    path = f"/floatingips/{made['id']}"
    if how == "pointed nowhere":
        site.update("floatingip", made["id"], port_id=None)
    elif how == "port deleted":
        site.call("DELETE", f"/ports/{port}")
    elif how == "port changed":
        site.update("port", port, fixed_ips=[{"ip_address": "10.0.0.50"}])
    elif how == "unforwarded":
        asked = {"protocol": "tcp", "internal_port_id": port}
        asked |= {"internal_port": 22, "external_port": 22}
        one = site.call("POST", f"{path}/port_forwardings", {"port_forwarding": asked})
        site.call("DELETE", f"{path}/port_forwardings/{one.body['port_forwarding']['id']}")
    else:
        site.host("node2")
        (agent,) = site.admin("GET", f"/routers/{router['id']}/l3-agents").body["agents"]
        site.admin("DELETE", f"/agents/{agent['id']}/l3-routers/{router['id']}")
    assert site.call("DELETE", path).status == 204
    site.report(site.host("node2"))
    assert not is_free(site, outside, made["floating_ip_address"])
    site.report("node1")
    assert is_free(site, outside, made["floating_ip_address"])


def test_the_address_of_a_routers_leg_rests_unless_it_is_the_gateway(site: NetworkHarness) -> None:
    """That one is given to nobody who has not asked for it, and the next router needs it at once."""
    site.host("node1")
    network, subnet = site.network()
    router, port = site.router(), site.make("port", network_id=network["id"])
    for leg in ({"port_id": port["id"]}, *[{"subnet_id": subnet["id"]}] * 2):
        for verb in ("add", "remove"):
            path = f"/routers/{router['id']}/{verb}_router_interface"
            assert site.call("PUT", path, leg).status == 200
    assert not is_free(site, network, address_of(port))
    site.report("node1")
    assert is_free(site, network, address_of(port))
