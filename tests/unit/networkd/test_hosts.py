"""Tests for the desired state sent to hosts and the handling of their reports."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from networkd import purge
from networkd.contract import HostState
from networkd.plan.dhcp import LEASE_S
from networkd.port_migration import PortMigration
from tests.support.services.network_harness import Item, NetworkHarness


def bind(harness: NetworkHarness, port: Item, host: str) -> Item:
    """Bind a guest port to a host."""
    binding = {"binding:host_id": host, "device_owner": "compute:nova", "device_id": "server"}
    reply = harness.update("port", port["id"], who="admin", **binding)
    assert reply.status == 200, reply
    bound_port: Item = reply.body["port"]
    return bound_port


def test_bound_port_is_sent_to_host_and_becomes_active(backend_harness: NetworkHarness) -> None:
    """The host also gets a DHCP port, which is deleted with the last guest port."""
    backend_harness.host("node1")
    net, _ = backend_harness.network()
    port = bind(backend_harness, backend_harness.create("port", network_id=net["id"]), "node1")
    assert (port["binding:vif_type"], port["status"]) == ("tap", "DOWN")
    state = backend_harness.state("node1")
    assert [network.id for network in state.networks] == [net["id"]]
    ports_by_id = {sent_port.id: sent_port for sent_port in state.networks[0].ports}
    assert ports_by_id[port["id"]].host == "node1"
    dhcp_port = ports_by_id[state.networks[0].dhcp_port]
    assert dhcp_port.owner == "network:dhcp"
    assert [group.id for group in state.groups] == port["security_groups"]
    assert state.members[port["security_groups"][0]] == ("10.0.0.2",)
    backend_harness.report("node1")
    assert backend_harness.show("port", port["id"])["status"] == "ACTIVE"
    assert backend_harness.show("port", dhcp_port.id)["status"] == "ACTIVE"
    backend_harness.report("node1", version="x")
    assert backend_harness.show("port", port["id"])["status"] == "DOWN"
    assert backend_harness.call("DELETE", f"/ports/{port['id']}").status == 204
    assert backend_harness.state("node1").networks == ()
    assert backend_harness.list("port", who="admin") == []


def test_resource_with_host_fault_has_error_status(harness: NetworkHarness) -> None:
    """This covers wired ports, networks, subnets, routers, floating IPs and forwardings."""
    harness.host("node1")
    public = harness.external_network()
    net, subnet = harness.network()
    router = harness.router(subnet, outside=public)
    port = bind(harness, harness.create("port", network_id=net["id"]), "node1")
    inner = harness.create("port", network_id=net["id"])
    associated = harness.create("floatingip", floating_network_id=public["id"], port_id=port["id"])
    forwarding = harness.create("floatingip", floating_network_id=public["id"])
    path = f"/floatingips/{forwarding['id']}/port_forwardings"
    forwarding_fields = {"protocol": "tcp", "internal_port_id": inner["id"]}
    forwarding_fields |= {"internal_port": 80, "external_port": 8080}
    web = harness.call("POST", path, {"port_forwarding": forwarding_fields}).body["port_forwarding"]
    harness.report("node1")
    for kind, item, faulty in (
        ("port", port, port),
        ("network", net, net),
        ("network", net, subnet),
        ("router", router, router),
        ("floatingip", associated, associated),
        ("floatingip", forwarding, web),
    ):
        harness.report("node1")
        assert harness.show(kind, item["id"], who="demo")["status"] == "ACTIVE", kind
        harness.report("node1", faults={faulty["id"]: "odd"})
        assert harness.show(kind, item["id"], who="demo")["status"] == "ERROR", kind


def test_network_mtu_is_limited_by_smallest_tunnel_mtu(harness: NetworkHarness) -> None:
    """The smallest host MTU applies immediately, even to existing networks.

    A larger MTU can be requested if all hosts support it.
    """
    harness.host("node1")
    wide = harness.create("network")
    port = bind(harness, harness.create("port", network_id=wide["id"]), "node1")
    before = harness.state("node1")
    assert before.networks[0].mtu == 1450
    harness.report("node2", version="x", mtus={"": 1370})
    harness.report("node1", version="x", ports=[port["id"]], mtus={"": 8950})
    assert harness.show("network", wide["id"])["mtu"] == 1370
    assert harness.state("node1").networks[0].mtu == 1370
    assert harness.create("network")["mtu"] == 1370
    assert harness.call("POST", "/networks", {"network": {"mtu": 1450}}).status == 400
    harness.report("node2", version="x", mtus={"": 9000})
    assert harness.show("network", wide["id"])["mtu"] == 1450
    assert harness.create("network", mtu=8950)["mtu"] == 8950


def test_failed_port_reports_binding_failed_with_reason(backend_harness: NetworkHarness) -> None:
    """A port or network fault gives Neutron's `binding_failed` until the host recovers."""
    backend_harness.host("node1")
    net, _ = backend_harness.network()
    port = bind(backend_harness, backend_harness.create("port", network_id=net["id"]), "node1")
    for faulty_id in (port["id"], net["id"]):
        backend_harness.report("node1", ports=(), faults={faulty_id: "no room"})
        port_view = backend_harness.show("port", port["id"])
        assert (port_view["status"], port_view["binding:vif_type"]) == ("DOWN", "binding_failed")
        assert port_view["binding:vif_details"] == {"fault": "no room"}
        agents = backend_harness.admin("GET", "/agents").body["agents"]
        agent_faults = [agent["configurations"].get("faults") for agent in agents]
        assert {faulty_id: "no room"} in agent_faults
    backend_harness.report("node1")
    assert backend_harness.show("port", port["id"])["binding:vif_type"] == "tap"


def test_initial_agent_report_leaves_ports_active(harness: NetworkHarness) -> None:
    """The agent has just restarted, and its taps still exist."""
    harness.host("node1")
    net, _ = harness.network()
    port = bind(harness, harness.create("port", network_id=net["id"]), "node1")
    harness.report("node1")
    harness.host("node1")
    assert harness.show("port", port["id"])["status"] == "ACTIVE"


def test_state_version_changes_only_with_host_state(harness: NetworkHarness) -> None:
    """Names and descriptions are not part of a host's state."""
    harness.host("node1")
    net, subnet = harness.network()
    port = bind(harness, harness.create("port", network_id=net["id"]), "node1")
    before = harness.state("node1").version
    harness.update("port", port["id"], description="x")
    harness.create("network")
    assert harness.state("node1").version == before
    harness.update("subnet", subnet["id"], dns_nameservers=["192.0.2.53"])
    assert harness.state("node1").version != before


def test_long_poll_returns_when_state_changes(harness: NetworkHarness) -> None:
    """The poll returns earlier only if it times out."""
    harness.host("node1")
    net, _ = harness.network()
    port = harness.create("port", network_id=net["id"])
    old_version = harness.state("node1").version

    async def together() -> tuple[Any, Any]:
        path = f"//host/node1?seen={old_version}&wait_s=30"
        waiting = asyncio.create_task(harness.acall("GET", path, who="cloud:service"))
        await asyncio.sleep(0.05)
        assert not waiting.done()
        body = {"port": {"binding:host_id": "node1", "device_owner": "compute:nova"}}
        await harness.acall("PUT", f"/ports/{port['id']}", body, who="admin")
        quick = f"//host/node1?seen={old_version}&wait_s=0"
        return await asyncio.wait_for(waiting, 25), await harness.acall(
            "GET", quick, who="cloud:service"
        )

    changed, quick = harness.run(together())
    state = msgspec.json.decode(changed.raw, type=HostState)
    assert state.version != old_version
    assert len(state.networks) == 1
    assert quick.status == 200


def test_host_endpoints_require_service_token(harness: NetworkHarness) -> None:
    """An administrator's token does not count as a service token."""
    for user in ("demo", "admin"):
        assert harness.call("GET", "//host/node1", who=user).status == 403
        assert harness.call("POST", "//host/node1", {"version": ""}, who=user).status == 403
    assert harness.call("GET", "//host/node1", who="cloud:service").status == 404
    for body in ({}, {"version": 1}, {"version": "", "ports": "x"}):
        assert harness.call("POST", "//host/node1", body, who="cloud:service").status == 400
    assert harness.call("POST", "//host/a b", {"version": ""}, who="cloud:service").status == 400
    assert harness.call("GET", "//host/n?wait_s=x", who="cloud:service").status == 400


def test_router_is_scheduled_on_a_live_host(harness: NetworkHarness) -> None:
    """The router waits for a host, is up once reported, and moves if the host is silent."""
    external = harness.external_network()
    _, subnet = harness.network()
    router = harness.router(subnet, outside=external)
    assert harness.show("router", router["id"])["availability_zones"] == []
    harness.host("node1")
    state = harness.state("node1")
    assert [sent_router.id for sent_router in state.routers] == [router["id"]]
    assert state.routers[0].gateway_addresses == ("172.24.4.1",)
    assert state.routers[0].ports[0].addresses == (("10.0.0.1", 24),)
    assert {network.kind for network in state.networks} == {"vxlan", "flat"}
    harness.report("node1")
    interfaces = harness.list("port", f"device_id={router['id']}", who="admin")
    assert {interface["status"] for interface in interfaces} == {"ACTIVE"}
    for _ in range(3):
        harness.host("node-two")
        harness.env.advance(8)
    agents = harness.call("GET", "/agents?host=node1", who="admin").body["agents"]
    assert {agent["alive"] for agent in agents} == {False}
    harness.host("node-two")
    assert harness.state("node1").routers == ()
    assert [sent_router.id for sent_router in harness.state("node-two").routers] == [router["id"]]
    interfaces = harness.list("port", f"device_id={router['id']}", who="admin")
    assert {interface["binding:host_id"] for interface in interfaces} == {"node-two"}
    assert {interface["status"] for interface in interfaces} == {"DOWN"}
    path = f"/routers/{router['id']}/remove_router_interface"
    assert harness.call("PUT", path, {"subnet_id": subnet["id"]}).status == 200
    harness.update("router", router["id"], external_gateway_info=None)
    assert harness.state("node-two").routers == ()


def test_router_prefers_a_host_that_bridges_its_gateway_network(harness: NetworkHarness) -> None:
    """A bridge to another physical network would not make the floating IPs reachable."""
    harness.report("node1", version="", physical={"public": "br-ex"})
    external, (_, subnet) = harness.external_network(), harness.network()
    router = harness.router(subnet, outside=external)
    for _ in range(4):
        harness.env.advance(8)
        harness.report("node2", version="", physical={"storage": "br-storage"})
        harness.report("node3", version="", physical={"public": "br-ex"})
    assert [sent_router.id for sent_router in harness.state("node3").routers] == [router["id"]]


def test_report_applies_only_to_its_state_version(harness: NetworkHarness) -> None:
    """A report does not activate a router interface added after its version."""
    harness.host("node1")
    _, first = harness.network("10.0.0.0/24")
    _, second = harness.network("10.1.0.0/24")
    router = harness.router(first)
    old = harness.state("node1").version
    assert harness.add_interface(router, second).status == 200
    harness.report("node1", version=old, ports=[], routers=[router["id"]])

    def up() -> dict[str, str]:
        interfaces = harness.list("port", f"device_id={router['id']}")
        return {
            interface["fixed_ips"][0]["ip_address"]: interface["status"] for interface in interfaces
        }

    assert up() == {"10.0.0.1": "ACTIVE", "10.1.0.1": "DOWN"}
    harness.report("node1")
    assert up() == {"10.0.0.1": "ACTIVE", "10.1.0.1": "ACTIVE"}


def test_service_downtime_does_not_mark_hosts_dead(harness: NetworkHarness) -> None:
    """Routers move only when their host is silent while another host reports."""
    harness.host("node1")
    _, subnet = harness.network()
    router = harness.router(subnet)
    harness.host("node-two")
    harness.env.advance(20)
    for seconds, host in ((0, "node1"), (8, "node1"), (8, "node-two")):
        harness.env.advance(seconds)
        harness.host("node-two")
        assert [sent_router.id for sent_router in harness.state(host).routers] == [router["id"]]


def test_hosts_of_a_network_receive_peer_tunnel_addresses(harness: NetworkHarness) -> None:
    """Each host also receives all ports of the network."""
    harness.report("node1", version="", tunnel_address="192.0.2.1")
    harness.report("node2", version="", tunnel_address="192.0.2.2")
    net, _ = harness.network()
    for host in ("node1", "node2"):
        bind(harness, harness.create("port", network_id=net["id"]), host)
    state = harness.state("node1")
    assert state.networks[0].peers == ("192.0.2.2",)
    assert len(state.networks[0].ports) == 4
    assert len({port.host for port in state.networks[0].ports}) == 2


def test_router_state_includes_translations(harness: NetworkHarness) -> None:
    """The state includes floating IPs, port forwardings and extra routes."""
    harness.host("node1")
    external = harness.external_network()
    net, subnet = harness.network()
    router = harness.router(subnet, outside=external)
    port = harness.create("port", network_id=net["id"])
    fip = harness.create("floatingip", floating_network_id=external["id"], port_id=port["id"])
    other = harness.create("floatingip", floating_network_id=external["id"])
    forwarding = {
        "protocol": "udp",
        "external_port_range": "5000:5009",
        "internal_port_range": "6000:6009",
        "internal_port_id": harness.create("port", network_id=net["id"])["id"],
    }
    path = f"/floatingips/{other['id']}/port_forwardings"
    assert harness.call("POST", path, {"port_forwarding": forwarding}).status == 201
    routes = [{"destination": "10.9.0.0/16", "nexthop": "10.0.0.9"}]
    harness.update("router", router["id"], routes=routes)
    router_state = harness.state("node1").routers[0]
    assert [(mapping.outside, mapping.inside) for mapping in router_state.floating] == [
        ("172.24.4.3", "10.0.0.2")
    ]
    assert router_state.forwardings[0].outside == other["floating_ip_address"]
    assert router_state.forwardings[0].outside_ports == (5000, 5009)
    assert router_state.forwardings[0].inside_ports == (6000, 6009)
    assert router_state.routes[0].nexthop == "10.0.0.9"
    assert harness.show("floatingip", fip["id"])["status"] == "DOWN"
    harness.report("node1")
    assert harness.show("floatingip", fip["id"])["status"] == "ACTIVE"


def test_rules_are_sent_with_resolved_addresses(harness: NetworkHarness) -> None:
    """Address groups resolve per IP version, and group members include address pairs.

    An empty address set matches no address.
    """
    harness.host("node1")
    net, _ = harness.network()
    group = harness.create("security_group", name="web")
    office = harness.create("address_group", name="office", addresses=["192.0.2.0/24"])
    rule_fields = {"security_group_id": group["id"], "direction": "ingress"}
    harness.create("security_group_rule", **rule_fields, remote_address_group_id=office["id"])
    harness.create(
        "security_group_rule", **rule_fields, remote_address_group_id=office["id"], ethertype="IPv6"
    )
    default = harness.list("security_group", "name=default")[0]
    harness.create(
        "security_group_rule", **rule_fields, remote_group_id=default["id"], protocol="tcp"
    )
    pair = [{"ip_address": "10.0.0.64/26"}]
    harness.create("port", network_id=net["id"], allowed_address_pairs=pair)
    port = harness.create("port", network_id=net["id"], security_groups=[group["id"]])
    bind(harness, port, "node1")
    state = harness.state("node1")
    rules = {
        (rule.ethertype, rule.protocol): rule
        for rule in state.groups[0].rules
        if rule.direction == "ingress"
    }
    assert rules["IPv4", ""].remote_cidrs == ("192.0.2.0/24",)
    empty_set = rules["IPv6", ""].remote_group
    assert state.members[empty_set] == ()
    assert state.members[rules["IPv4", "tcp"].remote_group] == ("10.0.0.2", "10.0.0.64/26")


def test_agents_can_be_listed_disabled_and_deleted(harness: NetworkHarness) -> None:
    """Only administrators see agents, and a disabled agent gets no routers."""
    harness.host("node1")
    assert harness.call("GET", "/agents").body["agents"] == []
    agents = harness.call("GET", "/agents", who="admin").body["agents"]
    assert len(agents) == 4
    l3_agent = next(candidate for candidate in agents if candidate["agent_type"] == "L3 agent")
    path = f"/agents/{l3_agent['id']}"
    assert harness.call("GET", path).status == 404
    disabled = harness.admin("PUT", path, {"agent": {"admin_state_up": False, "description": "x"}})
    assert not disabled.body["agent"]["admin_state_up"]
    _, subnet = harness.network()
    router = harness.router(subnet)
    agent_path = f"/routers/{router['id']}/l3-agents"
    assert harness.admin("GET", agent_path).body["agents"] == []
    harness.admin("PUT", path, {"agent": {"admin_state_up": True}})
    body = {"router_id": router["id"]}
    assert harness.admin("POST", f"{path}/l3-routers", body).status == 201
    assert harness.admin("GET", agent_path).body["agents"][0]["id"] == l3_agent["id"]
    assert len(harness.admin("GET", f"{path}/l3-routers").body["routers"]) == 1
    assert harness.admin("DELETE", f"{path}/l3-routers/{router['id']}").status == 204
    assert harness.admin("DELETE", path).status == 204
    harness.env.advance(5)
    harness.host("node1")
    agents = harness.call("GET", "/agents", who="admin").body["agents"]
    assert sum(candidate["agent_type"] == "L3 agent" for candidate in agents) == 1
    for agent in agents:
        assert harness.admin("DELETE", f"/agents/{agent['id']}").status == 204
    assert harness.call("GET", "/agents", who="admin").body["agents"] == []


def test_operator_assigns_network_to_dhcp_agent(harness: NetworkHarness) -> None:
    """The assignment needs no guests, and it can be removed only without guests."""
    harness.host("node1")
    net, _ = harness.network()
    agents = harness.call("GET", "/agents?agent_type=DHCP%20agent", who="admin").body["agents"]
    path = f"/agents/{agents[0]['id']}/dhcp-networks"
    assert harness.admin("POST", path, {"network_id": net["id"]}).status == 201
    assert harness.admin("POST", path, {"network_id": net["id"]}).status == 409
    assert harness.state("node1").networks[0].dhcp_port
    assert [network["id"] for network in harness.admin("GET", path).body["networks"]] == [net["id"]]
    dhcp_agents = harness.admin("GET", f"/networks/{net['id']}/dhcp-agents").body["agents"]
    assert [agent["id"] for agent in dhcp_agents] == [agents[0]["id"]]
    assert harness.admin("DELETE", f"{path}/{net['id']}").status == 204
    assert harness.state("node1").networks == ()


def test_dhcp_port_follows_subnet_settings(harness: NetworkHarness) -> None:
    """The DHCP port has one address per DHCP subnet and is deleted when none remains."""
    harness.host("node1")
    net, subnet = harness.network()
    bind(harness, harness.create("port", network_id=net["id"]), "node1")
    second = harness.create("subnet", network_id=net["id"], cidr="10.1.0.0/24", ip_version=4)
    dhcp_port = harness.list("port", "device_owner=network:dhcp")[0]
    assert len(dhcp_port["fixed_ips"]) == 2
    harness.update("subnet", second["id"], enable_dhcp=False)
    dhcp_port = harness.list("port", "device_owner=network:dhcp")[0]
    assert [fixed_ip["subnet_id"] for fixed_ip in dhcp_port["fixed_ips"]] == [subnet["id"]]
    harness.update("subnet", subnet["id"], enable_dhcp=False)
    assert harness.list("port", "device_owner=network:dhcp") == []


def test_port_naming_other_tenants_router_is_not_sent_to_its_host(
    harness: NetworkHarness,
) -> None:
    """Any user can set any device ID on a port, so it must not affect the router's host."""
    harness.host("node1")
    net, subnet = harness.network()
    router = harness.router(subnet)
    foreign, _ = harness.network("10.9.0.0/24", who="other")
    harness.create("port", who="other", network_id=foreign["id"], device_id=router["id"])
    assert [network.id for network in harness.state("node1").networks] == [net["id"]]


def test_moved_port_is_stale_until_its_former_host_removes_it(
    harness: NetworkHarness,
) -> None:
    for name in ("node1", "node2"):
        harness.host(name)
    net, _ = harness.network()
    port = bind(harness, harness.create("port", network_id=net["id"]), "node1")
    harness.report("node1")
    bind(harness, port, "node2")
    [stale] = harness.state("node2").networks[0].stale_ports
    assert (stale.port_id, stale.mac) == (port["id"], port["mac_address"])
    harness.report("node1")
    assert harness.state("node2").networks[0].stale_ports == ()


def test_former_host_loses_its_dhcp_port_after_the_lease(harness: NetworkHarness) -> None:
    for name in ("node1", "node2"):
        harness.host(name)
    net, _ = harness.network()
    port = bind(harness, harness.create("port", network_id=net["id"]), "node1")

    async def start_migration() -> None:
        async with harness.database.write() as db:
            await PortMigration(harness.service).set_target(db, [port["id"]], "node2")

    def dhcp_hosts_after(seconds: float) -> set[str]:
        harness.env.advance(seconds)
        harness.run(purge.release_former_hosts(harness.service))
        dhcp_ports = harness.list("port", "device_owner=network:dhcp", who="admin")
        return {row["binding:host_id"] for row in dhcp_ports}

    assert dhcp_hosts_after(3 * LEASE_S) == {"node1"}
    harness.run(start_migration())
    bind(harness, port, "node2")
    assert dhcp_hosts_after(LEASE_S + 1) == {"node1", "node2"}
    assert dhcp_hosts_after(LEASE_S) == {"node2"}
    assert harness.state("node1").networks == ()
