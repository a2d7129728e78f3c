"""Tests for planning: invalid items are skipped and reported without blocking others."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from core.installation import Config, Installation
from core.settings.network import NetworkSettings
from networkd.agent import prerequisites
from networkd.agent import settings as agent_settings
from networkd.agent.metadata import is_safe_path
from networkd.contract import (
    Address,
    FloatingIp,
    Forwarding,
    Group,
    HostState,
    Network,
    Port,
    Route,
    Router,
    RouterPort,
    Rule,
    StalePort,
    Subnet,
)
from networkd.plan import underlay
from networkd.plan.host_config import HostConfig
from networkd.plan.metadata_ports import MetadataPorts
from networkd.plan.plan import MACHINE, Link, Listener, Namespace, Plan
from networkd.plan.plan import Path as Way
from networkd.plan.state import plan
from tests.support.network_states import uuid

HOST = "rs-12345678"
NET, SUB, GROUP = uuid(1, 1), uuid(2, 1), uuid(7, 1)
GUEST = Port(
    uuid(5, 1),
    NET,
    "fa:16:3e:00:00:01",
    (Address(SUB, "10.0.0.5"),),
    "compute:nova",
    host="here",
    groups=(GROUP,),
)
SUBNET = Subnet(SUB, "10.0.0.0/24", 4, "10.0.0.1")
NETWORK = Network(NET, "vxlan", 1001, subnets=(SUBNET,), ports=(GUEST,), peers=("192.0.2.2",))
STATE = HostState("1", "here", (NETWORK,), (), (Group(GROUP),))


def build_plan(state: HostState = STATE, **options: object) -> Plan:
    return plan(state, HostConfig(HOST, **options))


def test_tunnels_require_a_tunnel_address() -> None:
    """A single host has bridges but no tunnels, and is never its own peer."""
    tunnel = f"vx{NET[:11]}"
    assert tunnel not in build_plan().spaces[HOST].links
    host_space = build_plan(tunnel_address="192.0.2.1").spaces[HOST]
    assert host_space.links[tunnel].number == 1001
    assert host_space.floods == {tunnel: frozenset({"192.0.2.2"})}
    assert build_plan(tunnel_address="192.0.2.2").spaces[HOST].floods == {tunnel: frozenset()}


def test_invalid_port_is_skipped_and_reported() -> None:
    """Other ports on the network are unaffected."""
    bad = msgspec.structs.replace(GUEST, id=uuid(5, 2), mac="nothing")
    network = msgspec.structs.replace(NETWORK, ports=(GUEST, bad))
    result = build_plan(msgspec.structs.replace(STATE, networks=(network,)))
    assert list(result.faults) == [bad.id]
    assert list(result.ports) == [GUEST.id]


def test_invalid_network_is_skipped_and_reported() -> None:
    """Other networks are unaffected."""
    bad = Network(uuid(1, 2), "vxlan", 1 << 24)
    state = msgspec.structs.replace(STATE, networks=(bad, NETWORK))
    result = build_plan(state, tunnel_address="192.0.2.1")
    assert list(result.faults) == [bad.id]
    assert f"br{NET[:11]}" in result.spaces[HOST].links


def test_invalid_update_keeps_previous_network_or_router() -> None:
    """The guests stay connected, and the fault is reported."""
    interface = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),))
    router = Router(uuid(4, 1), ports=(interface,))
    before = build_plan(msgspec.structs.replace(STATE, routers=(router,)))
    invalid = msgspec.structs.replace(interface, mac="nothing")
    state = msgspec.structs.replace(
        STATE,
        networks=(msgspec.structs.replace(NETWORK, mtu=7),),
        routers=(msgspec.structs.replace(router, ports=(invalid,)),),
    )
    result = plan(state, HostConfig(HOST), before.resources)
    assert result.faults.keys() == {NET, router.id}
    assert result.spaces == before.spaces
    assert result.resources == before.resources
    assert build_plan(state).ports == {}


GATEWAY_PORT = RouterPort(uuid(9, 1), uuid(1, 9), "fa:16:3e:00:00:aa", (("203.0.113.9", 24),))
INTERNAL_PORT = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),))
PUBLIC = Network(uuid(1, 9), "flat", 0, "public", 1500, external=True)


def plan_with_router(**router_fields: object) -> tuple[Plan, Namespace, str]:
    """Plan a host with one router, and return the plan, namespace and interface name."""
    router = Router(uuid(4, 1), ports=(INTERNAL_PORT,), gateway=GATEWAY_PORT, **router_fields)
    result = build_plan(HostState("1", "here", (NETWORK, PUBLIC), (router,)))
    return result, result.spaces[result.routers[router.id]], f"port{INTERNAL_PORT.port_id[:11]}"


def test_invalid_router_item_does_not_affect_the_others() -> None:
    """The fault is reported under the item's own ID, and the router keeps working."""
    good = Forwarding(uuid(11, 1), "203.0.113.60", "tcp", (22, 22), "10.0.0.5", (22, 22))
    invalid = Forwarding(uuid(11, 2), "203.0.113.60", "tcp", (80, 90), "10.0.0.5", (80, 81))
    invalid_floating_ip = FloatingIp(uuid(10, 1), "203.0.113.50", "nowhere")
    invalid_route = Route("nonsense", "10.0.0.9")
    result, space, _ = plan_with_router(
        forwardings=(good, invalid), floating=(invalid_floating_ip,), routes=(invalid_route,)
    )
    assert result.faults.keys() == {invalid.id, invalid_floating_ip.id, uuid(4, 1)}
    assert "dport 22 dnat ip to 10.0.0.5:22" in space.tables[0].text


def test_external_port_range_can_forward_to_one_internal_port() -> None:
    """The API accepts such a forwarding."""
    forwarding = Forwarding(uuid(11, 1), "203.0.113.60", "tcp", (8000, 8010), "10.0.0.5", (80, 80))
    result, space, _ = plan_with_router(forwardings=(forwarding,))
    assert not result.faults
    assert "th dport 8000-8010 dnat ip to 10.0.0.5:80" in space.tables[0].text


def test_route_to_attached_subnet_keeps_the_connected_route() -> None:
    """The route is installed as two more specific halves.

    An explicit route to one half takes precedence.
    """
    routes = (Route("10.0.0.0/24", "10.0.0.9"), Route("10.0.0.0/25", "10.0.0.7"))
    _, space, interface = plan_with_router(routes=routes)
    assert space.paths == {
        Way("10.0.0.0/25", "10.0.0.7", interface),
        Way("10.0.0.128/25", "10.0.0.9", interface, on_link=True),
    }


def test_extra_default_route_overrides_the_gateway() -> None:
    """The API shows this route, and several next hops may share it."""
    hops = ("10.0.0.8", "10.0.0.9")
    routes = tuple(Route("0.0.0.0/0", hop) for hop in hops)
    _, space, interface = plan_with_router(routes=routes, gateway_addresses=("203.0.113.1",))
    assert space.paths == {Way("0.0.0.0/0", hop, interface) for hop in hops}
    _, plain, _ = plan_with_router(gateway_addresses=("203.0.113.1",))
    assert [path.via for path in plain.paths] == ["203.0.113.1"]


def test_underlay_mtu_is_detected() -> None:
    """The MTU comes from the tunnel interface or the operator's setting.

    For a bridge, it comes from the ports that are not the agent's.
    """
    links = {
        "wg0": Link("wg0", "wireguard", 1420),
        "br-ex": Link("br-ex", "bridge", 1400),
        "eth1": Link("eth1", "", 1500, master="br-ex"),
        "rs12345678aaaa": Link("rs12345678aaaa", "veth", 1400, master="br-ex"),
    }
    addresses = {"wg0": frozenset({"192.0.2.1/24", "2001:db8::1/64"})}

    def mtus(**ground: object) -> dict[str, int]:
        return underlay.mtus(HostConfig(HOST, **ground), links, addresses)

    assert mtus() == {}
    assert mtus(tunnel_address="192.0.2.1") == {"": 1370}
    assert mtus(tunnel_address="2001:db8::1") == {"": 1350}
    assert mtus(tunnel_address="192.0.2.1", tunnel_device="eth1") == {"": 1450}
    assert mtus(tunnel_address="192.0.2.1", tunnel_mtu=1300) == {"": 1250}
    assert mtus(tunnel_address="192.0.2.99") == {}
    assert mtus(bridges={"public": "br-ex", "other": "br-none"}) == {"public": 1500}


def test_invalid_rule_is_skipped_and_reported() -> None:
    """The other rules of its group still apply."""
    rules = (Rule("ingress", "IPv4", "nonsense"), Rule("ingress", "IPv4", "tcp", 22, 22))
    result = build_plan(msgspec.structs.replace(STATE, groups=(Group(GROUP, rules=rules),)))
    assert list(result.faults) == [GROUP]
    text = result.spaces[HOST].tables[1].text
    assert "th dport 22 accept" in text
    assert "nonsense" not in text


def test_port_on_another_host_gets_no_tap() -> None:
    """Unused ports and the network's service ports get none either."""
    for change in ({"host": "there"}, {"owner": ""}, {"owner": "network:dhcp"}):
        network = msgspec.structs.replace(
            NETWORK, ports=(msgspec.structs.replace(GUEST, **change),)
        )
        result = build_plan(msgspec.structs.replace(STATE, networks=(network,)))
        assert not any(name.startswith("tap") for name in result.spaces[HOST].links)


def test_physical_network_attaches_to_machine_or_its_bridge() -> None:
    """The machine holds an external network's gateway address, unless it is bridged."""
    public = Network(
        uuid(1, 9),
        "flat",
        0,
        "public",
        1500,
        external=True,
        subnets=(Subnet(uuid(2, 9), "172.24.4.0/24", 4, "172.24.4.1"),),
    )
    state = HostState("1", "here", (public,))
    machine = build_plan(state).spaces[MACHINE]
    (link,) = machine.links.values()
    assert machine.addresses == {link.name: frozenset({"172.24.4.1/24"})}
    bridged = build_plan(state, bridges={"public": "br-ex"}).spaces[MACHINE]
    assert [machine_link.master for machine_link in bridged.links.values()] == ["br-ex"]
    assert set(bridged.addresses.values()) == {frozenset()}


def test_frames_of_stale_ports_are_dropped() -> None:
    """An invalid entry is omitted, so it cannot inject a rule."""
    stale = (StalePort(GUEST.id, GUEST.mac, "192.0.2.2"), StalePort(GUEST.id, "0 }", "192.0.2.2"))

    def rules(space: str, **changes: object) -> str:
        networks = (msgspec.structs.replace(NETWORK, **changes),)
        state = msgspec.structs.replace(STATE, networks=networks)
        return build_plan(state, tunnel_address="192.0.2.1").spaces[space].tables[-1].text

    assert "{ 192.0.2.2 . 0x3e9 . 0xfa163e000001 }" in rules(MACHINE, stale_ports=stale)
    assert "stale" not in rules(MACHINE)
    flat = {"kind": "flat", "physical": "public"}
    assert f"ether saddr {GUEST.mac} drop" in rules(HOST, stale_ports=stale, **flat)


def test_guests_cannot_send_router_claims_to_a_physical_network() -> None:
    rules = build_plan(STATE).spaces[HOST].tables[0].text
    assert 'chain outward {\niifname "tap*" meta protocol 0x88b5 drop' in rules


def test_router_gets_interfaces_only_on_known_networks() -> None:
    interface = RouterPort(
        uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),), ("10.0.0.0/24",)
    )
    on_unknown_network = RouterPort(
        uuid(8, 2), uuid(1, 5), "fa:16:3e:00:00:fe", (("10.5.0.1", 24),)
    )
    router = Router(uuid(4, 1), ports=(interface, on_unknown_network))
    result = build_plan(msgspec.structs.replace(STATE, routers=(router,)))
    space = result.spaces[f"{HOST}-r-{router.id[:8]}"]
    assert list(space.links) == [f"port{interface.port_id[:11]}"]
    assert interface.port_id in result.ports
    assert result.listeners == {interface.port_id: Listener(space.name, *space.links, NET)}


def test_metadata_client_is_identified_by_network_and_address() -> None:
    """Other networks, service ports and invalid addresses match no port."""
    dhcp = Port(uuid(6, 1), NET, "fa:16:3e:00:00:fe", (Address(SUB, "10.0.0.2"),), "network:dhcp")
    network = msgspec.structs.replace(NETWORK, ports=(GUEST, dhcp))
    metadata_ports = MetadataPorts(msgspec.structs.replace(STATE, networks=(network,)))
    assert metadata_ports.owner(NET, "10.0.0.5") == GUEST.id
    assert metadata_ports.owner(uuid(1, 2), "10.0.0.5") is None
    assert metadata_ports.owner(NET, "10.0.0.2") is None
    assert metadata_ports.owner(NET, "nonsense") is None


@pytest.mark.parametrize("path", ["/../x", "/a/%2e%2e/b", "/a/..%2fb", "/a\\..\\b", "/./a", "x"])
def test_metadata_paths_cannot_escape_the_port_prefix(path: str) -> None:
    """Path traversal is rejected in every encoding."""
    assert not is_safe_path(path)
    assert is_safe_path("/openstack/latest/meta_data.json")
    assert is_safe_path("/")


def config(listen: str | None) -> Config:
    return Config("i", "127.0.0.1", 1, 2, "r", (), 1, "n", cluster_listen=listen)


def test_tunnel_address_defaults_to_the_node_address(tmp_path: Path) -> None:
    """Invalid settings are rejected with a clear error."""
    default_settings = NetworkSettings()
    assert agent_settings.tunnel_address(default_settings, config(None)) == ""
    assert agent_settings.tunnel_address(default_settings, config("192.0.2.7:7000")) == "192.0.2.7"
    assert (
        agent_settings.tunnel_address(default_settings, config("[2001:db8::1]:7000"))
        == "2001:db8::1"
    )
    assert agent_settings.tunnel_address(default_settings, config("node-1:7000")) == ""
    assert agent_settings.tunnel_address(default_settings, config("0.0.0.0:7000")) == ""
    assert agent_settings.tunnel_address(default_settings, config("127.0.0.1:7000")) == ""
    settings = NetworkSettings(tunnel_address="192.0.2.9", bridges={"public": "br-ex"})
    host_config = agent_settings.build_host_config(settings, config("192.0.2.7:1"), HOST)
    assert host_config == HostConfig(
        HOST,
        tunnel_address="192.0.2.9",
        bridges={"public": "br-ex"},
        conntrack_max=agent_settings.conntrack_max(),
    )
    installation = Installation(tmp_path)
    assert agent_settings.internal_port_ranges(installation, config(None)) == ()
    (tmp_path / "block").mkdir()
    (tmp_path / agent_settings.VOLUMES_PORT).write_text("40000")
    nearby_api_config = msgspec.structs.replace(config("192.0.2.7:7100"), api_port=7110)
    found_ports = agent_settings.internal_port_ranges(installation, nearby_api_config)
    assert found_ports == ((7100, 7109), (7111, 7228), (40000, 40000))
    for text in ("{", '{"unknown": 1}', '{"tunnel_device": "a b"}', '{"tunnel_address": "x"}'):
        with pytest.raises(msgspec.MsgspecError):
            msgspec.json.decode(text, type=NetworkSettings)


def test_guest_dns_follows_the_machines_current_name_servers(tmp_path: Path) -> None:
    """A laptop may move to another network. While it is offline, the last servers remain."""
    file, host_config = (
        tmp_path / "resolv.conf",
        HostConfig("rs-1", nat=True, name_servers=("192.0.2.1",)),
    )
    nat_settings = NetworkSettings(nat=True)
    assert (
        agent_settings.with_current_name_servers(host_config, nat_settings, [file]) == host_config
    )
    file.write_text("nameserver 192.0.2.2\n")
    assert agent_settings.with_current_name_servers(
        host_config, nat_settings, [file]
    ).name_servers == ("192.0.2.2",)
    for other in (
        NetworkSettings(nat=True, name_servers=("192.0.2.1",)),
        NetworkSettings(),
    ):
        assert agent_settings.with_current_name_servers(host_config, other, [file]) == host_config


def test_external_dns_queries_go_to_the_machines_name_servers(tmp_path: Path) -> None:
    """The first file with a non-local server is used.

    Forwarding requires NAT and a router on the network.
    """
    local, real = tmp_path / "resolv.conf", tmp_path / "resolved"
    local.write_text("nameserver 127.0.0.53\n")
    real.write_text("search a\nnameserver 192.0.2.53\nnameserver 2001:db8::53\n")
    files = (tmp_path / "none", local, real)
    assert agent_settings.name_servers(files) == ("192.0.2.53",)
    loaded = NetworkSettings(name_servers=("192.0.2.54",), nat=True)
    host_config = agent_settings.build_host_config(loaded, config(None), HOST)
    assert (host_config.nat, host_config.name_servers) == (True, ("192.0.2.54",))
    without_nat = agent_settings.build_host_config(
        msgspec.structs.replace(loaded, nat=False), config(None), HOST
    )
    assert without_nat.name_servers == ()
    dhcp_port = msgspec.structs.replace(GUEST, id=uuid(6, 1), owner="network:dhcp")
    interface = msgspec.structs.replace(GUEST, id=uuid(8, 1), owner="network:router_interface")
    for ports, is_forwarded in (((dhcp_port,), False), ((dhcp_port, interface), True)):
        network = msgspec.structs.replace(NETWORK, ports=ports, dhcp_port=dhcp_port.id)
        result = plan(msgspec.structs.replace(STATE, networks=(network,)), host_config)
        assert ("server=192.0.2.54" in result.services[NET].config) == is_forwarded


def test_machine_applies_nat_only_if_configured() -> None:
    """NAT covers only external networks that terminate on the machine."""
    subnet = Subnet(uuid(2, 9), "172.24.4.0/24", 4, "172.24.4.1")
    state = HostState("1", "here", (msgspec.structs.replace(PUBLIC, subnets=(subnet,)),))
    assert "masquerade" not in build_plan(state).spaces[MACHINE].tables[0].text
    result = build_plan(state, nat=True)
    assert result.nat == {"172.24.4.0/24"}
    settings = result.spaces[MACHINE].settings
    assert settings["ipv4/ip_forward"] == "1"
    assert (
        settings["netfilter/nf_conntrack_tcp_be_liberal"] == "1"
    )  # The machine must not reset tenant connections.
    text = result.spaces[MACHINE].tables[0].text
    assert "ip saddr 172.24.4.0/24 ip daddr != 172.24.4.0/24 masquerade" in text
    assert build_plan(state, nat=True, bridges={"public": "br-ex"}).nat == frozenset()


def test_neighbour_table_limits_are_raised(tmp_path: Path) -> None:
    """Limits are never lowered, and missing settings are left alone."""
    directory = tmp_path / "ipv4/neigh/default"
    directory.mkdir(parents=True)
    (directory / "gc_thresh3").write_text("1024")
    (directory / "gc_thresh2").write_text("1000000")
    assert prerequisites.raise_neighbour_limits(tmp_path) == ""
    assert (directory / "gc_thresh3").read_text() == "65536"
    assert (directory / "gc_thresh2").read_text() == "1000000"


def test_disabled_network_passes_no_traffic() -> None:
    """Its guests' ports are down too."""
    result = build_plan(
        msgspec.structs.replace(STATE, networks=(msgspec.structs.replace(NETWORK, up=False),))
    )
    assert not result.spaces[HOST].links[f"br{NET[:11]}"].up
    assert result.ports == {}


def test_conntrack_limit_is_estimated_from_memory_if_unknown() -> None:
    """The kernel creates its table with the first conntrack rule, after the agent has checked.

    Overestimating its size would make per-project shares ineffective.
    """
    sizes = [512 << 20, 2 << 30, 8 << 30]
    assert [agent_settings.default_conntrack_max(memory_bytes) for memory_bytes in sizes] == [
        4096,
        65_536,
        262_144,
    ]
