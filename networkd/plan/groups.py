"""Translation of security groups into nftables rules. Pure.

The rules form one inet table in the host's namespace. Bridged packets arrive with the marks that
`port_security` set. The `egress` chain checks the packets that a port sends, and `ingress` those
that it receives.

No packet is accepted merely because its connection is established. Packets in the original
direction are checked against the rules every time. Replies and ICMP errors pass only if the current
rules allow the connection and it belongs to this port (see `conntrack_limits`).

Removing a rule, group, remote group member or address therefore stops its traffic in both
directions, in the transaction that changes the rules. Each network has its own conntrack zone, so
equal addresses of two tenants never share a connection.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from networkd.contract import Group, Port, Rule
from networkd.plan import names, values
from networkd.plan.conntrack_limits import COUNTED, INITIATOR_MASK, RESPONDER_MASK, mark_expressions
from networkd.plan.plan import Table
from networkd.plan.port_security import nft_operand, sources
from networkd.protocols import number_of

FAMILY, NAME = "inet", "rs_groups"
EGRESS, INGRESS = "egress", "ingress"
CHAIN_PREFIXES = {EGRESS: "e", INGRESS: "i"}
OPPOSITE = {EGRESS: INGRESS, INGRESS: EGRESS}
REMOTE_ADDRESS_FIELD = {EGRESS: "daddr", INGRESS: "saddr"}
VERSIONS = {"IPv4": 4, "IPv6": 6}
WITH_PORTS = frozenset({6, 17, 33, 132, 136})
# IPv6 extension headers, which are matched by next header instead of by payload protocol.
EXTENSION_HEADERS = frozenset({0, 43, 44, 60})
# ICMP types that start a connection, with their reply types (nf_conntrack_proto_icmp, …_icmpv6).
ICMP_REPLY_TYPES = {1: {8: 0, 13: 14, 15: 16, 17: 18}, 58: {128: 129, 139: 140}}
ALWAYS_ALLOWED = {
    # Always allow DHCP, neighbour discovery and MLD. Spoofed packets are dropped before this point.
    EGRESS: (
        "udp sport 68 udp dport 67 accept",
        "udp sport 546 udp dport 547 accept",
        "icmpv6 type { 130, 131, 132, 133, 135, 136, 143 } accept",
    ),
    INGRESS: (
        "udp sport 67 udp dport 68 accept",
        "udp sport 547 udp dport 546 accept",
        "icmpv6 type { 130, 131, 132, 134, 135, 136, 143 } accept",
    ),
}


def _bounded(value: int, maximum: int) -> int:
    if not 0 <= value <= maximum:
        raise ValueError(f"{value} is not between 0 and {maximum}")
    return value


def _ports(rule: Rule) -> str:
    """Return a rule's port or port range, or "" for any. Bad ranges raise ValueError."""
    low, high = rule.port_min, rule.port_max
    if low is None and high is None:
        return ""
    first = _bounded(0 if low is None else low, 65_535)
    last = _bounded(65_535 if high is None else high, 65_535)
    if first > last:
        raise ValueError(f"{first} to {last} is not a valid range")
    return f"{first}-{last} " if first < last else f"{first} "


def _protocol(rule: Rule) -> str:
    number = number_of(rule.protocol, rule.ethertype)
    if number is None:
        return ""
    if number in EXTENSION_HEADERS and rule.ethertype == "IPv6":
        return f"ip6 nexthdr {number} "
    text = f"meta l4proto {number} "
    if number in WITH_PORTS and (ports := _ports(rule)):
        text += f"th dport {ports}"
    elif number in {1, 58} and rule.port_min is not None:
        kind = "icmp" if number == 1 else "icmpv6"
        text += f"{kind} type {_bounded(rule.port_min, 255)} "
        if rule.port_max is not None:
            text += f"{kind} code {_bounded(rule.port_max, 255)} "
    return text


def _reply_matches(rule: Rule) -> list[str]:
    """Return matches for the replies and ICMP errors of a rule's protocol."""
    number = number_of(rule.protocol, rule.ethertype)
    if number is None:
        return [""]
    if number in EXTENSION_HEADERS and rule.ethertype == "IPv6":
        return [f"ip6 nexthdr {number} "]
    errors = f"ct state related ct original protocol {number} "
    if number in WITH_PORTS and (ports := _ports(rule)):
        return [f"meta l4proto {number} th sport {ports}", errors]
    if number in {1, 58} and rule.port_min is not None:
        reply_type = ICMP_REPLY_TYPES[number].get(rule.port_min)
        kind = "icmp" if number == 1 else "icmpv6"
        return (
            []
            if reply_type is None
            else [f"meta l4proto {number} {kind} type {reply_type} ", errors]
        )
    return [f"ct original protocol {number} "]


def members_set(group_id: str, version: int) -> str:
    """Return the name of the nft set that holds a remote group's addresses."""
    return f"m{version}_{names.symbol(group_id)}"


def _remote_match(rule: Rule, members: Mapping[str, Iterable[str]], prefix: str) -> str | None:
    """Return the nft match for a rule's remote addresses, or None if there are none.

    `prefix` is "" to test the packet's own address, or "ct original " to test the address in the
    connection's original direction.

    Raises:
        ValueError: The ethertype or an address is invalid.
    """
    version = VERSIONS.get(rule.ethertype)
    if version is None:
        raise ValueError(f"{rule.ethertype[:80]!r} is not a valid ethertype")
    text = f"meta nfproto ipv{version} "
    remote = f"{prefix}{'ip' if version == 4 else 'ip6'} {REMOTE_ADDRESS_FIELD[rule.direction]} "
    if rule.remote_group:
        if not values.collapsed(members.get(rule.remote_group, ()), version):
            return None
        text += f"{remote}@{members_set(rule.remote_group, version)} "
    elif rule.remote_cidrs:
        networks = values.collapsed(rule.remote_cidrs, version)
        if not networks:
            return None
        if values.length(networks[0]):
            text += f"{remote}{nft_operand(networks)} "
    return text


def match(rule: Rule, members: Mapping[str, Iterable[str]]) -> str | None:
    """Return the packet match for a rule, or None if the rule allows nothing.

    Raises:
        ValueError: The rule is invalid.
    """
    remote = _remote_match(rule, members, "")
    return None if remote is None else remote + _protocol(rule)


def return_traffic_matches(rule: Rule, members: Mapping[str, Iterable[str]]) -> list[str]:
    """Return the matches for return traffic of the connections that a rule allows.

    Raises:
        ValueError: The rule is invalid.
    """
    remote = _remote_match(rule, members, "ct original ")
    return (
        []
        if remote is None
        else [remote + protocol_match for protocol_match in _reply_matches(rule)]
    )


def group_chains(group: Group, side: str, members: Mapping[str, Iterable[str]]) -> list[str]:
    """Return a group's two chains for one direction: new traffic and return traffic.

    Raises:
        ValueError: A rule is invalid.
    """
    rules = [rule for rule in group.rules if rule.direction == side]
    forward = {expression for rule in rules if (expression := match(rule, members)) is not None}
    replies = (
        {expression for rule in rules for expression in return_traffic_matches(rule, members)}
        if group.stateful
        else ()
    )
    name = f"{CHAIN_PREFIXES[side]}_{names.symbol(group.id)}"
    lines = [f"chain g{name} {{", *(f"{expression}accept" for expression in sorted(forward)), "}"]
    return [
        *lines,
        f"chain b{name} {{",
        *(f"{expression}accept" for expression in sorted(replies)),
        "}",
    ]


def _stale_address_rules(port: Port) -> list[str]:
    """Return rules that drop established traffic to addresses that the port has lost.

    Raises:
        ValueError: An address of the port is invalid.
    """
    by_mac = sources(port)
    allowed = [cidr for networks in by_mac.values() for cidr in networks]
    allowed += [values.link_local(mac) + "/128" for mac in by_mac]
    lines = []
    for version, family in ((4, "ip"), (6, "ip6")):
        of_version = values.collapsed(allowed, version)
        foreign_match = (
            f"{family} daddr != {nft_operand(of_version)}"
            if of_version
            else f"meta nfproto ipv{version}"
        )
        lines.append(f"ct state established,related {foreign_match} drop")
    return lines


def _conntrack_rules(number: int, side: str, groups: list[Group]) -> list[str]:
    """Return the rules that mark a port's connections and check their return traffic.

    Connections that the port initiated use its egress rules, and others use its ingress rules.
    """
    original_mask, reply_mask = (
        (INITIATOR_MASK, RESPONDER_MASK) if side == EGRESS else (RESPONDER_MASK, INITIATOR_MASK)
    )
    match_original, set_original = mark_expressions(original_mask, number)
    match_reply, set_reply = mark_expressions(reply_mask, number)
    # Connections that started before ownership marks were in place.
    ownerless = f"ct mark & {COUNTED:#010x} == 0x00000000"
    lines = [
        "ct state invalid drop",
        f"ct state new,established ct direction original {set_original}",
        f"ct state established ct direction reply {ownerless} {set_reply}",
    ]
    for group in groups:
        name = names.symbol(group.id)
        replies_chain, errors_chain = (
            f"b{CHAIN_PREFIXES[OPPOSITE[side]]}_{name}",
            f"b{CHAIN_PREFIXES[side]}_{name}",
        )
        lines.append(f"ct direction reply {match_reply} jump {replies_chain}")
        lines.append(f"ct state related ct direction original {match_original} jump {errors_chain}")
    return lines


def port_chain(number: int, side: str, groups: list[Group], port: Port) -> list[str]:
    """Return a port's chain for one direction. Invalid values raise ValueError."""
    lines = [f"chain {CHAIN_PREFIXES[side]}_{number} {{"]
    if all(group.stateful for group in groups):
        if side == INGRESS:
            lines += _stale_address_rules(port)
        lines += _conntrack_rules(number, side, groups)
    lines += ALWAYS_ALLOWED[side]
    lines += [f"jump g{CHAIN_PREFIXES[side]}_{names.symbol(group.id)}" for group in groups]
    return [*lines, "drop", "}"]


def _sets(rules: Iterable[Rule], members: Mapping[str, Iterable[str]]) -> list[str]:
    lines = []
    for group_id in sorted({rule.remote_group for rule in rules if rule.remote_group}):
        for version, kind in ((4, "ipv4_addr"), (6, "ipv6_addr")):
            networks = values.collapsed(members.get(group_id, ()), version)
            if networks:
                content = ", ".join(networks)
                lines.append(
                    f"set {members_set(group_id, version)} {{ type {kind}; flags interval; "
                    f"elements = {{ {content} }}; }}"
                )
    return lines


def table(
    ports: Mapping[str, Port],
    numbers: Mapping[str, int],
    groups: Mapping[str, Group],
    members: Mapping[str, Iterable[str]],
    zones: Mapping[str, int],
) -> Table:
    """Return the security group table of a host.

    Args:
        ports: Ports with port security, by ID.
        numbers: Mark numbers, by port ID.
        groups: Security groups, by ID.
        members: Member addresses, by group ID.
        zones: Conntrack zones, by bridge name.

    Raises:
        ValueError: A rule, address or ID is invalid.
    """
    lines = _sets((rule for group in groups.values() for rule in group.rules), members)
    for _, group in sorted(groups.items()):
        lines += group_chains(group, EGRESS, members) + group_chains(group, INGRESS, members)
    sent, received = [], []
    for port_id, port in sorted(ports.items()):
        number = numbers[port_id]
        port_groups = [
            groups[group_id] for group_id in sorted(set(port.groups)) if group_id in groups
        ]
        lines += port_chain(number, EGRESS, port_groups, port) + port_chain(
            number, INGRESS, port_groups, port
        )
        sent.append(f"{number << 16:#010x} : jump e_{number}")
        received.append(f"{number:#010x} : jump i_{number}")
    zone_lines = [
        f'iifname "{bridge}" ct zone set {zone}' for bridge, zone in sorted(zones.items())
    ]
    lines += [
        "chain zones { type filter hook prerouting priority -300; policy accept;",
        *zone_lines,
        "}",
        _verdict_map(EGRESS, -1, "0xffff0000", sent),
        _verdict_map(INGRESS, 0, "0x0000ffff", received),
        'chain input { type filter hook input priority 0; policy accept; iifname "br*" drop; }',
    ]
    return Table(FAMILY, NAME, "\n".join(lines))


def _verdict_map(side: str, priority: int, mask: str, elements: list[str]) -> str:
    content = f"elements = {{ {', '.join(elements)} }}; " if elements else ""
    return (
        f"map {side}_ports {{ type mark : verdict; {content}}}\n"
        f"chain {side} {{ type filter hook forward priority {priority}; policy accept;\n"
        f"meta mark & {mask} vmap @{side}_ports\n}}"
    )
