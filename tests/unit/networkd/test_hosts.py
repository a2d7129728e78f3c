"""Tests for the desired state sent to hosts and the handling of their reports."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from networkd import purge
from networkd.contract import HostState
from networkd.plan.dhcp import LEASE_S
from networkd.port_migration import PortMigration
from tests.support.network_harness import Item, NetworkHarness


def bind(site: NetworkHarness, port: Item, host: str) -> Item:
    """Bind a guest port to a host."""
    binding = {"binding:host_id": host, "device_owner": "compute:nova", "device_id": "server"}
    reply = site.update("port", port["id"], who="admin", **binding)
    assert reply.status == 200, reply
    bound_port: Item = reply.body["port"]
    return bound_port


def test_bound_port_is_sent_to_host_and_becomes_active(either: NetworkHarness) -> None:
    """The host also gets a DHCP port, which is deleted with the last guest port."""
    either.host("node1")
    net, _ = either.network()
    port = bind(either, either.make("port", network_id=net["id"]), "node1")
    assert (port["binding:vif_type"], port["status"]) == ("tap", "DOWN")
    state = either.state("node1")
    assert [network.id for network in state.networks] == [net["id"]]
    ports_by_id = {sent_port.id: sent_port for sent_port in state.networks[0].ports}
    assert ports_by_id[port["id"]].host == "node1"
    dhcp_port = ports_by_id[state.networks[0].dhcp_port]
    assert dhcp_port.owner == "network:dhcp"
    assert [group.id for group in state.groups] == port["security_groups"]
    assert state.members[port["security_groups"][0]] == ("10.0.0.2",)
    either.report("node1")
    assert either.show("port", port["id"])["status"] == "ACTIVE"
    assert either.show("port", dhcp_port.id)["status"] == "ACTIVE"
    either.report("node1", version="x")
    assert either.show("port", port["id"])["status"] == "DOWN"
    assert either.call("DELETE", f"/ports/{port['id']}").status == 204
    assert either.state("node1").networks == ()
    assert either.list("port", who="admin") == []


def test_resource_with_host_fault_has_error_status(site: NetworkHarness) -> None:
    """This covers wired ports, networks, subnets, routers, floating IPs and forwardings."""
    site.host("node1")
    public = site.outside()
    net, subnet = site.network()
    router = site.router(subnet, outside=public)
    port = bind(site, site.make("port", network_id=net["id"]), "node1")
    inner = site.make("port", network_id=net["id"])
    associated = site.make("floatingip", floating_network_id=public["id"], port_id=port["id"])
    forwarding = site.make("floatingip", floating_network_id=public["id"])
    path = f"/floatingips/{forwarding['id']}/port_forwardings"
    forwarding_fields = {"protocol": "tcp", "internal_port_id": inner["id"]}
    forwarding_fields |= {"internal_port": 80, "external_port": 8080}
    web = site.call("POST", path, {"port_forwarding": forwarding_fields}).body["port_forwarding"]
    site.report("node1")
    for kind, item, faulty in (
        ("port", port, port),
        ("network", net, net),
        ("network", net, subnet),
        ("router", router, router),
        ("floatingip", associated, associated),
        ("floatingip", forwarding, web),
    ):
        site.report("node1")
        assert site.show(kind, item["id"], who="demo")["status"] == "ACTIVE", kind
        site.report("node1", faults={faulty["id"]: "odd"})
        assert site.show(kind, item["id"], who="demo")["status"] == "ERROR", kind


def test_network_mtu_is_limited_by_smallest_tunnel_mtu(site: NetworkHarness) -> None:
    """The smallest host MTU applies immediately, even to existing networks.

    A larger MTU can be requested if all hosts support it.
    """
    site.host("node1")
    wide = site.make("network")
    port = bind(site, site.make("port", network_id=wide["id"]), "node1")
    before = site.state("node1")
    assert before.networks[0].mtu == 1450
    site.report("node2", version="x", mtus={"": 1370})
    site.report("node1", version="x", ports=[port["id"]], mtus={"": 8950})
    assert site.show("network", wide["id"])["mtu"] == 1370
    assert site.state("node1").networks[0].mtu == 1370
    assert site.make("network")["mtu"] == 1370
    assert site.call("POST", "/networks", {"network": {"mtu": 1450}}).status == 400
    site.report("node2", version="x", mtus={"": 9000})
    assert site.show("network", wide["id"])["mtu"] == 1450
    assert site.make("network", mtu=8950)["mtu"] == 8950


def test_failed_port_reports_binding_failed_with_reason(either: NetworkHarness) -> None:
    """A port or network fault gives Neutron's `binding_failed` until the host recovers."""
    either.host("node1")
    net, _ = either.network()
    port = bind(either, either.make("port", network_id=net["id"]), "node1")
    for faulty_id in (port["id"], net["id"]):
        either.report("node1", ports=(), faults={faulty_id: "no room"})
        port_view = either.show("port", port["id"])
        assert (port_view["status"], port_view["binding:vif_type"]) == ("DOWN", "binding_failed")
        assert port_view["binding:vif_details"] == {"fault": "no room"}
        agents = either.admin("GET", "/agents").body["agents"]
        agent_faults = [agent["configurations"].get("faults") for agent in agents]
        assert {faulty_id: "no room"} in agent_faults
    either.report("node1")
    assert either.show("port", port["id"])["binding:vif_type"] == "tap"


def test_initial_agent_report_leaves_ports_active(site: NetworkHarness) -> None:
    """The agent has just restarted, and its taps still exist."""
    site.host("node1")
    net, _ = site.network()
    port = bind(site, site.make("port", network_id=net["id"]), "node1")
    site.report("node1")
    site.host("node1")
    assert site.show("port", port["id"])["status"] == "ACTIVE"


def test_state_version_changes_only_with_host_state(site: NetworkHarness) -> None:
    """Names and descriptions are not part of a host's state."""
    site.host("node1")
    net, subnet = site.network()
    port = bind(site, site.make("port", network_id=net["id"]), "node1")
    before = site.state("node1").version
    site.update("port", port["id"], description="x")
    site.make("network")
    assert site.state("node1").version == before
    site.update("subnet", subnet["id"], dns_nameservers=["192.0.2.53"])
    assert site.state("node1").version != before


def test_long_poll_returns_when_state_changes(site: NetworkHarness) -> None:
    """The poll returns earlier only if it times out."""
    site.host("node1")
    net, _ = site.network()
    port = site.make("port", network_id=net["id"])
    old_version = site.state("node1").version

    async def together() -> tuple[Any, Any]:
        path = f"//host/node1?seen={old_version}&wait_s=30"
        waiting = asyncio.create_task(site.acall("GET", path, who="cloud:service"))
        await asyncio.sleep(0.05)
        assert not waiting.done()
        body = {"port": {"binding:host_id": "node1", "device_owner": "compute:nova"}}
        await site.acall("PUT", f"/ports/{port['id']}", body, who="admin")
        quick = f"//host/node1?seen={old_version}&wait_s=0"
        return await asyncio.wait_for(waiting, 5), await site.acall(
            "GET", quick, who="cloud:service"
        )

    changed, quick = site.run(together())
    state = msgspec.json.decode(changed.raw, type=HostState)
    assert state.version != old_version
    assert len(state.networks) == 1
    assert quick.status == 200


def test_host_endpoints_require_service_token(site: NetworkHarness) -> None:
    """An administrator's token does not count as a service token."""
    for user in ("demo", "admin"):
        assert site.call("GET", "//host/node1", who=user).status == 403
        assert site.call("POST", "//host/node1", {"version": ""}, who=user).status == 403
    assert site.call("GET", "//host/node1", who="cloud:service").status == 404
    for body in ({}, {"version": 1}, {"version": "", "ports": "x"}):
        assert site.call("POST", "//host/node1", body, who="cloud:service").status == 400
    assert site.call("POST", "//host/a b", {"version": ""}, who="cloud:service").status == 400
    assert site.call("GET", "//host/n?wait_s=x", who="cloud:service").status == 400


def test_router_is_scheduled_on_a_live_host(site: NetworkHarness) -> None:
    """The router waits for a host, is up once reported, and moves if the host is silent."""
    external = site.outside()
    _, subnet = site.network()
    router = site.router(subnet, outside=external)
    assert site.show("router", router["id"])["availability_zones"] == []
    site.host("node1")
    state = site.state("node1")
    assert [sent_router.id for sent_router in state.routers] == [router["id"]]
    assert state.routers[0].gateway_addresses == ("172.24.4.1",)
    assert state.routers[0].ports[0].addresses == (("10.0.0.1", 24),)
    assert {network.kind for network in state.networks} == {"vxlan", "flat"}
    site.report("node1")
    interfaces = site.list("port", f"device_id={router['id']}", who="admin")
    assert {interface["status"] for interface in interfaces} == {"ACTIVE"}
    for _ in range(3):
        site.host("node-two")
        site.env.advance(8)
    agents = site.call("GET", "/agents?host=node1", who="admin").body["agents"]
    assert {agent["alive"] for agent in agents} == {False}
    site.host("node-two")
    assert site.state("node1").routers == ()
    assert [sent_router.id for sent_router in site.state("node-two").routers] == [router["id"]]
    interfaces = site.list("port", f"device_id={router['id']}", who="admin")
    assert {interface["binding:host_id"] for interface in interfaces} == {"node-two"}
    assert {interface["status"] for interface in interfaces} == {"DOWN"}
    path = f"/routers/{router['id']}/remove_router_interface"
    assert site.call("PUT", path, {"subnet_id": subnet["id"]}).status == 200
    site.update("router", router["id"], external_gateway_info=None)
    assert site.state("node-two").routers == ()


def test_router_prefers_a_host_that_bridges_its_gateway_network(site: NetworkHarness) -> None:
    """A bridge to another physical network would not make the floating IPs reachable."""
    site.report("node1", version="", physical={"public": "br-ex"})
    external, (_, subnet) = site.outside(), site.network()
    router = site.router(subnet, outside=external)
    for _ in range(4):
        site.env.advance(8)
        site.report("node2", version="", physical={"storage": "br-storage"})
        site.report("node3", version="", physical={"public": "br-ex"})
    assert [sent_router.id for sent_router in site.state("node3").routers] == [router["id"]]


def test_report_applies_only_to_its_state_version(site: NetworkHarness) -> None:
    """A report does not activate a router interface added after its version."""
    site.host("node1")
    _, first = site.network("10.0.0.0/24")
    _, second = site.network("10.1.0.0/24")
    router = site.router(first)
    old = site.state("node1").version
    assert site.leg(router, second).status == 200
    site.report("node1", version=old, ports=[], routers=[router["id"]])

    def up() -> dict[str, str]:
        interfaces = site.list("port", f"device_id={router['id']}")
        return {
            interface["fixed_ips"][0]["ip_address"]: interface["status"] for interface in interfaces
        }

    assert up() == {"10.0.0.1": "ACTIVE", "10.1.0.1": "DOWN"}
    site.report("node1")
    assert up() == {"10.0.0.1": "ACTIVE", "10.1.0.1": "ACTIVE"}


def test_service_downtime_does_not_mark_hosts_dead(site: NetworkHarness) -> None:
    """Routers move only when their host is silent while another host reports."""
    site.host("node1")
    _, subnet = site.network()
    router = site.router(subnet)
    site.host("node-two")
    site.env.advance(20)
    for seconds, host in ((0, "node1"), (8, "node1"), (8, "node-two")):
        site.env.advance(seconds)
        site.host("node-two")
        assert [sent_router.id for sent_router in site.state(host).routers] == [router["id"]]


def test_hosts_of_a_network_receive_peer_tunnel_addresses(site: NetworkHarness) -> None:
    """Each host also receives all ports of the network."""
    site.report("node1", version="", tunnel_address="192.0.2.1")
    site.report("node2", version="", tunnel_address="192.0.2.2")
    net, _ = site.network()
    for host in ("node1", "node2"):
        bind(site, site.make("port", network_id=net["id"]), host)
    state = site.state("node1")
    assert state.networks[0].peers == ("192.0.2.2",)
    assert len(state.networks[0].ports) == 4
    assert len({port.host for port in state.networks[0].ports}) == 2


def test_router_state_includes_translations(site: NetworkHarness) -> None:
    """The state includes floating IPs, port forwardings and extra routes."""
    site.host("node1")
    external = site.outside()
    net, subnet = site.network()
    router = site.router(subnet, outside=external)
    port = site.make("port", network_id=net["id"])
    fip = site.make("floatingip", floating_network_id=external["id"], port_id=port["id"])
    other = site.make("floatingip", floating_network_id=external["id"])
    forwarding = {
        "protocol": "udp",
        "external_port_range": "5000:5009",
        "internal_port_range": "6000:6009",
        "internal_port_id": site.make("port", network_id=net["id"])["id"],
    }
    path = f"/floatingips/{other['id']}/port_forwardings"
    assert site.call("POST", path, {"port_forwarding": forwarding}).status == 201
    routes = [{"destination": "10.9.0.0/16", "nexthop": "10.0.0.9"}]
    site.update("router", router["id"], routes=routes)
    router_state = site.state("node1").routers[0]
    assert [(mapping.outside, mapping.inside) for mapping in router_state.floating] == [
        ("172.24.4.3", "10.0.0.2")
    ]
    assert router_state.forwardings[0].outside == other["floating_ip_address"]
    assert router_state.forwardings[0].outside_ports == (5000, 5009)
    assert router_state.forwardings[0].inside_ports == (6000, 6009)
    assert router_state.routes[0].nexthop == "10.0.0.9"
    assert site.show("floatingip", fip["id"])["status"] == "DOWN"
    site.report("node1")
    assert site.show("floatingip", fip["id"])["status"] == "ACTIVE"


def test_rules_are_sent_with_resolved_addresses(site: NetworkHarness) -> None:
    """Address groups resolve per IP version, and group members include address pairs.

    An empty address set matches no address.
    """
    site.host("node1")
    net, _ = site.network()
    group = site.make("security_group", name="web")
    office = site.make("address_group", name="office", addresses=["192.0.2.0/24"])
    rule_fields = {"security_group_id": group["id"], "direction": "ingress"}
    site.make("security_group_rule", **rule_fields, remote_address_group_id=office["id"])
    site.make(
        "security_group_rule", **rule_fields, remote_address_group_id=office["id"], ethertype="IPv6"
    )
    default = site.list("security_group", "name=default")[0]
    site.make("security_group_rule", **rule_fields, remote_group_id=default["id"], protocol="tcp")
    pair = [{"ip_address": "10.0.0.64/26"}]
    site.make("port", network_id=net["id"], allowed_address_pairs=pair)
    port = site.make("port", network_id=net["id"], security_groups=[group["id"]])
    bind(site, port, "node1")
    state = site.state("node1")
    rules = {
        (rule.ethertype, rule.protocol): rule
        for rule in state.groups[0].rules
        if rule.direction == "ingress"
    }
    assert rules["IPv4", ""].remote_cidrs == ("192.0.2.0/24",)
    empty_set = rules["IPv6", ""].remote_group
    assert state.members[empty_set] == ()
    assert state.members[rules["IPv4", "tcp"].remote_group] == ("10.0.0.2", "10.0.0.64/26")


def test_agents_can_be_listed_disabled_and_deleted(site: NetworkHarness) -> None:
    """Only administrators see agents, and a disabled agent gets no routers."""
    site.host("node1")
    assert site.call("GET", "/agents").body["agents"] == []
    agents = site.call("GET", "/agents", who="admin").body["agents"]
    assert len(agents) == 4
    l3_agent = next(candidate for candidate in agents if candidate["agent_type"] == "L3 agent")
    path = f"/agents/{l3_agent['id']}"
    assert site.call("GET", path).status == 404
    disabled = site.admin("PUT", path, {"agent": {"admin_state_up": False, "description": "x"}})
    assert not disabled.body["agent"]["admin_state_up"]
    _, subnet = site.network()
    router = site.router(subnet)
    agent_path = f"/routers/{router['id']}/l3-agents"
    assert site.admin("GET", agent_path).body["agents"] == []
    site.admin("PUT", path, {"agent": {"admin_state_up": True}})
    body = {"router_id": router["id"]}
    assert site.admin("POST", f"{path}/l3-routers", body).status == 201
    assert site.admin("GET", agent_path).body["agents"][0]["id"] == l3_agent["id"]
    assert len(site.admin("GET", f"{path}/l3-routers").body["routers"]) == 1
    assert site.admin("DELETE", f"{path}/l3-routers/{router['id']}").status == 204
    assert site.admin("DELETE", path).status == 204
    site.env.advance(5)
    site.host("node1")
    agents = site.call("GET", "/agents", who="admin").body["agents"]
    assert sum(candidate["agent_type"] == "L3 agent" for candidate in agents) == 1
    for agent in agents:
        assert site.admin("DELETE", f"/agents/{agent['id']}").status == 204
    assert site.call("GET", "/agents", who="admin").body["agents"] == []


def test_operator_assigns_network_to_dhcp_agent(site: NetworkHarness) -> None:
    """The assignment needs no guests, and it can be removed only without guests."""
    site.host("node1")
    net, _ = site.network()
    agents = site.call("GET", "/agents?agent_type=DHCP%20agent", who="admin").body["agents"]
    path = f"/agents/{agents[0]['id']}/dhcp-networks"
    assert site.admin("POST", path, {"network_id": net["id"]}).status == 201
    assert site.admin("POST", path, {"network_id": net["id"]}).status == 409
    assert site.state("node1").networks[0].dhcp_port
    assert [network["id"] for network in site.admin("GET", path).body["networks"]] == [net["id"]]
    dhcp_agents = site.admin("GET", f"/networks/{net['id']}/dhcp-agents").body["agents"]
    assert [agent["id"] for agent in dhcp_agents] == [agents[0]["id"]]
    assert site.admin("DELETE", f"{path}/{net['id']}").status == 204
    assert site.state("node1").networks == ()


def test_dhcp_port_follows_subnet_settings(site: NetworkHarness) -> None:
    """The DHCP port has one address per DHCP subnet and is deleted when none remains."""
    site.host("node1")
    net, subnet = site.network()
    bind(site, site.make("port", network_id=net["id"]), "node1")
    second = site.make("subnet", network_id=net["id"], cidr="10.1.0.0/24", ip_version=4)
    dhcp_port = site.list("port", "device_owner=network:dhcp")[0]
    assert len(dhcp_port["fixed_ips"]) == 2
    site.update("subnet", second["id"], enable_dhcp=False)
    dhcp_port = site.list("port", "device_owner=network:dhcp")[0]
    assert [fixed_ip["subnet_id"] for fixed_ip in dhcp_port["fixed_ips"]] == [subnet["id"]]
    site.update("subnet", subnet["id"], enable_dhcp=False)
    assert site.list("port", "device_owner=network:dhcp") == []


def test_port_naming_other_tenants_router_is_not_sent_to_its_host(
    site: NetworkHarness,
) -> None:
    """Any user can set any device ID on a port, so it must not affect the router's host."""
    site.host("node1")
    net, subnet = site.network()
    router = site.router(subnet)
    foreign, _ = site.network("10.9.0.0/24", who="other")
    site.make("port", who="other", network_id=foreign["id"], device_id=router["id"])
    assert [network.id for network in site.state("node1").networks] == [net["id"]]


def test_moved_port_is_stale_until_its_former_host_removes_it(
    site: NetworkHarness,
) -> None:
    for name in ("node1", "node2"):
        site.host(name)
    net, _ = site.network()
    port = bind(site, site.make("port", network_id=net["id"]), "node1")
    site.report("node1")
    bind(site, port, "node2")
    [stale] = site.state("node2").networks[0].stale_ports
    assert (stale.port_id, stale.mac) == (port["id"], port["mac_address"])
    site.report("node1")
    assert site.state("node2").networks[0].stale_ports == ()


def test_former_host_loses_its_dhcp_port_after_the_lease(site: NetworkHarness) -> None:
    for name in ("node1", "node2"):
        site.host(name)
    net, _ = site.network()
    port = bind(site, site.make("port", network_id=net["id"]), "node1")

    async def start_migration() -> None:
        async with site.database.write() as db:
            await PortMigration(site.service).set_target(db, [port["id"]], "node2")

    def dhcp_hosts_after(seconds: float) -> set[str]:
        site.env.advance(seconds)
        site.run(purge.release_former_hosts(site.service))
        dhcp_ports = site.list("port", "device_owner=network:dhcp", who="admin")
        return {row["binding:host_id"] for row in dhcp_ports}

    assert dhcp_hosts_after(3 * LEASE_S) == {"node1"}
    site.run(start_migration())
    bind(site, port, "node2")
    assert dhcp_hosts_after(LEASE_S + 1) == {"node1", "node2"}
    assert dhcp_hosts_after(LEASE_S) == {"node2"}
    assert site.state("node1").networks == ()
