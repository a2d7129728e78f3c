"""Ownership of tracked connections, and per-project connection limits. Pure.

All guests of a host share one conntrack table. The upper half of a connection's mark identifies the
initiating port, and the lower half the destination port. Replies therefore never reach a port that
merely took over an address, and all of a port's connections can be deleted at once.

Each project gets a share of the table: a limit on concurrent connections and on new connections per
second. The first packet is charged to the project of the initiating guest or router, else that of
the destination, else that of the network.

On another project's network (shared or external), a project gets a separate share. An
administrator's guests in several tenants' networks therefore do not compete with each other.
A managed guest is charged to its user's project, not to the service project.

The kernel counts by walking a list, so each share is split into buckets selected by `ct id`. With a
single list of 16,384 entries, each new connection took 660 µs.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType

from networkd.contract import Network, Port
from networkd.plan import names
from networkd.plan.plan import Table

FAMILY, NAME = "inet", "rs_shares"
# Halves of a connection's mark: the initiating port and the destination port.
INITIATOR_MASK, RESPONDER_MASK = 0x7FFF0000, 0x00007FFF
# Set once the first packet has passed this table. Older connections have no owner yet.
COUNTED = 0x80000000
# A project gets one eighth of the table, plus another eighth for recently closed connections.
SHARE_DIVISOR = 8
BUCKET_SIZE = 32  # Connections per bucket.
BUCKETS_MAX = 1 << 16
# How long the kernel keeps closed connections. They are not counted, so the rate limit bounds their
# number.
CLOSED_S = 10
SETTINGS = {  # Idle timeouts in seconds (RFC 5382 section 5, RFC 4787 section 4.3).
    "netfilter/nf_conntrack_tcp_timeout_established": "7440",
    "netfilter/nf_conntrack_tcp_timeout_syn_sent": "30",
    "netfilter/nf_conntrack_tcp_timeout_syn_recv": "30",
    "netfilter/nf_conntrack_tcp_timeout_fin_wait": "60",
    "netfilter/nf_conntrack_tcp_timeout_time_wait": str(CLOSED_S),
}


def mark_expressions(half: int, number: int) -> tuple[str, str]:
    """Return two nft expressions: one tests and one sets half of a connection's mark.

    `half` is `INITIATOR_MASK` for the port that opened the connection, or `RESPONDER_MASK` for the
    destination port. `number` is the 15-bit value that identifies the Neutron port.
    """
    value = number << 16 if half == INITIATOR_MASK else number
    rest = ~half & 0xFFFFFFFF
    return (
        f"ct mark & {half:#010x} == {value:#010x}",
        f"ct mark set ct mark & {rest:#010x} | {value:#010x}",
    )


def _limits(number: int, conntrack_max: int) -> list[str]:
    """Return the nft set and chain that enforce one project's connection limits.

    The chain limits concurrent connections and new connections per second. Both limits are derived
    from `conntrack_max`, the size of the host's conntrack table.
    """
    bucket_count = max(conntrack_max // SHARE_DIVISOR // BUCKET_SIZE, 1)
    # A power of two, because a mask selects the bucket.
    buckets = min(1 << (bucket_count.bit_length() - 1), BUCKETS_MAX)
    bucket_limit = max(conntrack_max // SHARE_DIVISOR // buckets, 1)
    rate = max(conntrack_max // SHARE_DIVISOR // CLOSED_S, 1)
    return [
        f"set h_{number} {{ typeof ct id; size {buckets}; flags dynamic; }}",
        f"chain c_{number} {{",
        f"limit rate over {rate}/second burst {rate} packets drop",
        f"add @h_{number} {{ ct id & {buckets - 1:#x} ct count over {bucket_limit} }} drop",
        "}",
    ]


def _map(name: str, kind: str, elements: Iterable[str]) -> str:
    content = ", ".join(elements)
    body = f"elements = {{ {content} }}; " if content else ""
    return f"map {name} {{ type {kind} : verdict; {body}}}"


def _unsecured_port_chains(number: int, share: int) -> list[str]:
    """Return the chains that mark the connections of a port without port security.

    For other ports, the security group rules set the mark.
    """
    return [
        f"chain b_{number} {{",
        mark_expressions(INITIATOR_MASK, number)[1],
        f"goto c_{share}",
        "}",
        f"chain s_{number} {{",
        mark_expressions(RESPONDER_MASK, number)[1],
        f"goto c_{share}",
        "}",
    ]


def table(
    ports: Mapping[str, Port],
    numbers: Mapping[str, int],
    networks: Iterable[Network],
    conntrack_max: int,
    router_ports: Mapping[str, tuple[str, str]] = MappingProxyType({}),
) -> Table:
    """Return the nftables table that enforces per-project connection limits.

    `ports` holds the host's guest ports. `router_ports` maps each local router port to its project
    and network. `numbers` maps each port ID to the number that identifies it in conntrack marks.

    Raises:
        ValueError: An ID is invalid, or there are too many (project, network owner) pairs.
    """
    projects = {network.id: network.project_id for network in networks}
    bridges = {names.bridge(key): f"{project} {project}" for key, project in projects.items()}
    guests = {
        key: f"{port.billed_project_id or port.project_id} {projects.get(port.network_id, '')}"
        for key, port in ports.items()
    }
    routers = {
        key: f"{project} {projects.get(network, '')}"
        for key, (project, network) in router_ports.items()
    }
    share_numbers = names.assign_numbers({*guests.values(), *routers.values(), *bridges.values()})
    lines: list[str] = []
    by_initiator, by_responder = [], []
    for number in sorted(share_numbers.values()):
        lines += _limits(number, conntrack_max)
    for port_id, port in sorted(ports.items()):
        number, share = numbers[port_id], share_numbers[guests[port_id]]
        if not port.port_security:
            lines += _unsecured_port_chains(number, share)
        first, second = (
            (f"c_{share}",) * 2 if port.port_security else (f"b_{number}", f"s_{number}")
        )
        by_initiator.append(f"{number << 16:#010x} : goto {first}")
        by_responder.append(f"{number:#010x} : goto {second}")
    for port_id, share_key in sorted(routers.items()):
        by_initiator.append(f"{numbers[port_id] << 16:#010x} : goto c_{share_numbers[share_key]}")
        by_responder.append(f"{numbers[port_id]:#010x} : goto c_{share_numbers[share_key]}")
    by_bridge = [
        f'"{bridge}" : goto c_{share_numbers[share_key]}'
        for bridge, share_key in sorted(bridges.items())
    ]
    lines += [
        _map("began", "mark", by_initiator),
        _map("spoken_to", "mark", by_responder),
        _map("crossed", "ifname", by_bridge),
        "chain counting {",
        f"meta mark & {INITIATOR_MASK:#010x} vmap @began",
        f"meta mark & {RESPONDER_MASK:#010x} vmap @spoken_to",
        "iifname vmap @crossed",
        "}",
        "chain shares { type filter hook forward priority 1; policy accept;",
        f"ct mark & {COUNTED:#010x} == {COUNTED:#010x} accept",
        "ct state new jump counting",
        f"ct direction original ct mark set ct mark | {COUNTED:#010x}",
        "}",
    ]
    return Table(FAMILY, NAME, "\n".join(lines))
