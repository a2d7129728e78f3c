"""Tests for routers: interfaces, gateways, routes, floating IPs and forwarding."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.network_harness import Item, NetworkHarness


def error_of(reply: Any) -> str:
    """Return the status and type of an error response."""
    return f"{reply.status} {reply.body['NeutronError']['type']}"


def remove_interface(harness: NetworkHarness, router: Item, subnet: Item) -> Any:
    """Remove a router's interface on a subnet."""
    path = f"/routers/{router['id']}/remove_router_interface"
    return harness.call("PUT", path, {"subnet_id": subnet["id"]})


def create_topology(harness: NetworkHarness) -> tuple[Item, Item, Item, Item]:
    """Create an external network, a router on it, an internal subnet and a port."""
    external = harness.external_network()
    net, subnet = harness.network()
    router = harness.router(subnet, outside=external)
    return external, router, subnet, harness.create("port", network_id=net["id"])


def test_router_interface_uses_the_gateway_ip(harness: NetworkHarness) -> None:
    """The interface also prevents deleting the router, the subnet and the network."""
    net, subnet = harness.network()
    router = harness.router(subnet)
    interface = harness.list("port", f"device_id={router['id']}")[0]
    assert interface["fixed_ips"][0]["ip_address"] == "10.0.0.1"
    assert interface["device_owner"] == "network:router_interface"
    assert interface["security_groups"] == []
    assert error_of(harness.call("DELETE", f"/routers/{router['id']}")) == "409 RouterInUse"
    assert error_of(harness.call("DELETE", f"/subnets/{subnet['id']}")) == "409 SubnetInUse"
    assert error_of(harness.call("DELETE", f"/networks/{net['id']}")) == "409 NetworkInUse"
    removed = remove_interface(harness, router, subnet).body
    assert removed["port_id"] == interface["id"]
    assert removed["subnet_ids"] == [subnet["id"]]
    assert (
        error_of(remove_interface(harness, router, subnet))
        == "404 RouterInterfaceNotFoundForSubnet"
    )
    assert harness.call("DELETE", f"/routers/{router['id']}").status == 204


def test_router_rejects_overlapping_subnets(harness: NetworkHarness) -> None:
    """Adding the same subnet twice is also rejected."""
    _, first = harness.network("10.0.0.0/24")
    _, second = harness.network("10.0.0.128/25")
    router = harness.router(first)
    assert error_of(harness.add_interface(router, second)) == "400 BadRequest"
    assert error_of(harness.add_interface(router, first)) == "400 BadRequest"
    assert len(harness.list("port", f"device_id={router['id']}")) == 1


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"subnet_id": "x"},
        {"subnet_id": None},
        {"nothing": 1},
        {"port_id": 7},
        {
            "subnet_id": "00000000-0000-4000-8000-000000000000",
            "port_id": "00000000-0000-4000-8000-000000000000",
        },
    ],
)
def test_add_interface_requires_exactly_one_valid_id(
    shared_harness: NetworkHarness, body: dict[str, Any]
) -> None:
    router = shared_harness.create("router")
    path = f"/routers/{router['id']}/add_router_interface"
    assert shared_harness.call("PUT", path, body).status == 400


def test_existing_port_can_become_router_interface(harness: NetworkHarness) -> None:
    """A port that is in use or has no address is rejected."""
    net, _ = harness.network()
    router = harness.create("router")
    path = f"/routers/{router['id']}/add_router_interface"
    used = harness.create("port", network_id=net["id"], device_id="server")
    assert error_of(harness.call("PUT", path, {"port_id": used["id"]})) == "409 PortInUse"
    bare = harness.create("port", network_id=net["id"], fixed_ips=[])
    assert error_of(harness.call("PUT", path, {"port_id": bare["id"]})) == "400 BadRequest"
    port = harness.create("port", network_id=net["id"])
    assert harness.call("PUT", path, {"port_id": port["id"]}).status == 200
    interface_port = harness.show("port", port["id"])
    assert interface_port["device_id"] == router["id"]
    assert not interface_port["port_security_enabled"]


def test_ipv6_subnets_of_a_network_share_one_interface(harness: NetworkHarness) -> None:
    """This matches Neutron's behaviour."""
    net, first = harness.network("fd00:0:0:1::/64")
    second = harness.create("subnet", network_id=net["id"], cidr="fd00:0:0:2::/64", ip_version=6)
    router = harness.router(first, second)
    interfaces = harness.list("port", f"device_id={router['id']}")
    assert len(interfaces) == 1
    assert len(interfaces[0]["fixed_ips"]) == 2
    assert remove_interface(harness, router, first).status == 200
    assert len(harness.show("port", interfaces[0]["id"])["fixed_ips"]) == 1


def test_external_gateway_can_be_set_changed_and_cleared(harness: NetworkHarness) -> None:
    """The gateway's address is allocated from the external network and released."""
    external, net = harness.external_network(), harness.create("network")
    router = harness.router(outside=external)
    info = harness.show("router", router["id"])["external_gateway_info"]
    assert info["enable_snat"]
    assert info["external_fixed_ips"][0]["ip_address"] == "172.24.4.2"
    wrong = {"external_gateway_info": {"network_id": net["id"]}}
    assert harness.update("router", router["id"], **wrong).status == 400
    other = harness.external_network("172.24.5.0/24", "other")
    new_gateway = {"external_gateway_info": {"network_id": other["id"]}}
    moved = harness.update("router", router["id"], **new_gateway).body["router"]
    assert moved["external_gateway_info"]["network_id"] == other["id"]
    bare = harness.update("router", router["id"], external_gateway_info={}).body["router"]
    assert bare["external_gateway_info"] is None
    assert harness.list("port", "device_owner=network:router_gateway", who="admin") == []


def test_gateway_gets_address_when_external_subnet_is_added(harness: NetworkHarness) -> None:
    """An external network may have no subnet yet. The first subnet of each IP version is used."""
    attributes = {"router:external": True, "provider:network_type": "flat"}
    public = harness.create(
        "network", who="admin", **attributes, **{"provider:physical_network": "p"}
    )
    router = harness.router(outside=public)
    assert router["external_gateway_info"]["external_fixed_ips"] == []
    cidrs = {"172.24.4.0/24": 4, "2001:db8::/64": 6, "172.24.5.0/24": 4}
    created_subnets = [
        harness.create(
            "subnet", who="admin", network_id=public["id"], cidr=cidr, ip_version=version
        )
        for cidr, version in cidrs.items()
    ]
    fixed_ips = harness.show("router", router["id"])["external_gateway_info"]["external_fixed_ips"]
    assert [fixed_ip["subnet_id"] for fixed_ip in fixed_ips] == [
        subnet["id"] for subnet in created_subnets[:2]
    ]
    assert fixed_ips[0]["ip_address"] == "172.24.4.2"


def test_snat_and_external_fixed_ips_require_admin(harness: NetworkHarness) -> None:
    external = harness.external_network()
    for more in ({"enable_snat": False}, {"external_fixed_ips": [{"ip_address": "172.24.4.77"}]}):
        info = {"network_id": external["id"], **more}
        body = {"router": {"external_gateway_info": info}}
        assert error_of(harness.call("POST", "/routers", body)) == "403 PolicyNotAuthorized"
        assert harness.admin("POST", "/routers", body).status == 201


def test_extra_route_next_hop_must_be_on_attached_subnet(harness: NetworkHarness) -> None:
    """The router is not a valid next hop, and an interface used by a route must stay."""
    _, subnet = harness.network()
    router = harness.router(subnet)

    def put(hop: str, destination: str = "10.7.0.0/16") -> Any:
        routes = [{"destination": destination, "nexthop": hop}]
        return harness.update("router", router["id"], routes=routes)

    assert error_of(put("10.9.0.1")) == "400 InvalidRoutes"
    assert error_of(put("10.0.0.1")) == "400 InvalidRoutes"
    assert error_of(put("10.0.0.7", "fd00::/64")) == "400 InvalidRoutes"
    assert put("10.0.0.7").status == 200
    assert error_of(remove_interface(harness, router, subnet)) == "409 RouterInterfaceInUseByRoute"
    path, more = f"/routers/{router['id']}", {"destination": "10.8.0.0/16", "nexthop": "10.0.0.8"}
    body = {"router": {"routes": [more]}}
    added = harness.call("PUT", f"{path}/add_extraroutes", body).body["router"]
    assert len(added["routes"]) == 2
    rest = harness.call("PUT", f"{path}/remove_extraroutes", body).body["router"]
    assert rest["routes"] == [{"destination": "10.7.0.0/16", "nexthop": "10.0.0.7"}]
    assert harness.update("router", router["id"], routes=None).body["router"]["routes"] == []


def test_floating_ip_associates_with_port(backend_harness: NetworkHarness) -> None:
    """The router cannot lose its gateway or interface while the association exists."""
    external, router, subnet, port = create_topology(backend_harness)
    floating_ip = backend_harness.create(
        "floatingip", floating_network_id=external["id"], port_id=port["id"]
    )
    assert floating_ip["floating_ip_address"] == "172.24.4.3"
    assert floating_ip["fixed_ip_address"] == "10.0.0.2"
    assert floating_ip["router_id"] == router["id"]
    assert floating_ip["port_details"]["network_id"] == port["network_id"]
    again = {"floatingip": {"floating_network_id": external["id"], "port_id": port["id"]}}
    reply = backend_harness.call("POST", "/floatingips", again)
    assert error_of(reply) == "409 FloatingIPPortAlreadyAssociated"
    clear_reply = backend_harness.update("router", router["id"], external_gateway_info={})
    assert error_of(clear_reply) == "409 RouterExternalGatewayInUseByFloatingIp"
    assert (
        error_of(remove_interface(backend_harness, router, subnet))
        == "409 RouterInterfaceInUseByFloatingIP"
    )
    disassociated = backend_harness.update("floatingip", floating_ip["id"], port_id=None).body[
        "floatingip"
    ]
    assert (disassociated["port_id"], disassociated["router_id"], disassociated["status"]) == (
        None,
        None,
        "DOWN",
    )
    assert remove_interface(backend_harness, router, subnet).status == 200


def test_deleting_port_disassociates_its_floating_ip(harness: NetworkHarness) -> None:
    """The project keeps the floating IP."""
    external, _, _, port = create_topology(harness)
    floating_ip = harness.create(
        "floatingip", floating_network_id=external["id"], port_id=port["id"]
    )
    harness.call("DELETE", f"/ports/{port['id']}")
    refreshed = harness.show("floatingip", floating_ip["id"])
    assert (refreshed["port_id"], refreshed["fixed_ip_address"]) == (None, None)
    assert harness.call("DELETE", f"/floatingips/{floating_ip['id']}").status == 204
    assert harness.list("port", "device_owner=network:floatingip", who="admin") == []


def test_invalid_floating_ip_requests_are_rejected(harness: NetworkHarness) -> None:
    """The cases include no route, a wrong address, an internal network and a foreign port."""
    external, _, _, port = create_topology(harness)
    name = external["id"]
    unrouted_net, _ = harness.network("10.5.0.0/24")
    unrouted_port = harness.create("port", network_id=unrouted_net["id"])
    foreign_net, _ = harness.network("10.6.0.0/24", who="other")
    foreign = harness.create("port", who="other", network_id=foreign_net["id"])
    bare = harness.create("port", network_id=port["network_id"], fixed_ips=[])

    def refused(**attributes: Any) -> str:
        body = {"floatingip": {"floating_network_id": name, **attributes}}
        return error_of(harness.call("POST", "/floatingips", body))

    assert refused(port_id=unrouted_port["id"]) == "404 ExternalGatewayForFloatingIPNotFound"
    assert refused(port_id=foreign["id"]) == "404 PortNotFound"
    assert refused(port_id=bare["id"]) == "400 BadRequest"
    assert refused(fixed_ip_address="10.0.0.2") == "400 BadRequest"
    assert refused(port_id=port["id"], fixed_ip_address="10.0.0.99") == "400 BadRequest"
    assert refused(floating_network_id=unrouted_net["id"]) == "400 BadRequest"
    assert refused(floating_ip_address="172.24.4.9") == "403 PolicyNotAuthorized"
    chosen = harness.create(
        "floatingip", who="admin", floating_network_id=name, floating_ip_address="172.24.4.9"
    )
    assert chosen["floating_ip_address"] == "172.24.4.9"
    assert harness.list("floatingip") == []


def test_port_forwarding_lifecycle(harness: NetworkHarness) -> None:
    """A floating IP with port forwardings cannot also be associated with a port."""
    external, router, _, port = create_topology(harness)
    floating_ip = harness.create("floatingip", floating_network_id=external["id"])
    path = f"/floatingips/{floating_ip['id']}/port_forwardings"
    web = {
        "protocol": "tcp",
        "external_port": 8080,
        "internal_port": 80,
        "internal_port_id": port["id"],
        "internal_ip_address": "10.0.0.2",
    }
    forwarding = harness.call("POST", path, {"port_forwarding": web}).body["port_forwarding"]
    assert forwarding["external_port"] == 8080
    assert harness.show("floatingip", floating_ip["id"])["router_id"] == router["id"]
    assert harness.call("POST", path, {"port_forwarding": web}).status == 400
    same = {**web, "external_port": 8081}
    assert harness.call("POST", path, {"port_forwarding": same}).status == 400
    delete_reply = harness.call("DELETE", f"/floatingips/{floating_ip['id']}")
    assert error_of(delete_reply) == "409 FipInUseByPortForwarding"
    second = {"floatingip": {"floating_network_id": external["id"], "port_id": port["id"]}}
    assert error_of(harness.call("POST", "/floatingips", second)) == "400 PortHasPortForwarding"
    udp = {**web, "protocol": "udp", "internal_port": 53}
    assert harness.call("POST", path, {"port_forwarding": udp}).status == 201
    assert len(harness.call("GET", path).body["port_forwardings"]) == 2
    assert harness.call("GET", path, who="other").body["port_forwardings"] == []
    assert harness.call("POST", path, {"port_forwarding": udp}, who="other").status == 404
    associated = harness.update("floatingip", floating_ip["id"], port_id=port["id"])
    assert error_of(associated) == "409 FipAssociated"
    change = {"port_forwarding": {"external_port": 9090}}
    changed = harness.call("PUT", f"{path}/{forwarding['id']}", change).body["port_forwarding"]
    assert (changed["external_port"], changed["internal_port"]) == (9090, 80)
    assert harness.call("DELETE", f"{path}/{forwarding['id']}").status == 204
    assert harness.call("GET", f"{path}/{forwarding['id']}").status == 404
    harness.call("DELETE", f"/ports/{port['id']}")
    refreshed = harness.show("floatingip", floating_ip["id"])
    assert (refreshed["port_forwardings"], refreshed["router_id"]) == ([], None)
    assert harness.update("router", router["id"], external_gateway_info={}).status == 200


def test_port_forwardings_pin_the_floating_ip_to_its_router(harness: NetworkHarness) -> None:
    """Neither a forwarding behind another router nor a no-op disassociation changes it."""
    external, router, _, port = create_topology(harness)
    far_net, far_subnet = harness.network("10.5.0.0/24")
    harness.router(far_subnet, outside=external)
    far = harness.create("port", network_id=far_net["id"])
    floating_ip = harness.create("floatingip", floating_network_id=external["id"])
    path = f"/floatingips/{floating_ip['id']}/port_forwardings"
    for protocol, inner, status in (("tcp", port, 201), ("udp", far, 400)):
        forwarding_body = {"protocol": protocol, "external_port": 53, "internal_port": 53}
        forwarding_body["internal_port_id"] = inner["id"]
        assert harness.call("POST", path, {"port_forwarding": forwarding_body}).status == status
    assert harness.update("floatingip", floating_ip["id"], port_id=None).status == 200
    assert harness.show("floatingip", floating_ip["id"])["router_id"] == router["id"]


def test_invalid_port_forwardings_return_400(harness: NetworkHarness) -> None:
    external, _, _, port = create_topology(harness)
    floating_ip = harness.create("floatingip", floating_network_id=external["id"])
    path = f"/floatingips/{floating_ip['id']}/port_forwardings"
    for change in (
        {"protocol": "icmp"},
        {"external_port": 0},
        {"external_port": None},
        {"external_port_range": "80:90", "external_port": 80},
        {"internal_port": None, "internal_port_range": "90:80"},
        {"internal_port": None, "internal_port_range": "x"},
        {"internal_port": None, "internal_port_range": "000000001" + "0" * 5000},
        {"internal_ip_address": "10.0.0.77"},
    ):
        forwarding_body = {
            "protocol": "tcp",
            "external_port": 8080,
            "internal_port": 80,
            "internal_port_id": port["id"],
            **change,
        }
        reply = harness.call("POST", path, {"port_forwarding": forwarding_body})
        assert reply.status == 400, (change, reply)


def test_shifted_port_ranges_are_limited_in_size(harness: NetworkHarness) -> None:
    """A router needs one map entry per shifted port, and reloads them on every change.

    Many-to-one and identity ranges have no such cost.
    """
    external, _, _, port = create_topology(harness)
    floating_ip = harness.create("floatingip", floating_network_id=external["id"])
    path = f"/floatingips/{floating_ip['id']}/port_forwardings"
    for outer, inner, status in (
        ("1:999", "2:1000", 201),
        ("2001:2002", "3001:3002", 400),
        ("10000:30000", "10000:30000", 201),
        ("40000:50000", "40001:40001", 201),
    ):
        forwarding_body = {"protocol": "tcp", "internal_port_id": port["id"]}
        forwarding_body |= {"external_port_range": outer, "internal_port_range": inner}
        assert harness.call("POST", path, {"port_forwarding": forwarding_body}).status == status, (
            outer
        )


def test_auto_allocated_topology_is_created_and_deleted(harness: NetworkHarness) -> None:
    """It requires an operator to set a default external network and subnet pool."""
    path = f"/auto-allocated-topology/{'d' * 32}"
    assert error_of(harness.call("GET", path)) == "409 AutoAllocationFailure"
    external = harness.external_network()
    harness.update("network", external["id"], who="admin", is_default=True)
    harness.create(
        "subnetpool",
        who="admin",
        name="p",
        prefixes=["10.8.0.0/16"],
        shared=True,
        is_default=True,
        default_prefixlen=26,
    )
    dry = harness.call("GET", f"{path}?fields=dry-run").body["auto_allocated_topology"]
    assert dry["id"] == "dry-run=pass"
    network_id = harness.call("GET", path).body["auto_allocated_topology"]["id"]
    assert harness.call("GET", path).body["auto_allocated_topology"]["id"] == network_id
    assert harness.show("network", network_id)["project_id"] == "d" * 32
    assert len(harness.list("router")) == 1
    remove_interface(
        harness, harness.list("router")[0], harness.list("subnet", f"network_id={network_id}")[0]
    )
    assert harness.call("DELETE", f"/networks/{network_id}").status == 204
    again = harness.call("GET", path).body["auto_allocated_topology"]["id"]
    assert harness.show("network", again)["project_id"] == "d" * 32
    assert harness.call("DELETE", path).status == 204
    assert harness.list("router") == []
    assert harness.call("DELETE", path).status == 404
    assert harness.call("GET", path, who="other").status == 403
