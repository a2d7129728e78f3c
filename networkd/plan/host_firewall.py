"""The machine's firewall against guests and other hosts, as one inet table. Pure.

The kernel accepts VXLAN on every address of the machine, and guests can reach some of them, such as
the external network's gateway. A frame for one of this cloud's networks is therefore accepted only
from a host that also has the network. It must arrive at the tunnel address, on the interface that
leads to that host. Frames with other VXLAN IDs are not filtered. A frame from the stale copy of a
moved port is dropped (`networkd.plan.stale_ports`).

Traffic from guest networks must pass a reverse-path check, and cannot reach the node daemons'
internal ports.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_address, ip_interface

from networkd.plan import names, values
from networkd.plan.diff import TABLE_PREFIX
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import VXLAN, Link, StaleSender, Table
from networkd.plan.port_security import nft_operand

FAMILY = "inet"
VXLAN_ID = "@th,96,24"  # The VXLAN ID, 12 bytes into the UDP datagram (RFC 7348 section 5).
INNER_SOURCE_MAC = "@th,176,48"  # After the UDP and VXLAN headers and the inner destination MAC.
HEADERS = {4: "ip", 6: "ip6"}
# Container and VM bridges that other programs' rules protect. Their published ports use DNAT and
# stay reachable.
PROTECTED_INTERFACES = ("docker*", "br-*", "podman*", "cni*", "virbr*")
SETTINGS = {  # Settings of a machine that performs NAT.
    "ipv4/ip_forward": "1",
    # Otherwise an out-of-window TCP segment is not translated back, and the machine answers it with
    # a reset.
    "netfilter/nf_conntrack_tcp_be_liberal": "1",
}


def name(host_space: str) -> str:
    """Return the table's name, which is unique for each cloud on the machine."""
    return f"{TABLE_PREFIX}{names.cloud_suffix(host_space)}"


def guest_traffic_match(host_space: str) -> str:
    """Return the nft match for packets that enter the machine from this cloud's guests.

    It matches the machine-side veths of the cloud's physical networks by their name prefix.
    """
    return f'iifname "rs{names.cloud_suffix(host_space)}*"'


def _set(title: str, kind: str, elements: Iterable[str]) -> str:
    content = ", ".join(sorted(elements))
    return f"set {title} {{ typeof {kind}; {f'elements = {{ {content} }}; ' if content else ''}}}"


def _tunnels(
    host_config: HostConfig, tunnels: Mapping[Link, frozenset[str]], stale: Iterable[StaleSender]
) -> list[str]:
    """Return the sets and chain that restrict each tunnel to its peer hosts and their ports."""
    version = ip_address(host_config.tunnel_address).version
    header = HEADERS[version]
    sender_key = f"{header} saddr . {VXLAN_ID} . {INNER_SOURCE_MAC}"
    stale_senders = {
        f"{sender.peer} . {sender.number:#x} . 0x{sender.mac.replace(':', '')}"
        for sender in stale
        if values.version(sender.peer) == version
    }
    peers = {
        f"{peer} . {link.local} . {link.number:#x}"
        for link, others in tunnels.items()
        for peer in others
        if values.version(peer) == values.version(link.local)
    }
    interface_check = (
        f'iifname != "{values.device(host_config.tunnel_device)}" drop'
        if host_config.tunnel_device
        else "fib saddr . iif oif missing drop"
    )
    return [
        _set("numbers", VXLAN_ID, {f"{link.number:#x}" for link in tunnels}),
        _set("peers", f"{header} saddr . {header} daddr . {VXLAN_ID}", peers),
        *([_set("stale", sender_key, stale_senders)] if stale_senders else []),
        "chain tunnels {",
        f"{guest_traffic_match(host_config.host_space)} drop",
        interface_check,
        *([f"{sender_key} @stale drop"] if stale_senders else []),
        f"{header} saddr . {header} daddr . {VXLAN_ID} @peers accept",
        "drop",
        "}",
    ]


def masqueraded_networks(
    host_config: HostConfig, addresses: Iterable[frozenset[str]]
) -> frozenset[str]:
    """Return the IPv4 external networks that the machine masquerades.

    They are derived from the machine's addresses on those networks.
    """
    interfaces = (
        (ip_interface(address) for link_addresses in addresses for address in link_addresses)
        if host_config.nat
        else ()
    )
    return frozenset(str(interface.network) for interface in interfaces if interface.version == 4)


def table(
    host_config: HostConfig,
    links: Mapping[str, Link],
    floods: Mapping[str, frozenset[str]],
    nat: Iterable[str] = (),
    stale: Iterable[StaleSender] = (),
) -> Table:
    """Return the machine's firewall table.

    `links` are the interfaces of the host's namespace, `floods` the peers of each tunnel, and `nat`
    the networks to masquerade. Tunnel frames from the senders in `stale` are dropped.

    Raises:
        ValueError: An address or device name is invalid.
    """
    guests = guest_traffic_match(host_config.host_space)
    tunnels = {link: floods[link.name] for link in links.values() if link.kind == VXLAN}
    lines = _tunnels(host_config, tunnels, stale) if tunnels else []
    lines += [
        "chain arriving { type filter hook prerouting priority -300; policy accept;",
        f"{guests} ip6 saddr {{ ::, fe80::/10 }} accept",
        f"{guests} fib saddr . iif oif missing drop",
        "}",
        "chain entering { type filter hook input priority -10; policy accept;",
        *(
            f"{guests} tcp dport {int(low)}-{int(high)} drop"
            for low, high in host_config.closed_ports
        ),
    ]
    if tunnels:
        lines.append(f"udp dport {int(host_config.tunnel_port)} {VXLAN_ID} @numbers goto tunnels")
    lines.append("}")
    if masqueraded := sorted(map(values.cidr, nat)):
        nat_operand = nft_operand(masqueraded)
        lines += [
            "chain leaving { type nat hook postrouting priority 100; policy accept;",
            f"ip saddr {nat_operand} ip daddr != {nat_operand} masquerade",
            "}",
            "chain passing { type filter hook forward priority -10; policy accept;",
            *(
                f'ip saddr {nat_operand} ct state new ct status ! dnat oifname "{pattern}" drop'
                for pattern in PROTECTED_INTERFACES
            ),
            "}",
        ]
    return Table(FAMILY, name(host_config.host_space), "\n".join(lines))
