"""Anti-spoofing rules for guest ports, and packet marks for security groups. Pure.

The rules form one bridge table in the host's namespace. It runs before br_netfilter, which passes
IP packets to the inet family for connection tracking. The upper half of a packet's mark identifies
the sending port, and the lower half the receiving port. A tap without rules passes no traffic.

A port with port security may send only ARP, IPv4 and IPv6 from its own addresses and allowed
address pairs, and RARP requests for its own MAC, which no secured port receives. It can never send
router advertisements, redirects or packets to DHCP clients.

Three rules apply regardless of port security:

- Metadata requests must come from the port's own address, because that address identifies the
  guest.
- The number of source MACs is limited, because every host of the network learns each one and the
  kernel sets no limit.
- Router claims, and packets that would reach a node as tunnel frames, cannot leave for a physical
  network.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_network
from types import MappingProxyType
from typing import NamedTuple

from core.settings.network import TUNNEL_PORT
from networkd.contract import Network, Port
from networkd.plan import names, values
from networkd.plan.network import METADATA
from networkd.plan.plan import CLAIM_ETHERTYPE, Table

FAMILY, NAME = "bridge", "rs_guard"
PORT_CACHE_SIZE = (
    # Size of the per-port rule cache. Most ports are unchanged from one plan to the next.
    4096
)
# MAC limit and timeout for a port without port security. The timeout matches the bridge's ageing
# time.
MACS_MAX, MAC_TIMEOUT_S = 1024, 300
UNSPECIFIED = "0.0.0.0"  # noqa: S104 - the source of a DHCP client, not a listener
UNADDRESSED = (  # ICMPv6 types that a host may send before it has an address.
    "{ nd-neighbor-solicit, nd-router-solicit, mld-listener-report, mld2-listener-report }"
)
RARP = 0x8035
RARP_REQUEST = 0x0001_0800_06_04_0003  # Ethernet, IPv4, their address lengths, and the opcode.
RARP_BYTES_MAX = 64  # QEMU pads its announcement to the minimum Ethernet frame.
HEADERS_BYTES = {"ip": 40, "ip6": 60}  # Includes the TCP header.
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
    """Return a port's allowed source networks by MAC. Bad values raise ValueError."""
    port_mac = values.mac(port.mac)
    by_mac = {port_mac: [values.cidr(fixed_ip.address) for fixed_ip in port.addresses]}
    for pair in port.pairs:
        by_mac.setdefault(values.mac(pair.mac or port_mac), []).append(values.cidr(pair.cidr))
    return by_mac


def nft_operand(networks: list[str]) -> str:
    """Format networks as the right-hand side of an nft match."""
    return networks[0] if len(networks) == 1 else "{ " + ", ".join(networks) + " }"


def _arp(number: int, allowed: Mapping[str, list[str]]) -> list[str]:
    lines = [f"chain a_{number} {{", "arp htype != 1 drop", "arp ptype != 0x0800 drop"]
    for mac, networks in allowed.items():
        addresses = nft_operand(values.collapsed([*networks, UNSPECIFIED], 4))
        lines.append(
            f"ether saddr {mac} arp saddr ether {mac} arp saddr ip {addresses} goto m_{number}"
        )
    return [*lines, "drop", "}"]


def _metadata_source_rule(port: Port) -> str:
    """Return the rule that drops a port's metadata requests unless they come from its fixed IPs.

    Raises:
        ValueError: An address is invalid.
    """
    addresses = values.collapsed((fixed_ip.address for fixed_ip in port.addresses), 4)
    return (
        f"ip daddr {METADATA} {f'ip saddr != {nft_operand(addresses)} ' if addresses else ''}drop"
    )


def _ipv4_chain(number: int, allowed: Mapping[str, list[str]], port: Port) -> list[str]:
    lines = [f"chain f_{number} {{", "udp dport 68 drop", _metadata_source_rule(port)]
    for mac, networks in allowed.items():
        addresses = values.collapsed(networks, 4)
        if addresses:
            lines.append(f"ether saddr {mac} ip saddr {nft_operand(addresses)} goto m_{number}")
        lines.append(
            f"ether saddr {mac} ip saddr {UNSPECIFIED} udp sport 68 udp dport 67 goto m_{number}"
        )
    return [*lines, "drop", "}"]


def neighbour_target(network: str) -> str:
    """Return a match on the target of a neighbour advertisement.

    The target is eight bytes into the ICMPv6 message (RFC 4861 section 4.4).
    """
    parsed = ip_network(network)
    if not parsed.prefixlen:
        return ""
    value = int(parsed.network_address) >> (128 - parsed.prefixlen)
    return f"@th,64,{parsed.prefixlen} {value:#x} "


def _ipv6_chain(number: int, allowed: Mapping[str, list[str]]) -> list[str]:
    lines = [f"chain s_{number} {{", "jump six"]
    for mac, networks in allowed.items():
        local = values.link_local(mac) + "/128"
        lines += [
            (
                f"ether saddr {mac} icmpv6 type nd-neighbor-advert {neighbour_target(prefix)}goto "
                f"n_{number}"
            )
            for prefix in values.collapsed([*networks, local], 6)
        ]
    lines.append("icmpv6 type nd-neighbor-advert drop")
    lines += [f"goto n_{number}", "}", f"chain n_{number} {{"]
    for mac, networks in allowed.items():
        local = values.link_local(mac) + "/128"
        addresses = nft_operand(values.collapsed([*networks, local], 6))
        lines += [
            f"ether saddr {mac} ip6 saddr {addresses} goto m_{number}",
            f"ether saddr {mac} ip6 saddr :: icmpv6 type {UNADDRESSED} goto m_{number}",
        ]
    return [*lines, "drop", "}"]


@lru_cache(PORT_CACHE_SIZE)
def egress_chains(number: int, port: Port) -> tuple[str, ...]:
    """Return the chains for frames from a port with port security.

    Raises:
        ValueError: A MAC or address is invalid.
    """
    allowed = sources(port)
    marking = [f"chain m_{number} {{", f"meta mark set {number << 16:#010x} accept", "}"]
    choice = (
        f"ether type vmap {{ arp : goto a_{number}, ip : goto f_{number}, ip6 : goto s_{number} }}"
    )
    # QEMU announces a live-migrated guest with RARP, from which the bridges learn its new host.
    mac = values.mac(port.mac)
    mac_number = f"0x{mac.replace(':', '')}"
    announcement = (
        f"ether type {RARP:#x} ether saddr {mac} meta length <= {RARP_BYTES_MAX} "
        f"@nh,0,64 {RARP_REQUEST:#x} @nh,64,48 {mac_number} @nh,144,48 {mac_number} goto m_{number}"
    )
    entry = [f"chain p_{number} {{", choice, announcement, "drop", "}"]
    return (
        *marking,
        *_arp(number, allowed),
        *_ipv4_chain(number, allowed, port),
        *_ipv6_chain(number, allowed),
        *entry,
    )


@lru_cache(PORT_CACHE_SIZE)
def unsecured_port_chains(number: int, port: Port) -> tuple[str, ...]:
    """Return the chains for frames from and to a port without port security.

    Raises:
        ValueError: An address is invalid.
    """
    return (
        (
            f"set k_{number} {{ type ether_addr; size {MACS_MAX}; flags dynamic,timeout; timeout "
            f"{MAC_TIMEOUT_S}s; }}"
        ),
        f"chain u_{number} {{",
        _metadata_source_rule(port),
        f"meta mark set {number << 16:#010x} update @k_{number} {{ ether saddr }} accept",
        "drop",
        "}",
        f"chain v_{number} {{",
        f"meta mark set meta mark | {number:#010x} accept",
        "}",
    )


def _router_port_chains(number: int) -> list[str]:
    """Return the chains that mark a router port's traffic for connection limits."""
    return [
        f"chain u_{number} {{",
        f"meta mark set {number << 16:#010x} accept",
        "}",
        f"chain v_{number} {{",
        "ether type != { arp, ip, ip6 } drop",
        f"meta mark set meta mark | {number:#010x} accept",
        "}",
    ]


def _uplink_chain(nodes: Iterable[str], tunnel_port: int) -> list[str]:
    """Return the chain that stops guests from sending forged claims and VXLAN packets to nodes.

    The chain applies to traffic that leaves for a physical network. It drops UDP packets to
    `tunnel_port` at the addresses in `nodes`.
    """
    lines = ["chain outward {", f'iifname "tap*" meta protocol {CLAIM_ETHERTYPE:#06x} drop']
    for version, header in ((4, "ip"), (6, "ip6")):
        if node_addresses := values.collapsed(
            (node for node in nodes if values.version(node) == version), version
        ):
            lines.append(
                f"{header} daddr {nft_operand(node_addresses)} udp dport {int(tunnel_port)} drop"
            )
    return [*lines, "}"]


@lru_cache(PORT_CACHE_SIZE)
def ingress_chains(number: int, port: Port) -> tuple[str, ...]:
    """Return the chain for frames to a port with port security.

    It drops unicast frames for other MACs, and protocols that security groups cannot filter.
    """
    macs = nft_operand(sorted(sources(port)))
    return (
        f"chain t_{number} {{",
        f"ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00 ether daddr != {macs} drop",
        "ether type != { arp, ip, ip6 } drop",
        f"meta mark set meta mark | {number:#010x}",
        "accept",
        "}",
    )


def _mss_clamp_rules(mtus: Mapping[str, int]) -> list[str]:
    """Return rules that clamp the TCP MSS to each tunnel's MTU.

    A guest may not know the MTU, and a bridge sends no ICMP errors.
    """
    lines = []
    for mtu in sorted(set(mtus.values())):
        lines.append(f"chain w_{mtu} {{")
        for kind, headers in HEADERS_BYTES.items():
            syn_match = f"meta protocol {kind} tcp flags & (syn | rst) == syn"
            lines.append(f"{syn_match} tcp option maxseg size set {mtu - headers}")
        lines.append("}")
    return [
        *lines,
        *_map("widths", ((device, f"jump w_{mtu}") for device, mtu in sorted(mtus.items()))),
    ]


def _map(name: str, elements: Iterable[tuple[str, str]]) -> list[str]:
    content = ", ".join(f'"{device}" : {verdict}' for device, verdict in elements)
    body = f"elements = {{ {content} }}; " if content else ""
    return [f"map {name} {{ type ifname : verdict; {body}}}"]


def _set(name: str, elements: Iterable[str]) -> list[str]:
    content = ", ".join(elements)
    body = f"elements = {{ {content} }}; " if content else ""
    return [f"set {name} {{ type ifname . ether_addr; {body}}}"]


class Tunnels(NamedTuple):
    """The tunnels between hosts: node addresses, UDP port and each VXLAN device's MTU."""

    nodes: frozenset[str] = frozenset()
    port: int = TUNNEL_PORT
    mtus: Mapping[str, int] = MappingProxyType({})


NO_TUNNELS = Tunnels()


def table(
    ports: Mapping[str, Port],
    numbers: Mapping[str, int],
    served: list[Network],
    tunnels: Tunnels = NO_TUNNELS,
    router_ports: Iterable[str] = (),
    non_guest_links: Mapping[str, Iterable[str]] = MappingProxyType({}),
) -> Table:
    """Return the port security table of a host.

    DHCP requests are not forwarded to other hosts, because the local host answers them.

    A frame for a local guest goes only to that guest's tap, even before the bridge has learned the
    MAC. If the frame were flooded, the kernel could track a connection that the guest's rules
    reject. The guest's own outgoing packets would then be mistaken for replies on that connection.

    Args:
        ports: The host's guest ports, by ID.
        numbers: Mark numbers of all guest and router ports.
        served: Networks with DHCP on this host.
        tunnels: The host's tunnels.
        router_ports: IDs of the local router ports.
        non_guest_links: For each bridge, the interfaces that do not lead to a guest.

    Raises:
        ValueError: An ID, MAC or address is invalid.
    """
    local_macs = (
        f'"{device}" . {values.mac(guest.mac)}'
        for guest in ports.values()
        if not guest.migrating_to  # The guest may be on either host.
        for device in non_guest_links.get(names.bridge(guest.network_id), ())
    )
    lines = [*_set("elsewhere", sorted(local_macs)), *_uplink_chain(tunnels.nodes, tunnels.port)]
    lines += _mss_clamp_rules(tunnels.mtus)
    senders, receivers = [], []
    for port_id, port in sorted(ports.items()):
        number = numbers[port_id]
        device = names.tap(port_id)
        if port.port_security:
            lines += egress_chains(number, port) + ingress_chains(number, port)
            senders.append((device, f"jump p_{number}"))
            receivers.append((device, f"goto t_{number}"))
        else:
            lines += unsecured_port_chains(number, port)
            senders.append((device, f"goto u_{number}"))
            receivers.append((device, f"goto v_{number}"))
    for port_id in sorted(router_ports):
        number, device = numbers[port_id], names.bridge_veth(port_id)
        lines += _router_port_chains(number)
        senders.append((device, f"goto u_{number}"))
        receivers.append((device, f"goto v_{number}"))
    dhcp_filters = [(names.vxlan(network.id), "goto client") for network in served]
    maps = (
        _map("senders", senders)
        + _map("receivers", receivers)
        + _map("tunnels", sorted(dhcp_filters))
    )
    return Table(FAMILY, NAME, "\n".join([*maps, *lines]) + PREAMBLE)
