"""The plans of the hosts of a live-migrated guest."""

from __future__ import annotations

from msgspec.structs import replace

from networkd.contract import Address, HostState, Network, Port, Subnet, tap_name
from networkd.plan import names
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Plan
from networkd.plan.port_security import egress_chains
from networkd.plan.state import plan
from tests.support.network_states import uuid

NETWORK, SUBNET = uuid(1, 1), uuid(2, 1)


def port(number: int, owner: str, host: str) -> Port:
    addresses = (Address(SUBNET, f"10.0.0.{number}"),)
    mac = f"fa:16:3e:00:00:0{number}"
    return Port(uuid(3, number), NETWORK, mac, addresses, owner, host=host)


DHCP_PORTS = {
    "source": port(2, "network:dhcp", "source"),
    "target": port(3, "network:dhcp", "target"),
}
GUEST = port(4, "compute:nova", "source")


def plan_of(host: str, guest: Port) -> Plan:
    network = Network(
        NETWORK,
        "vxlan",
        1,
        subnets=(Subnet(SUBNET, "10.0.0.0/24", 4),),
        ports=(*DHCP_PORTS.values(), guest),
        dhcp_port=DHCP_PORTS[host].id,
    )
    return plan(HostState("1", host, (network,)), HostConfig("rs-x", tunnel_address="192.0.2.1"))


def test_both_hosts_wire_the_port_and_forward_to_the_other() -> None:
    local_only = f'"{names.vxlan(NETWORK)}" . {GUEST.mac}'
    assert local_only in plan_of("source", GUEST).spaces["rs-x"].tables[0].text
    for host in DHCP_PORTS:
        space = plan_of(host, replace(GUEST, migrating_to="target")).spaces["rs-x"]
        assert tap_name(GUEST.id) in space.links
        assert local_only not in space.tables[0].text


def test_target_answers_at_the_dhcp_address_of_the_source() -> None:
    moved = replace(GUEST, host="target", former_hosts=("source",))
    space = names.network_namespace("rs-x", NETWORK)
    assert "10.0.0.2/32" in plan_of("target", moved).spaces[space].addresses["lo"]
    assert "listen-address=10.0.0.2" in plan_of("target", moved).services[NETWORK].config
    assert tap_name(GUEST.id) not in plan_of("source", moved).spaces["rs-x"].links


def test_secured_port_sends_rarp_only_as_a_request_for_its_own_mac() -> None:
    [rule] = [line for line in egress_chains(1, GUEST) if "0x8035" in line]
    assert "@nh,0,64 0x1080006040003 @nh,64,48 0xfa163e000004 @nh,144,48 0xfa163e000004" in rule
