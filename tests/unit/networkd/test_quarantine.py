"""Tests for address quarantine: an address still in use is not reassigned."""

from __future__ import annotations

from typing import Any

import pytest

from networkd.port_api import Binding
from tests.support.network_ports import create_port, in_transaction
from tests.support.services.network_harness import Item, NetworkHarness


def address_of(port: Item) -> str:
    """Return a port's only IP address."""
    (fixed_ip,) = port["fixed_ips"]
    return str(fixed_ip["ip_address"])


def test_address_is_quarantined_until_host_confirms_release(
    backend_harness: NetworkHarness,
) -> None:
    """A server's port is deleted.

    Its address is unavailable until the host reports that it has applied the newer desired state.
    """
    backend_harness.host("node1")
    network, subnet = backend_harness.network()
    port = create_port(backend_harness, network)
    assert port.addresses == ((subnet["id"], "10.0.0.2"),)
    backend_harness.report("node1")
    old = backend_harness.state("node1")
    assert backend_harness.call("DELETE", f"/ports/{port.id}").status == 204
    same_address = {"network_id": network["id"], "fixed_ips": [{"ip_address": "10.0.0.2"}]}

    def refused() -> bool:
        return backend_harness.call("POST", "/ports", {"port": same_address}).status == 409

    assert refused()
    assert address_of(backend_harness.create("port", network_id=network["id"])) != "10.0.0.2"
    backend_harness.report("node1", version=old.version, ports=[port.id])
    assert refused()
    backend_harness.report("node1", version="begun", ports=[port.id])
    assert refused()
    backend_harness.report("node1")
    assert address_of(backend_harness.create("port", network_id=network["id"])) == "10.0.0.2"


def test_port_deleted_between_reports_is_released_by_next_report(
    harness: NetworkHarness,
) -> None:
    """The host never received the port, so it reports the same state as before."""
    harness.host("node1")
    network, _ = harness.network()
    create_port(harness, network, binding=Binding("other", "compute:nova", "node1"))
    harness.report("node1")
    port = create_port(harness, network)
    address = port.addresses[0][1]
    harness.call("DELETE", f"/ports/{port.id}")
    assert address_of(harness.create("port", network_id=network["id"])) != address
    harness.report("node1")
    assert address_of(harness.create("port", network_id=network["id"])) == address


def test_replaced_address_is_quarantined(harness: NetworkHarness) -> None:
    """The quarantine applies only to other ports, so the same port may reuse it."""
    harness.host("node1")
    network, _ = harness.network()
    port = create_port(harness, network).id
    harness.report("node1")
    for address in ("10.0.0.50", "10.0.0.2", "10.0.0.50"):
        changed = harness.update("port", port, fixed_ips=[{"ip_address": address}])
        assert changed.status == 200, changed
    assert address_of(harness.create("port", network_id=network["id"])) not in {
        "10.0.0.2",
        "10.0.0.50",
    }
    harness.report("node1")
    assert address_of(harness.create("port", network_id=network["id"])) == "10.0.0.2"


def test_address_is_free_immediately_if_no_host_can_use_it(harness: NetworkHarness) -> None:
    """The quarantine is skipped in three cases.

    The calling service confirms the release, the host has no agent, or an operator has deleted the
    agent.
    """
    network, _ = harness.network()
    first = create_port(harness, network)
    harness.call("DELETE", f"/ports/{first.id}")
    harness.host("node1")
    second = create_port(harness, network)
    in_transaction(harness, lambda api, db, _: api.delete_port(db, second.id, second.device_id))
    third = create_port(harness, network)
    harness.call("DELETE", f"/ports/{third.id}")
    assert create_port(harness, network).addresses != first.addresses
    for agent in harness.admin("GET", "/agents").body["agents"]:
        harness.admin("DELETE", f"/agents/{agent['id']}")
    fourth = create_port(harness, network)
    assert first.addresses == second.addresses == third.addresses == fourth.addresses


def test_floating_ip_is_quarantined_until_router_releases_it(harness: NetworkHarness) -> None:
    """Otherwise, two routers on two hosts would respond for the address."""
    harness.host("node1")
    external = harness.external_network()
    network, subnet = harness.network()
    harness.router(subnet, outside=external)
    port = harness.create("port", network_id=network["id"])["id"]
    floating_ip_body = {"floating_network_id": external["id"]}
    first = harness.create("floatingip", port_id=port, **floating_ip_body)
    harness.report("node1")
    harness.call("DELETE", f"/floatingips/{first['id']}")
    second = harness.create("floatingip", **floating_ip_body)
    assert second["floating_ip_address"] != first["floating_ip_address"]
    harness.call("DELETE", f"/floatingips/{second['id']}")
    assert (
        harness.create("floatingip", **floating_ip_body)["floating_ip_address"]
        == second["floating_ip_address"]
    )
    harness.report("node1")
    assert (
        harness.create("floatingip", **floating_ip_body)["floating_ip_address"]
        == first["floating_ip_address"]
    )


def test_gateway_address_is_quarantined_until_router_releases_it(harness: NetworkHarness) -> None:
    """The next router may be on another host."""
    harness.host("node1")
    external = harness.external_network()
    _, subnet = harness.network()
    first = harness.router(subnet, outside=external)

    def address(router: Item) -> str:
        info = harness.show("router", router["id"])["external_gateway_info"]
        return str(info["external_fixed_ips"][0]["ip_address"])

    old_address = address(first)
    harness.report("node1")
    assert harness.update("router", first["id"], external_gateway_info=None).status == 200
    info = {"network_id": external["id"]}
    assert address(harness.create("router", external_gateway_info=info)) != old_address
    harness.report("node1")
    assert address(harness.create("router", external_gateway_info=info)) == old_address


def is_free(harness: NetworkHarness, network: Item, address: str) -> bool:
    """Return True if a new port can be created with the address."""
    port_body = {"network_id": network["id"], "fixed_ips": [{"ip_address": address}]}
    status = harness.admin("POST", "/ports", {"port": port_body}).status
    assert status in {201, 409}
    return status == 201


@pytest.mark.parametrize("last", ["node1", "node2"])
def test_address_is_quarantined_for_every_previous_host(
    backend_harness: NetworkHarness, last: str
) -> None:
    """The port moves to another host, is unbound, and is then deleted."""
    hosts = {backend_harness.host("node1"), backend_harness.host("node2")}
    network, _ = backend_harness.network()
    port = create_port(backend_harness, network)
    for host in ("node2", ""):
        bound: dict[str, Any] = {"binding:host_id": host}
        assert backend_harness.update("port", port.id, who="admin", **bound).status == 200
    assert backend_harness.call("DELETE", f"/ports/{port.id}").status == 204
    backend_harness.report(*(hosts - {last}))
    assert not is_free(backend_harness, network, port.addresses[0][1])
    backend_harness.report(last)
    assert is_free(backend_harness, network, port.addresses[0][1])


@pytest.mark.parametrize(
    "how", ["pointed nowhere", "port deleted", "port changed", "unforwarded", "router moved"]
)
def test_floating_ip_is_quarantined_however_it_left_its_host(
    harness: NetworkHarness, how: str
) -> None:
    """By the time of deletion, its row no longer names the host that serves it."""
    harness.host("node1")
    external = harness.external_network()
    network, subnet = harness.network()
    router = harness.router(subnet, outside=external)
    port = harness.create("port", network_id=network["id"])["id"]
    inner = None if how == "unforwarded" else port
    floating_ip = harness.create("floatingip", port_id=inner, floating_network_id=external["id"])
    path = f"/floatingips/{floating_ip['id']}"
    if how == "pointed nowhere":
        harness.update("floatingip", floating_ip["id"], port_id=None)
    elif how == "port deleted":
        harness.call("DELETE", f"/ports/{port}")
    elif how == "port changed":
        harness.update("port", port, fixed_ips=[{"ip_address": "10.0.0.50"}])
    elif how == "unforwarded":
        forwarding_body = {"protocol": "tcp", "internal_port_id": port}
        forwarding_body |= {"internal_port": 22, "external_port": 22}
        reply = harness.call(
            "POST", f"{path}/port_forwardings", {"port_forwarding": forwarding_body}
        )
        harness.call("DELETE", f"{path}/port_forwardings/{reply.body['port_forwarding']['id']}")
    else:
        harness.host("node2")
        (agent,) = harness.admin("GET", f"/routers/{router['id']}/l3-agents").body["agents"]
        harness.admin("DELETE", f"/agents/{agent['id']}/l3-routers/{router['id']}")
    assert harness.call("DELETE", path).status == 204
    harness.report(harness.host("node2"))
    assert not is_free(harness, external, floating_ip["floating_ip_address"])
    harness.report("node1")
    assert is_free(harness, external, floating_ip["floating_ip_address"])


def test_router_interface_address_is_quarantined_except_gateway_ip(harness: NetworkHarness) -> None:
    """The gateway IP is never auto-allocated, and the next router needs it immediately."""
    harness.host("node1")
    network, subnet = harness.network()
    router, port = harness.router(), harness.create("port", network_id=network["id"])
    for interface in ({"port_id": port["id"]}, *[{"subnet_id": subnet["id"]}] * 2):
        for verb in ("add", "remove"):
            path = f"/routers/{router['id']}/{verb}_router_interface"
            assert harness.call("PUT", path, interface).status == 200
    assert not is_free(harness, network, address_of(port))
    harness.report("node1")
    assert is_free(harness, network, address_of(port))
