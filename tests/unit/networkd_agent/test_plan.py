"""What a state means: what is bad in itself is left out and reported, and never stops the rest."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from core.errors import Corrupt
from core.installation import Config, Installation
from networkd.agent import prerequisites
from networkd.agent import settings as agent_settings
from networkd.agent.metadata import safe_path
from networkd.contract import (
    Address,
    FloatingAddress,
    Forwarding,
    Group,
    HostState,
    Network,
    Port,
    Route,
    Router,
    RouterPort,
    Rule,
    Subnet,
)
from networkd.plan import underlay
from networkd.plan.host_config import HostConfig
from networkd.plan.metadata_ports import MetadataPorts
from networkd.plan.plan import MACHINE, Link, Listener, Plan, Space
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


def planned(state: HostState = STATE, **ground: object) -> Plan:
    return plan(state, HostConfig(HOST, **ground))


def test_tunnels_need_an_address() -> None:
    """A host alone has bridges and no tunnels; its own address is no peer."""
    tunnel = f"vx{NET[:11]}"
    assert tunnel not in planned().spaces[HOST].links
    found = planned(tunnel_address="192.0.2.1").spaces[HOST]
    assert found.links[tunnel].number == 1001
    assert found.floods == {tunnel: frozenset({"192.0.2.2"})}
    assert planned(tunnel_address="192.0.2.2").spaces[HOST].floods == {tunnel: frozenset()}


def test_a_port_that_cannot_be_is_left_out_and_reported() -> None:
    """Its neighbours are not."""
    bad = msgspec.structs.replace(GUEST, id=uuid(5, 2), mac="nothing")
    network = msgspec.structs.replace(NETWORK, ports=(GUEST, bad))
    found = planned(msgspec.structs.replace(STATE, networks=(network,)))
    assert list(found.faults) == [bad.id]
    assert list(found.ports) == [GUEST.id]


def test_a_network_that_cannot_be_is_left_out_and_reported() -> None:
    """With its ports; the others stay."""
    bad = Network(uuid(1, 2), "vxlan", 1 << 24)
    state = msgspec.structs.replace(STATE, networks=(bad, NETWORK))
    found = planned(state, tunnel_address="192.0.2.1")
    assert list(found.faults) == [bad.id]
    assert f"br{NET[:11]}" in found.spaces[HOST].links


def test_a_network_or_router_that_cannot_be_changed_stays_as_it_was() -> None:
    """With its guests, while the others change; and it says so."""
    leg = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),))
    router = Router(uuid(4, 1), ports=(leg,))
    before = planned(msgspec.structs.replace(STATE, routers=(router,)))
    odd = msgspec.structs.replace(leg, mac="nothing")
    state = msgspec.structs.replace(
        STATE,
        networks=(msgspec.structs.replace(NETWORK, mtu=7),),
        routers=(msgspec.structs.replace(router, ports=(odd,)),),
    )
    found = plan(state, HostConfig(HOST), before.things)
    assert found.faults.keys() == {NET, router.id}
    assert found.spaces == before.spaces
    assert found.things == before.things
    assert planned(state).ports == {}


OUTER = RouterPort(uuid(9, 1), uuid(1, 9), "fa:16:3e:00:00:aa", (("203.0.113.9", 24),))
INNER = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),))
PUBLIC = Network(uuid(1, 9), "flat", 0, "public", 1500, external=True)


def routed(**more: object) -> tuple[Plan, Space, str]:
    """A host with a router between the two; the router's namespace and what the names of its legs begin with."""
    router = Router(uuid(4, 1), ports=(INNER,), gateway=OUTER, **more)
    found = planned(HostState("1", "here", (NETWORK, PUBLIC), (router,)))
    return found, found.spaces[found.routers[router.id]], f"port{INNER.port_id[:11]}"


def test_one_odd_part_of_a_router_does_not_take_the_others_along() -> None:
    """The fault stands under its own id, and the router goes on."""
    good = Forwarding(uuid(11, 1), "203.0.113.60", "tcp", (22, 22), "10.0.0.5", (22, 22))
    odd = Forwarding(uuid(11, 2), "203.0.113.60", "tcp", (80, 90), "10.0.0.5", (80, 81))
    lost = FloatingAddress(uuid(10, 1), "203.0.113.50", "nowhere")
    wrong = Route("nonsense", "10.0.0.9")
    found, space, _ = routed(forwardings=(good, odd), floating=(lost,), routes=(wrong,))
    assert found.faults.keys() == {odd.id, lost.id, uuid(4, 1)}
    assert "dport 22 dnat ip to 10.0.0.5:22" in space.tables[0].text


def test_many_outer_ports_may_lead_to_one_inner_port() -> None:
    """As the API takes it."""
    one = Forwarding(uuid(11, 1), "203.0.113.60", "tcp", (8000, 8010), "10.0.0.5", (80, 80))
    found, space, _ = routed(forwardings=(one,))
    assert not found.faults
    assert "th dport 8000-8010 dnat ip to 10.0.0.5:80" in space.tables[0].text


def test_a_route_to_a_subnet_of_the_router_leaves_the_kernels_own_where_it_is() -> None:
    """Its two halves go before it; a route to one of the halves goes before these."""
    routes = (Route("10.0.0.0/24", "10.0.0.9"), Route("10.0.0.0/25", "10.0.0.7"))
    _, space, leg = routed(routes=routes)
    assert space.paths == {
        Way("10.0.0.0/25", "10.0.0.7", leg),
        Way("10.0.0.128/25", "10.0.0.9", leg, on_link=True),
    }


def test_an_extra_default_route_goes_before_the_gateways() -> None:
    """It is what the API shows; several next hops share it."""
    hops = ("10.0.0.8", "10.0.0.9")
    routes = tuple(Route("0.0.0.0/0", hop) for hop in hops)
    _, space, leg = routed(routes=routes, gateway_addresses=("203.0.113.1",))
    assert space.paths == {Way("0.0.0.0/0", hop, leg) for hop in hops}
    _, plain, _ = routed(gateway_addresses=("203.0.113.1",))
    assert [one.via for one in plain.paths] == ["203.0.113.1"]


def test_what_fits_between_hosts_is_found() -> None:
    """The interface at which tunnels end, or what the operator says; of a bridge, what it leads to beside ourselves."""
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


def test_a_rule_that_cannot_be_is_left_out_and_reported() -> None:
    """The others of its group count."""
    rules = (Rule("ingress", "IPv4", "nonsense"), Rule("ingress", "IPv4", "tcp", 22, 22))
    found = planned(msgspec.structs.replace(STATE, groups=(Group(GROUP, rules=rules),)))
    assert list(found.faults) == [GROUP]
    text = found.spaces[HOST].tables[1].text
    assert "th dport 22 accept" in text
    assert "nonsense" not in text


def test_a_guest_of_another_host_has_no_tap_here() -> None:
    """Nor has a port that nobody uses, or one of the network's own."""
    for change in ({"host": "there"}, {"owner": ""}, {"owner": "network:dhcp"}):
        network = msgspec.structs.replace(
            NETWORK, ports=(msgspec.structs.replace(GUEST, **change),)
        )
        found = planned(msgspec.structs.replace(STATE, networks=(network,)))
        assert not any(name.startswith("tap") for name in found.spaces[HOST].links)


def test_a_physical_network_ends_in_the_machine_or_in_a_bridge_of_it() -> None:
    """The machine holds the gateway's address of an external network, unless a bridge carries it."""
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
    machine = planned(state).spaces[MACHINE]
    (link,) = machine.links.values()
    assert machine.addresses == {link.name: frozenset({"172.24.4.1/24"})}
    bridged = planned(state, bridges={"public": "br-ex"}).spaces[MACHINE]
    assert [one.master for one in bridged.links.values()] == ["br-ex"]
    assert set(bridged.addresses.values()) == {frozenset()}


def test_a_router_has_the_legs_whose_networks_are_known() -> None:
    """And routes that a leg leads to."""
    leg = RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:ff", (("10.0.0.1", 24),), ("10.0.0.0/24",))
    lost = RouterPort(uuid(8, 2), uuid(1, 5), "fa:16:3e:00:00:fe", (("10.5.0.1", 24),))
    router = Router(uuid(4, 1), ports=(leg, lost))
    found = planned(msgspec.structs.replace(STATE, routers=(router,)))
    space = found.spaces[f"{HOST}-r-{router.id[:8]}"]
    assert list(space.links) == [f"port{leg.port_id[:11]}"]
    assert leg.port_id in found.ports
    assert found.listeners == {leg.port_id: Listener(space.name, *space.links, NET)}


def test_who_asks_is_found_by_network_and_address() -> None:
    """Addresses in other forms count, other networks and ports of the cloud's own do not."""
    dhcp = Port(uuid(6, 1), NET, "fa:16:3e:00:00:fe", (Address(SUB, "10.0.0.2"),), "network:dhcp")
    network = msgspec.structs.replace(NETWORK, ports=(GUEST, dhcp))
    askers = MetadataPorts(msgspec.structs.replace(STATE, networks=(network,)))
    assert askers.owner(NET, "10.0.0.5") == GUEST.id
    assert askers.owner(uuid(1, 2), "10.0.0.5") is None
    assert askers.owner(NET, "10.0.0.2") is None
    assert askers.owner(NET, "nonsense") is None


@pytest.mark.parametrize("path", ["/../x", "/a/%2e%2e/b", "/a/..%2fb", "/a\\..\\b", "/./a", "x"])
def test_paths_stay_below_the_ports_own(path: str) -> None:
    """In no spelling a way up."""
    assert not safe_path(path)
    assert safe_path("/openstack/latest/meta_data.json")
    assert safe_path("/")


def config(listen: str | None) -> Config:
    return Config("i", "127.0.0.1", 1, 2, "r", (), 1, "n", cluster_listen=listen)


def test_tunnels_use_the_nodes_address_unless_told_otherwise(tmp_path: Path) -> None:
    """A file with nonsense is refused in plain words."""
    nothing = agent_settings.load(tmp_path)
    assert agent_settings.tunnel_address(nothing, config(None)) == ""
    assert agent_settings.tunnel_address(nothing, config("192.0.2.7:7000")) == "192.0.2.7"
    assert agent_settings.tunnel_address(nothing, config("[2001:db8::1]:7000")) == "2001:db8::1"
    assert agent_settings.tunnel_address(nothing, config("node-1:7000")) == ""
    assert agent_settings.tunnel_address(nothing, config("0.0.0.0:7000")) == ""
    assert agent_settings.tunnel_address(nothing, config("127.0.0.1:7000")) == ""
    path = tmp_path / agent_settings.FILE
    path.write_text('{"tunnel_address": "192.0.2.9", "bridges": {"public": "br-ex"}}')
    found = agent_settings.ground(agent_settings.load(tmp_path), config("192.0.2.7:1"), HOST)
    assert found == HostConfig(
        HOST,
        tunnel_address="192.0.2.9",
        bridges={"public": "br-ex"},
        tracked_max=agent_settings.tracked_max(),
    )
    installation = Installation(tmp_path)
    assert agent_settings.closed(installation, config(None)) == ()
    (tmp_path / "block").mkdir()
    (tmp_path / agent_settings.VOLUMES_PORT).write_text("40000")
    near = msgspec.structs.replace(config("192.0.2.7:7100"), api_port=7110)
    found_ports = agent_settings.closed(installation, near)
    assert found_ports == ((7100, 7109), (7111, 7228), (40000, 40000))
    for text in ("{", '{"unknown": 1}', '{"tunnel_device": "a b"}', '{"tunnel_address": "x"}'):
        path.write_text(text)
        with pytest.raises(Corrupt):
            agent_settings.load(tmp_path)


def test_guests_ask_the_name_servers_that_the_machine_has_now(tmp_path: Path) -> None:
    """A laptop that has met another network; while it is in none, the last ones stay."""
    file, own = tmp_path / "resolv.conf", HostConfig("rs-1", nat=True, name_servers=("192.0.2.1",))
    told = agent_settings.Settings(nat=True)
    assert agent_settings.follow_names(own, told, [file]) == own
    file.write_text("nameserver 192.0.2.2\n")
    assert agent_settings.follow_names(own, told, [file]).name_servers == ("192.0.2.2",)
    for other in (
        agent_settings.Settings(nat=True, name_servers=("192.0.2.1",)),
        agent_settings.Settings(),
    ):
        assert agent_settings.follow_names(own, other, [file]) == own


def test_the_worlds_names_are_asked_of_the_machines_own_servers(tmp_path: Path) -> None:
    """The first file that names any which others than the machine itself can reach; only where guests are let out, and have a router."""
    local, real = tmp_path / "resolv.conf", tmp_path / "resolved"
    local.write_text("nameserver 127.0.0.53\n")
    real.write_text("search a\nnameserver 192.0.2.53\nnameserver 2001:db8::53\n")
    files = (tmp_path / "none", local, real)
    assert agent_settings.name_servers(files) == ("192.0.2.53",)
    agent_settings.save(tmp_path, agent_settings.Settings(name_servers=("192.0.2.54",), nat=True))
    known = agent_settings.load(tmp_path)
    ground = agent_settings.ground(known, config(None), HOST)
    assert (ground.nat, ground.name_servers) == (True, ("192.0.2.54",))
    closed = agent_settings.ground(msgspec.structs.replace(known, nat=False), config(None), HOST)
    assert closed.name_servers == ()
    own = msgspec.structs.replace(GUEST, id=uuid(6, 1), owner="network:dhcp")
    leg = msgspec.structs.replace(GUEST, id=uuid(8, 1), owner="network:router_interface")
    for ports, asked in (((own,), False), ((own, leg), True)):
        network = msgspec.structs.replace(NETWORK, ports=ports, dhcp_port=own.id)
        found = plan(msgspec.structs.replace(STATE, networks=(network,)), ground)
        assert ("server=192.0.2.54" in found.services[NET].config) == asked


def test_the_machine_translates_where_its_operator_wants_it() -> None:
    """External networks that end in it, and nothing else."""
    subnet = Subnet(uuid(2, 9), "172.24.4.0/24", 4, "172.24.4.1")
    state = HostState("1", "here", (msgspec.structs.replace(PUBLIC, subnets=(subnet,)),))
    assert "masquerade" not in planned(state).spaces[MACHINE].tables[0].text
    found = planned(state, nat=True)
    assert found.nat == {"172.24.4.0/24"}
    settings = found.spaces[MACHINE].settings
    assert settings["ipv4/ip_forward"] == "1"
    assert (
        settings["netfilter/nf_conntrack_tcp_be_liberal"] == "1"
    )  # the machine resets nobody's connection
    text = found.spaces[MACHINE].tables[0].text
    assert "ip saddr 172.24.4.0/24 ip daddr != 172.24.4.0/24 masquerade" in text
    assert planned(state, nat=True, bridges={"public": "br-ex"}).nat == frozenset()


def test_the_kernels_table_of_neighbours_gets_room(tmp_path: Path) -> None:
    """Bounds are raised and never lowered; a namespace that has none is left alone."""
    directory = tmp_path / "ipv4/neigh/default"
    directory.mkdir(parents=True)
    (directory / "gc_thresh3").write_text("1024")
    (directory / "gc_thresh2").write_text("1000000")
    assert prerequisites.make_room(tmp_path) == ""
    assert (directory / "gc_thresh3").read_text() == "65536"
    assert (directory / "gc_thresh2").read_text() == "1000000"


def test_nothing_passes_a_network_that_is_down() -> None:
    """Its guests' ports are not up either."""
    found = planned(
        msgspec.structs.replace(STATE, networks=(msgspec.structs.replace(NETWORK, up=False),))
    )
    assert not found.spaces[HOST].links[f"br{NET[:11]}"].up
    assert found.ports == {}


def test_a_kernel_that_does_not_say_tracks_what_it_has_memory_for() -> None:
    """Its table is made with the first rule that asks for it, after the agent has looked; shares of a larger one would be no shares."""
    sizes = [512 << 20, 2 << 30, 8 << 30]
    assert [agent_settings.first_tracked_max(one) for one in sizes] == [4096, 65_536, 262_144]
