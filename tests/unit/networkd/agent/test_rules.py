"""Tests for the rules generated from ports, groups and routers.

The tests in tests/system/ verify the rules with real frames.
"""

from __future__ import annotations

import re

import pytest

from networkd.contract import (
    Address,
    AllowedPair,
    FloatingIp,
    Forwarding,
    Group,
    Network,
    Port,
    Router,
    RouterPort,
    Rule,
)
from networkd.plan import conntrack_limits, groups, host_firewall, nat, port_security, reverse_path
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import VXLAN, Link
from tests.support.network_states import uuid

MAC = "fa:16:3e:00:00:01"
PORT = Port(uuid(5, 1), uuid(1, 1), MAC, (Address(uuid(2, 1), "10.0.0.5"),), "compute:nova")
GROUP = uuid(7, 1)


def test_port_may_send_from_its_addresses_and_pairs() -> None:
    """An address pair without a MAC uses the port's MAC."""
    pairs = (AllowedPair("", "10.0.0.6"), AllowedPair("fa:16:3e:00:00:02", "10.9.0.0/16"))
    port = Port(PORT.id, PORT.network_id, "FA:16:3E:00:00:01", PORT.addresses, pairs=pairs)
    assert port_security.sources(port) == {
        MAC: ["10.0.0.5/32", "10.0.0.6/32"],
        "fa:16:3e:00:00:02": ["10.9.0.0/16"],
    }


def test_tap_without_rules_drops_everything() -> None:
    """The final rule drops unknown taps.

    A port without port security is accepted by name and marked.
    """
    text = port_security.table({PORT.id: PORT}, {PORT.id: 7}, []).text
    assert 'iifname vmap @senders\n  iifname "tap*" drop' in text
    assert f'"tap{PORT.id[:11]}" : jump p_7' in text
    unsecured_port = Port(PORT.id, PORT.network_id, MAC, port_security=False)
    text = port_security.table({PORT.id: unsecured_port}, {PORT.id: 7}, []).text
    assert f'"tap{PORT.id[:11]}" : goto u_7' in text
    assert "meta mark set 0x00070000 update @k_7 { ether saddr } accept\ndrop\n}" in text


def test_neighbour_targets_are_matched_by_prefix() -> None:
    """The match covers as many leading bits of the target as the prefix length."""
    assert port_security.neighbour_target("2001:db8::/32") == "@th,64,32 0x20010db8 "
    assert port_security.neighbour_target("::/0") == ""


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        (Rule("egress", "IPv4"), "meta nfproto ipv4 "),
        (
            Rule("ingress", "IPv4", "tcp", 22, 22, ("192.0.2.0/24",)),
            "meta nfproto ipv4 ip saddr 192.0.2.0/24 meta l4proto 6 th dport 22 ",
        ),
        (
            Rule("egress", "IPv6", "UDP", 1, 9, ("2001:db8::/32",)),
            "meta nfproto ipv6 ip6 daddr 2001:db8::/32 meta l4proto 17 th dport 1-9 ",
        ),
        (
            Rule("ingress", "IPv4", "icmp", 8, 0),
            "meta nfproto ipv4 meta l4proto 1 icmp type 8 icmp code 0 ",
        ),
        (
            Rule("ingress", "IPv6", "icmp", 128),
            "meta nfproto ipv6 meta l4proto 58 icmpv6 type 128 ",
        ),
        (Rule("ingress", "IPv6", "ipv6-route"), "meta nfproto ipv6 ip6 nexthdr 43 "),
        (Rule("ingress", "IPv4", "112"), "meta nfproto ipv4 meta l4proto 112 "),
        (Rule("ingress", "IPv4", remote_cidrs=("0.0.0.0/0",)), "meta nfproto ipv4 "),
        (Rule("ingress", "IPv4", remote_cidrs=("::/0",)), None),
        (Rule("ingress", "IPv4", remote_group=uuid(7, 9)), None),
        (
            Rule("ingress", "IPv4", remote_group=GROUP),
            f"meta nfproto ipv4 ip saddr @m4_{GROUP.replace('-', '_')} ",
        ),
        (Rule("ingress", "IPv6", remote_group=GROUP), None),
    ],
)
def test_rules_become_matches(rule: Rule, text: str | None) -> None:
    """A result of None matches nothing, so an empty remote group does not mean any source."""
    assert groups.match(rule, {GROUP: ["10.0.0.5"]}) == text


@pytest.mark.parametrize(
    "rule",
    [
        Rule("ingress", "IPX"),
        Rule("ingress", "IPv4", "tcp; accept"),
        Rule("ingress", "IPv4", "256"),
        Rule("ingress", "IPv4", "tcp", 9, 1),
        Rule("ingress", "IPv4", "tcp", 1, 70_000),
        Rule("ingress", "IPv4", "icmp", 256),
        Rule("ingress", "IPv4", remote_cidrs=("10.0.0.0/8 accept",)),
    ],
)
def test_invalid_rule_raises_value_error(rule: Rule) -> None:
    """The plan then skips the rule and reports it."""
    with pytest.raises(ValueError):
        groups.match(rule, {})


@pytest.mark.parametrize(
    ("rule", "found"),
    [
        (Rule("egress", "IPv4"), ["meta nfproto ipv4 "]),
        (
            Rule("ingress", "IPv4", "tcp", 22, 22, ("192.0.2.0/24",)),
            [
                "meta nfproto ipv4 ct original ip saddr 192.0.2.0/24 meta l4proto 6 th sport 22 ",
                (
                    "meta nfproto ipv4 ct original ip saddr 192.0.2.0/24 ct state related "
                    "ct original protocol 6 "
                ),
            ],
        ),
        (Rule("egress", "IPv6", "udp"), ["meta nfproto ipv6 ct original protocol 17 "]),
        (
            Rule("egress", "IPv6", "icmp", 128),
            [
                "meta nfproto ipv6 meta l4proto 58 icmpv6 type 129 ",
                "meta nfproto ipv6 ct state related ct original protocol 58 ",
            ],
        ),
        (Rule("ingress", "IPv4", "icmp", 3), []),
        (Rule("ingress", "IPv6", "ipv6-route"), ["meta nfproto ipv6 ip6 nexthdr 43 "]),
        (Rule("ingress", "IPv4", remote_group=uuid(7, 9)), []),
    ],
)
def test_replies_match_the_rule_that_allowed_the_connection(rule: Rule, found: list[str]) -> None:
    """Matches use the connection's original direction.

    An ICMP error belongs to its connection, regardless of the sender.
    """
    assert groups.return_traffic_matches(rule, {GROUP: ["10.0.0.5"]}) == found


def test_only_stateful_groups_allow_replies() -> None:
    """A port with a stateless group is filtered packet by packet."""
    stateful_group, other = Group(GROUP), Group(GROUP, stateful=False)
    name = GROUP.replace("-", "_")
    reply_rule = f"ct direction reply ct mark & 0x7fff0000 == 0x00010000 jump be_{name}"
    assert reply_rule in groups.port_chain(1, "ingress", [stateful_group], PORT)
    stateless_chain = groups.port_chain(1, "ingress", [stateful_group, other], PORT)
    assert not any("ct " in line for line in stateless_chain)
    assert groups.port_chain(1, "ingress", [], PORT)[-2] == "drop"


def test_connections_to_a_removed_address_are_dropped() -> None:
    """The check uses the port's addresses and pairs for each family.

    With no address in a family, all its established traffic is dropped.
    """
    lines = groups.port_chain(1, "ingress", [], PORT)
    assert "ct state established,related ip daddr != 10.0.0.5/32 drop" in lines
    assert "ct state established,related ip6 daddr != fe80::f816:3eff:fe00:1/128 drop" in lines
    bare = Port(PORT.id, PORT.network_id, MAC)
    assert "ct state established,related meta nfproto ipv4 drop" in groups.port_chain(
        1, "ingress", [], bare
    )


@pytest.mark.parametrize("tracked_max", [1, 100, 65_536, 262_144, 1 << 21, 1 << 30])
def test_project_gets_at_most_an_eighth_of_conntrack_entries(tracked_max: int) -> None:
    """Connections are counted in buckets selected by a mask, for any table size."""
    text = conntrack_limits.table({PORT.id: PORT}, {PORT.id: 7}, [], tracked_max).text
    match = re.search(r"size (\d+);.*ct id & (0x[0-9a-f]+) ct count over (\d+) ", text, re.DOTALL)
    assert match is not None
    bucket_count, mask, bucket_limit = int(match[1]), int(match[2], 16), int(match[3])
    assert mask == bucket_count - 1
    assert bucket_count & mask == 0
    assert tracked_max // 16 <= bucket_count * bucket_limit <= max(tracked_max // 8, 1)


def test_port_forwarding_rules_for_single_ports_and_ranges() -> None:
    """Identical ranges keep their ports, and shifted ranges use a map.

    Mismatched sizes are rejected.
    """

    def rule(outside: tuple[int, int], inside: tuple[int, int], protocol: str = "tcp") -> str:
        forwarding = Forwarding("id", "203.0.113.9", protocol, outside, "10.0.0.5", inside)
        return nat.forwarding_rule(forwarding)

    start = "ip daddr 203.0.113.9 meta l4proto tcp "
    assert rule((80, 80), (8080, 8080)) == f"{start}th dport 80 dnat ip to 10.0.0.5:8080"
    assert rule((80, 90), (80, 90)) == f"{start}th dport 80-90 dnat ip to 10.0.0.5"
    pairs = "{ 80 : 10.0.0.5 . 90, 81 : 10.0.0.5 . 91 }"
    assert rule((80, 81), (90, 91)) == f"{start}dnat ip to th dport map {pairs}"
    assert rule((80, 90), (22, 22)) == f"{start}th dport 80-90 dnat ip to 10.0.0.5:22"
    for bad in [((1, 2), (1, 3)), ((2, 1), (2, 1)), ((0, 0), (0, 0))]:
        with pytest.raises(ValueError, match="range"):
            rule(*bad)
    with pytest.raises(ValueError, match="protocol"):
        rule((1, 1), (1, 1), "tcp accept")


def test_router_without_snat_allows_inbound_connections() -> None:
    """Routed networks use enable_snat=false, and floating IPs still work there."""
    gateway = RouterPort(uuid(9, 1), uuid(1, 9), MAC, (("203.0.113.10", 24),))
    floating = (
        FloatingIp("b", "203.0.113.51", "10.0.0.5"),
        FloatingIp("a", "203.0.113.50", "10.0.0.5"),
    )
    router = Router(uuid(4, 1), gateway=gateway, translate=False, floating=floating)
    text = nat.table(router).text
    assert "ct state new ct status ! dnat" not in text
    assert "ip saddr != 203.0.113.10" not in text
    # Of two floating IPs, the lower one is used for SNAT.
    assert "10.0.0.5 : 203.0.113.50" in text
    with_snat = nat.table(Router(uuid(4, 1), gateway=gateway)).text
    assert "ct state new ct status ! dnat" in with_snat
    assert "snat ip to 203.0.113.10" in with_snat
    assert "oifname" not in nat.table(Router(uuid(4, 1))).text


def test_interface_rejects_sources_from_other_tenants_networks() -> None:
    """An interface always accepts its own network's addresses.

    It accepts others only if a route leads back, and never from a network of another or unknown
    project.
    """
    networks = {
        uuid(1, number): Network(uuid(1, number), "vxlan", number, project_id=project)
        for number, project in enumerate(("a", "a", "b", ""))
    }
    interfaces = [
        RouterPort(uuid(8, number), network, MAC, ((f"10.{number}.0.1", 24),))
        for number, network in enumerate(networks)
    ]
    text = "\n".join(reverse_path.lines(interfaces, networks))
    chains = [part.split("\n}")[0].splitlines()[1:] for part in text.split("chain ")[1:5]]
    reverse_path_check = "fib saddr . iif oif missing drop"
    assert chains[0] == [
        "ip saddr 10.0.0.0/24 accept",
        "ip saddr { 10.2.0.0/24, 10.3.0.0/24 } drop",
        reverse_path_check,
    ]
    assert chains[2][1] == "ip saddr { 10.0.0.0/24, 10.1.0.0/24, 10.3.0.0/24 } drop"
    assert chains[3][1] == "ip saddr { 10.0.0.0/24, 10.1.0.0/24, 10.2.0.0/24 } drop"


def test_tunnel_traffic_is_accepted_only_from_network_peers() -> None:
    """Packets must arrive on the configured device or pass a reverse path check.

    A single node has no tunnels to protect.
    """
    link = Link("vx1", VXLAN, 1450, number=1001, local="192.0.2.1", port=4789)
    host_config = HostConfig("rs-12345678", tunnel_address="192.0.2.1")
    peers = {"vx1": frozenset({"192.0.2.2", "2001:db8::2"})}
    text = host_firewall.table(host_config, {"vx1": link}, peers).text
    assert "elements = { 192.0.2.2 . 192.0.2.1 . 0x3e9 };" in text
    assert "udp dport 4789 @th,96,24 @numbers goto tunnels" in text
    assert text.count("fib saddr . iif oif missing drop") == 2
    with_device = HostConfig("rs-12345678", tunnel_address="192.0.2.1", tunnel_device="eth1")
    assert 'iifname != "eth1" drop' in host_firewall.table(with_device, {"vx1": link}, peers).text
    assert "tunnels" not in host_firewall.table(HostConfig("rs-12345678"), {}, {}).text
