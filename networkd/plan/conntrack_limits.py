"""Whose a tracked connection is, and how many a project may have. Pure.

All guests of a host share one table of tracked connections. The mark of each says which port began it (upper half) and which one it
was begun to (lower half), so answers reach nobody who has only taken over an address, and all of a port can be forgotten at once.

A project has a share of the table: as many connections at a time, and as many new ones a second, as leave room for others. The first
packet of each is counted for the project of the guest or router that begins it, or else that is spoken to, or else of the network. On
networks of another project (shared ones, and external ones, where all routers meet) it has a share beside its own, so an
administrator's guests in the networks of several tenants take nothing from one another.

The kernel walks a list to count, so a share is counted in parts, of which `ct id` chooses one: with a single list of 16,384 each new
connection took 660 µs.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType

from networkd.contract import Network, Port
from networkd.plan import names
from networkd.plan.plan import Table

FAMILY, NAME = "inet", "rs_shares"
BEGAN, SPOKEN_TO = 0x7FFF0000, 0x00007FFF  # halves of a connection's mark
COUNTED = 0x80000000  # its first packet has passed here; older connections have no owner yet
SHARE = 8  # a project has an eighth of the table, and as much again of what has just ended
PART_MAX = 32  # connections in one part
PARTS_MAX = 1 << 16
CLOSED_S = 10  # how long the kernel keeps what has ended, which is not counted: so much of a rate is in the table
SETTINGS = {  # seconds; what is silent for longer has ended (RFC 5382 section 5, RFC 4787 section 4.3)
    "netfilter/nf_conntrack_tcp_timeout_established": "7440",
    "netfilter/nf_conntrack_tcp_timeout_syn_sent": "30",
    "netfilter/nf_conntrack_tcp_timeout_syn_recv": "30",
    "netfilter/nf_conntrack_tcp_timeout_fin_wait": "60",
    "netfilter/nf_conntrack_tcp_timeout_time_wait": str(CLOSED_S),
}


def marked(half: int, number: int) -> tuple[str, str]:
    """How the half of a connection's mark that names a port is compared, and how it is set."""
    value = number << 16 if half == BEGAN else number
    rest = ~half & 0xFFFFFFFF
    return (
        f"ct mark & {half:#010x} == {value:#010x}",
        f"ct mark set ct mark & {rest:#010x} | {value:#010x}",
    )


def _limits(number: int, tracked_max: int) -> list[str]:
    """The set and the chain of a project, for a table of `tracked_max` connections."""
    wanted = max(tracked_max // SHARE // PART_MAX, 1)
    parts = min(1 << (wanted.bit_length() - 1), PARTS_MAX)  # a power of two: chosen by a mask
    part = max(tracked_max // SHARE // parts, 1)
    rate = max(tracked_max // SHARE // CLOSED_S, 1)
    return [
        f"set h_{number} {{ typeof ct id; size {parts}; flags dynamic; }}",
        f"chain c_{number} {{",
        f"limit rate over {rate}/second burst {rate} packets drop",
        f"add @h_{number} {{ ct id & {parts - 1:#x} ct count over {part} }} drop",
        "}",
    ]


def _map(name: str, kind: str, elements: Iterable[str]) -> str:
    content = ", ".join(elements)
    inside = f"elements = {{ {content} }}; " if content else ""
    return f"map {name} {{ type {kind} : verdict; {inside}}}"


def _free(number: int, payer: int) -> list[str]:
    """The chains that give connections of a port without port security their owner: groups, which do it for others, know none."""
    return [
        f"chain b_{number} {{",
        marked(BEGAN, number)[1],
        f"goto c_{payer}",
        "}",
        f"chain s_{number} {{",
        marked(SPOKEN_TO, number)[1],
        f"goto c_{payer}",
        "}",
    ]


def table(
    ports: Mapping[str, Port],
    numbers: Mapping[str, int],
    networks: Iterable[Network],
    tracked_max: int,
    legs: Mapping[str, tuple[str, str]] = MappingProxyType({}),
) -> Table:
    """The whole table: guests' ports of a host, its networks, project and network of each port of a router here; all ports with their numbers.

    Raises ValueError.
    """
    projects = {one.id: one.project_id for one in networks}
    bridges = {names.bridge(key): f"{who} {who}" for key, who in projects.items()}
    guests = {
        key: f"{port.project_id} {projects.get(port.network_id, '')}" for key, port in ports.items()
    }
    routers = {key: f"{who} {projects.get(network, '')}" for key, (who, network) in legs.items()}
    payers = names.numbered({*guests.values(), *routers.values(), *bridges.values()})
    lines: list[str] = []
    began, spoken_to = [], []
    for number in sorted(payers.values()):
        lines += _limits(number, tracked_max)
    for port_id, port in sorted(ports.items()):
        number, payer = numbers[port_id], payers[guests[port_id]]
        if not port.guarded:
            lines += _free(number, payer)
        first, second = (f"c_{payer}",) * 2 if port.guarded else (f"b_{number}", f"s_{number}")
        began.append(f"{number << 16:#010x} : goto {first}")
        spoken_to.append(f"{number:#010x} : goto {second}")
    for port_id, who in sorted(routers.items()):
        began.append(f"{numbers[port_id] << 16:#010x} : goto c_{payers[who]}")
        spoken_to.append(f"{numbers[port_id]:#010x} : goto c_{payers[who]}")
    crossed = [f'"{bridge}" : goto c_{payers[who]}' for bridge, who in sorted(bridges.items())]
    lines += [
        _map("began", "mark", began),
        _map("spoken_to", "mark", spoken_to),
        _map("crossed", "ifname", crossed),
        "chain counting {",
        f"meta mark & {BEGAN:#010x} vmap @began",
        f"meta mark & {SPOKEN_TO:#010x} vmap @spoken_to",
        "iifname vmap @crossed",
        "}",
        "chain shares { type filter hook forward priority 1; policy accept;",
        f"ct mark & {COUNTED:#010x} == {COUNTED:#010x} accept",
        "ct state new jump counting",
        f"ct direction original ct mark set ct mark | {COUNTED:#010x}",
        "}",
    ]
    return Table(FAMILY, NAME, "\n".join(lines))
