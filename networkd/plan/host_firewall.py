"""What the machine itself takes of guests and of other hosts: one table of the inet family in its own namespace. Pure.

The kernel hears VXLAN at every address of the machine, and guests reach some of them: that of the external network's gateway is the machine's. So a
frame for one of this cloud's networks is taken only from a host that has the network as well, at the tunnels' own address, and by the way that leads to that host.
Frames with other numbers are other people's affair. What comes from guests' networks has a source that is reached there, and does
not get as far as the daemons of nodes, which speak with one another only.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_address, ip_interface

from networkd.plan import names, values
from networkd.plan.diff import TABLES
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import VXLAN, Link, Table
from networkd.plan.port_security import one_of

FAMILY = "inet"
NUMBER = "@th,96,24"  # of the network, twelve bytes into UDP (RFC 7348 section 5)
HEADERS = {4: "ip", 6: "ip6"}
# bridges of containers and virtual machines that other programs' rules protect; their published ports are translated, and open
SHELTERED = ("docker*", "br-*", "podman*", "cni*", "virbr*")
SETTINGS = {  # of a machine that translates
    "ipv4/ip_forward": "1",
    # one TCP segment outside the window would not be translated back, and the machine itself would answer with a reset
    "netfilter/nf_conntrack_tcp_be_liberal": "1",
}


def name(host_space: str) -> str:
    """The table's name: the machine may have several clouds."""
    return f"{TABLES}{names.mark(host_space)}"


def inside(host_space: str) -> str:
    """A match of what comes from the physical networks that end in the machine: guests, by their routers."""
    return f'iifname "rs{names.mark(host_space)}*"'


def _set(title: str, kind: str, elements: Iterable[str]) -> str:
    content = ", ".join(sorted(elements))
    return f"set {title} {{ typeof {kind}; {f'elements = {{ {content} }}; ' if content else ''}}}"


def _tunnels(ground: HostConfig, tunnels: Mapping[Link, frozenset[str]]) -> list[str]:
    """Sets and chain of the tunnels of this host, each with the hosts that it leads to."""
    header = HEADERS[ip_address(ground.tunnel_address).version]
    peers = {
        f"{peer} . {link.local} . {link.number:#x}"
        for link, others in tunnels.items()
        for peer in others
        if values.version(peer) == values.version(link.local)
    }
    away = (
        f'iifname != "{values.device(ground.tunnel_device)}" drop'
        if ground.tunnel_device
        else "fib saddr . iif oif missing drop"
    )
    return [
        _set("numbers", NUMBER, {f"{link.number:#x}" for link in tunnels}),
        _set("peers", f"{header} saddr . {header} daddr . {NUMBER}", peers),
        "chain tunnels {",
        f"{inside(ground.host_space)} drop",
        away,
        f"{header} saddr . {header} daddr . {NUMBER} @peers accept",
        "drop",
        "}",
    ]


def translated(ground: HostConfig, addresses: Iterable[frozenset[str]]) -> frozenset[str]:
    """The external networks that leave by the machine's own address, from the addresses that it has there."""
    every = (ip_interface(one) for held in addresses for one in held) if ground.nat else ()
    return frozenset(str(one.network) for one in every if one.version == 4)


def table(
    ground: HostConfig,
    links: Mapping[str, Link],
    floods: Mapping[str, frozenset[str]],
    nat: Iterable[str] = (),
) -> Table:
    """The whole table, from the interfaces of the host's namespace, where its tunnels lead, and what leaves by the machine. Raises ValueError."""
    guests = inside(ground.host_space)
    tunnels = {link: floods[link.name] for link in links.values() if link.kind == VXLAN}
    lines = _tunnels(ground, tunnels) if tunnels else []
    lines += [
        "chain arriving { type filter hook prerouting priority -300; policy accept;",
        f"{guests} ip6 saddr {{ ::, fe80::/10 }} accept",
        f"{guests} fib saddr . iif oif missing drop",
        "}",
        "chain entering { type filter hook input priority -10; policy accept;",
        *(f"{guests} tcp dport {int(low)}-{int(high)} drop" for low, high in ground.closed),
    ]
    if tunnels:
        lines.append(f"udp dport {int(ground.tunnel_port)} {NUMBER} @numbers goto tunnels")
    lines.append("}")
    if outward := sorted(map(values.cidr, nat)):
        inner = one_of(outward)
        lines += [
            "chain leaving { type nat hook postrouting priority 100; policy accept;",
            f"ip saddr {inner} ip daddr != {inner} masquerade",
            "}",
            "chain passing { type filter hook forward priority -10; policy accept;",
            *(
                f'ip saddr {inner} ct state new ct status ! dnat oifname "{one}" drop'
                for one in SHELTERED
            ),
            "}",
        ]
    return Table(FAMILY, name(ground.host_space), "\n".join(lines))
