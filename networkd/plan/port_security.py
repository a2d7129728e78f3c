"""What a guest may send on its network, and how its packets are marked for the security groups. Pure.

One table of the bridge family in the host's namespace, ahead of br_netfilter, which hands IP packets to the inet family where
connections are tracked. A frame of a guarded port is ARP, IPv4 or IPv6 of its own addresses and allowed pairs, or it is dropped;
router advertisements, redirects and what goes to a DHCP client never pass. The upper half of a packet's mark says which port sent it,
the lower which one it goes to. A tap without rules passes nothing.

Metadata is told to an address, so no port at all, guarded or not, sends there from another than its own. Nor does any have more
than some MAC addresses: all hosts of a network learn each, and the kernel has no bound for them. And nothing leaves for a physical
network that would arrive at a node as a tunnel's frame.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_network
from types import MappingProxyType
from typing import NamedTuple

from networkd.contract import Network, Port
from networkd.plan import names, values
from networkd.plan.host_config import TUNNEL_PORT
from networkd.plan.network import METADATA
from networkd.plan.plan import Table

FAMILY, NAME = "bridge", "rs_guard"
PORTS_KEPT = (
    4096  # whose rules are remembered: most ports are in the next plan as they were in this one
)
MACS_MAX, MACS_S = 1024, 300  # of a port without port security; a bridge forgets them after as long
UNSPECIFIED = "0.0.0.0"  # noqa: S104 - the source of a DHCP client, not a listener
UNADDRESSED = (  # what a host may say before it has an address
    "{ nd-neighbor-solicit, nd-router-solicit, mld-listener-report, mld2-listener-report }"
)
HEADERS_BYTES = {"ip": 40, "ip6": 60}  # with TCP's own
PREAMBLE = """
chain prerouting { type filter hook prerouting priority -350; policy accept;
  meta mark set 0
  iifname vmap @senders
  iifname "tap*" drop
}
chain forward { type filter hook forward priority -350; policy accept;
  meta mark set meta mark & 0xffff0000
  oifname . ether daddr @elsewhere drop
  oifname vmap @receivers
  oifname vmap @widths
  oifname vmap @tunnels
  oifname "leg*" ether type != { arp, ip, ip6 } drop
  oifname "phy*" jump outward
}
chain client { udp sport 68 udp dport 67 drop
}
chain six { icmpv6 type { nd-router-advert, nd-redirect } drop
  udp dport 546 drop
}
"""


def sources(port: Port) -> dict[str, list[str]]:
    """What a port may send from: networks by MAC address. Raises ValueError."""
    own = values.mac(port.mac)
    found = {own: [values.cidr(one.address) for one in port.addresses]}
    for pair in port.pairs:
        found.setdefault(values.mac(pair.mac or own), []).append(values.cidr(pair.cidr))
    return found


def one_of(networks: list[str]) -> str:
    """The right side of a comparison with networks."""
    return networks[0] if len(networks) == 1 else "{ " + ", ".join(networks) + " }"


def _arp(number: int, allowed: Mapping[str, list[str]]) -> list[str]:
    lines = [f"chain a_{number} {{", "arp htype != 1 drop", "arp ptype != 0x0800 drop"]
    for mac, networks in allowed.items():
        addresses = one_of(values.collapsed([*networks, UNSPECIFIED], 4))
        lines.append(
            f"ether saddr {mac} arp saddr ether {mac} arp saddr ip {addresses} goto m_{number}"
        )
    return [*lines, "drop", "}"]


def _asking(port: Port) -> str:
    """Metadata is asked from the port's own address. Raises ValueError."""
    own = values.collapsed((one.address for one in port.addresses), 4)
    return f"ip daddr {METADATA} {f'ip saddr != {one_of(own)} ' if own else ''}drop"


def _four(number: int, allowed: Mapping[str, list[str]], port: Port) -> list[str]:
    lines = [f"chain f_{number} {{", "udp dport 68 drop", _asking(port)]
    for mac, networks in allowed.items():
        addresses = values.collapsed(networks, 4)
        if addresses:
            lines.append(f"ether saddr {mac} ip saddr {one_of(addresses)} goto m_{number}")
        lines.append(
            f"ether saddr {mac} ip saddr {UNSPECIFIED} udp sport 68 udp dport 67 goto m_{number}"
        )
    return [*lines, "drop", "}"]


def neighbour_target(network: str) -> str:
    """A match of the target of a neighbour advertisement (RFC 4861 section 4.4), which lies eight bytes into ICMPv6."""
    parsed = ip_network(network)
    if not parsed.prefixlen:
        return ""
    value = int(parsed.network_address) >> (128 - parsed.prefixlen)
    return f"@th,64,{parsed.prefixlen} {value:#x} "


def _six(number: int, allowed: Mapping[str, list[str]]) -> list[str]:
    lines = [f"chain s_{number} {{", "jump six"]
    for mac, networks in allowed.items():
        local = values.link_local(mac) + "/128"
        lines += [
            f"ether saddr {mac} icmpv6 type nd-neighbor-advert {neighbour_target(one)}goto n_{number}"
            for one in values.collapsed([*networks, local], 6)
        ]
    lines.append("icmpv6 type nd-neighbor-advert drop")
    lines += [f"goto n_{number}", "}", f"chain n_{number} {{"]
    for mac, networks in allowed.items():
        local = values.link_local(mac) + "/128"
        addresses = one_of(values.collapsed([*networks, local], 6))
        lines += [
            f"ether saddr {mac} ip6 saddr {addresses} goto m_{number}",
            f"ether saddr {mac} ip6 saddr :: icmpv6 type {UNADDRESSED} goto m_{number}",
        ]
    return [*lines, "drop", "}"]


@lru_cache(PORTS_KEPT)
def sending(number: int, port: Port) -> tuple[str, ...]:
    """The chains that a guarded port's frames pass. Raises ValueError."""
    allowed = sources(port)
    marking = [f"chain m_{number} {{", f"meta mark set {number << 16:#010x} accept", "}"]
    choice = (
        f"ether type vmap {{ arp : goto a_{number}, ip : goto f_{number}, ip6 : goto s_{number} }}"
    )
    entry = [f"chain p_{number} {{", choice, "drop", "}"]
    return (
        *marking,
        *_arp(number, allowed),
        *_four(number, allowed, port),
        *_six(number, allowed),
        *entry,
    )


@lru_cache(PORTS_KEPT)
def unguarded(number: int, port: Port) -> tuple[str, ...]:
    """The chains of frames from and to a port without port security. Raises ValueError."""
    return (
        f"set k_{number} {{ type ether_addr; size {MACS_MAX}; flags dynamic,timeout; timeout {MACS_S}s; }}",
        f"chain u_{number} {{",
        _asking(port),
        f"meta mark set {number << 16:#010x} update @k_{number} {{ ether saddr }} accept",
        "drop",
        "}",
        f"chain v_{number} {{",
        f"meta mark set meta mark | {number:#010x} accept",
        "}",
    )


def _routed(number: int) -> list[str]:
    """The chains that mark what a router sends and is sent: it pays for its connections as guests do."""
    return [
        f"chain u_{number} {{",
        f"meta mark set {number << 16:#010x} accept",
        "}",
        f"chain v_{number} {{",
        "ether type != { arp, ip, ip6 } drop",
        f"meta mark set meta mark | {number:#010x} accept",
        "}",
    ]


def _outward(nodes: Iterable[str], tunnel_port: int) -> list[str]:
    """The chain of what leaves for a physical network: no tunnel of a node is reached that way."""
    lines = ["chain outward {"]
    for version, header in ((4, "ip"), (6, "ip6")):
        if found := values.collapsed(
            (one for one in nodes if values.version(one) == version), version
        ):
            lines.append(f"{header} daddr {one_of(found)} udp dport {int(tunnel_port)} drop")
    return [*lines, "}"]


@lru_cache(PORTS_KEPT)
def receiving(number: int, port: Port) -> tuple[str, ...]:
    """The chain of frames that go to a guarded port: nobody else's, and nothing that the groups cannot see."""
    macs = one_of(sorted(sources(port)))
    return (
        f"chain t_{number} {{",
        f"ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00 ether daddr != {macs} drop",
        "ether type != { arp, ip, ip6 } drop",
        f"meta mark set meta mark | {number:#010x}",
        "accept",
        "}",
    )


def _narrow(widths: Mapping[str, int]) -> list[str]:
    """TCP asks for segments that fit into a tunnel, also of guests that have not heard how narrow it is: a bridge sends no errors."""
    lines = []
    for mtu in sorted(set(widths.values())):
        lines.append(f"chain w_{mtu} {{")
        for kind, headers in HEADERS_BYTES.items():
            opening = f"meta protocol {kind} tcp flags & (syn | rst) == syn"
            lines.append(f"{opening} tcp option maxseg size set {mtu - headers}")
        lines.append("}")
    return [
        *lines,
        *_map("widths", ((one, f"jump w_{mtu}") for one, mtu in sorted(widths.items()))),
    ]


def _map(name: str, elements: Iterable[tuple[str, str]]) -> list[str]:
    content = ", ".join(f'"{device}" : {verdict}' for device, verdict in elements)
    inside = f"elements = {{ {content} }}; " if content else ""
    return [f"map {name} {{ type ifname : verdict; {inside}}}"]


def _set(name: str, elements: Iterable[str]) -> list[str]:
    content = ", ".join(elements)
    inside = f"elements = {{ {content} }}; " if content else ""
    return [f"set {name} {{ type ifname . ether_addr; {inside}}}"]


class Tunnels(NamedTuple):
    """Between hosts: where they end and at which UDP port, and the MTU of each interface that leads into one."""

    nodes: frozenset[str] = frozenset()
    port: int = TUNNEL_PORT
    widths: Mapping[str, int] = MappingProxyType({})


ALONE = Tunnels()


def table(
    ports: Mapping[str, Port],
    numbers: Mapping[str, int],
    served: list[Network],
    tunnels: Tunnels = ALONE,
    legs: Iterable[str] = (),
    exits: Mapping[str, Iterable[str]] = MappingProxyType({}),
) -> Table:
    """The whole table: guests' ports of a host, networks that have DHCP here, tunnels, ports of routers; all ports with their numbers.

    `exits`: interfaces of each bridge that lead to no guest. What a client asks of DHCP stays on its host, where it is answered. A frame for a guest of this host goes to its tap alone, also while the
    bridge has not learned where that is: a copy that leaves elsewhere would have the kernel track a connection that the guest refuses, and
    take the guest's own for its answers. Raises ValueError.
    """
    elsewhere = (
        f'"{device}" . {values.mac(one.mac)}'
        for one in ports.values()
        for device in exits.get(names.bridge(one.network_id), ())
    )
    lines = [*_set("elsewhere", sorted(elsewhere)), *_outward(tunnels.nodes, tunnels.port)]
    lines += _narrow(tunnels.widths)
    senders, receivers = [], []
    for port_id, port in sorted(ports.items()):
        number = numbers[port_id]
        device = names.tap(port_id)
        if port.guarded:
            lines += sending(number, port) + receiving(number, port)
            senders.append((device, f"jump p_{number}"))
            receivers.append((device, f"goto t_{number}"))
        else:
            lines += unguarded(number, port)
            senders.append((device, f"goto u_{number}"))
            receivers.append((device, f"goto v_{number}"))
    for port_id in sorted(legs):
        number, device = numbers[port_id], names.leg(port_id)
        lines += _routed(number)
        senders.append((device, f"goto u_{number}"))
        receivers.append((device, f"goto v_{number}"))
    asking = [(names.vxlan(network.id), "goto client") for network in served]
    maps = _map("senders", senders) + _map("receivers", receivers) + _map("tunnels", sorted(asking))
    return Table(FAMILY, NAME, "\n".join([*maps, *lines]) + PREAMBLE)
