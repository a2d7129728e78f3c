"""A router's NAT and filter rules, as one inet table in its namespace. Pure.

Floating IPs are translated in both directions. This includes hairpin traffic from guests on the
same side, whose replies must return through the router. Other outbound traffic gets the router's
own address. With SNAT enabled, unsolicited inbound traffic reaches only DNAT targets.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from networkd.contract import FloatingIp, Forwarding, Router
from networkd.plan import metadata_limits, names, values
from networkd.plan.plan import Table

FAMILY, NAME = "inet", "rs_router"
OUTSIDE_MARK = "0x2"
METADATA = "169.254.169.254"


@lru_cache(1024)
def forwarding_rule(forwarding: Forwarding) -> str:
    """Return the DNAT rule of a port forwarding, raising ValueError if it is invalid."""
    if forwarding.protocol not in {"tcp", "udp", "sctp", "dccp"}:
        raise ValueError(f"{forwarding.protocol[:80]!r} is not a valid port forwarding protocol")
    forwarding.check()
    outside, inside = values.address(forwarding.outside), values.address(forwarding.inside)
    (low, high), first = forwarding.outside_ports, forwarding.inside_ports[0]
    match = f"ip daddr {outside} meta l4proto {forwarding.protocol} "
    external_ports = str(low) if low == high else f"{low}-{high}"
    if forwarding.has_single_target:
        return f"{match}th dport {external_ports} dnat ip to {inside}:{first}"
    if first == low:
        return f"{match}th dport {external_ports} dnat ip to {inside}"
    pairs = ", ".join(f"{low + n} : {inside} . {first + n}" for n in range(high - low + 1))
    return f"{match}dnat ip to th dport map {{ {pairs} }}"


def address_pair(floating_ip: FloatingIp) -> tuple[str, str]:
    """Return a floating IP's external and internal IPv4 address, or raise ValueError."""
    addresses = values.address(floating_ip.outside), values.address(floating_ip.inside)
    if any(values.version(address) != 4 for address in addresses):
        raise ValueError(
            f"{floating_ip.outside} and {floating_ip.inside} are not both IPv4 addresses"
        )
    return addresses


def _address_map(name: str, pairs: list[tuple[str, str]]) -> list[str]:
    content = ", ".join(f"{key} : {value}" for key, value in sorted(pairs))
    elements = f"elements = {{ {content} }}; " if content else ""
    return [f"map {name} {{ type ipv4_addr : ipv4_addr; {elements}}}"]


def snat_address(router: Router) -> str:
    """Return the router's IPv4 SNAT address, or an empty string if it has none."""
    addresses = router.gateway.addresses if router.gateway else ()
    return next(
        (values.address(address) for address, _ in addresses if values.version(address) == 4), ""
    )


def _dnat_chain(router: Router, gateway: str) -> list[str]:
    lines = ["chain incoming { type nat hook prerouting priority -100; policy accept;"]
    if gateway:
        lines += [
            forwarding_rule(forwarding)
            for forwarding in sorted(router.forwardings, key=lambda candidate: candidate.id)
        ]
        lines.append("dnat ip to ip daddr map @floating_in")
    return [*lines, "}"]


def _snat_chain(router: Router, gateway: str) -> list[str]:
    lines = ["chain outgoing { type nat hook postrouting priority 100; policy accept;"]
    router_address = snat_address(router)
    if gateway:
        lines.append(f'oifname "{gateway}" snat ip to ip saddr map @floating_out')
        # Hairpin NAT: when a guest connects to a floating IP on its own side, replies must return
        # through the router.
        hairpin = f'oifname != "{gateway}" ct status dnat meta mark != {OUTSIDE_MARK}'
        lines.append(f"{hairpin} snat ip to ip saddr map @floating_out")
        if router_address:
            lines.append(f"{hairpin} meta nfproto ipv4 snat ip to {router_address}")
        if router_address and router.translate:
            lines.append(
                f'oifname "{gateway}" ip saddr != {router_address} snat ip to {router_address}'
            )
    return [*lines, "}"]


def _filter_chains(router: Router, gateway: str) -> list[str]:
    lines = [
        "chain marks { type filter hook prerouting priority -150; policy accept;",
        "meta mark set 0",
        # A packet outside any connection is not translated, so the router itself would answer it
        # with a reset.
        "ct state invalid fib daddr type local drop",
    ]
    if gateway:
        lines.append(f'iifname "{gateway}" meta mark set {OUTSIDE_MARK}')
        lines.append(f'iifname "{gateway}" ip daddr {METADATA} drop')
    lines += [
        "}",
        "chain passing { type filter hook forward priority 0; policy accept;",
        # DHCP servers answer clients only on their own link.
        "ct state new udp dport { 68, 546 } drop",
    ]
    if gateway and router.translate:
        lines.append(f'oifname "{gateway}" meta nfproto ipv4 ct state invalid drop')
        lines.append(
            f'iifname "{gateway}" meta nfproto ipv4 ct state new ct status ! dnat oifname != '
            f'"{gateway}" drop'
        )
    return [*lines, "}"]


def table(router: Router, sources: Sequence[str] = ()) -> Table:
    """Return the nftables table with a router's NAT and filter rules.

    `sources` holds the anti-spoofing chains from `reverse_path.lines`, which the table includes.

    Raises:
        ValueError: An address or port forwarding is invalid.
    """
    gateway = names.namespace_veth(router.gateway.port_id) if router.gateway else ""
    floating = list(map(address_pair, router.floating))
    # If an internal address has two floating IPs, outbound traffic uses the lower one.
    snat_map = {inside: outside for outside, inside in sorted(floating, reverse=True)}
    lines = [
        *_address_map("floating_in", floating),
        *_address_map("floating_out", list(snat_map.items())),
        *sources,
        *_filter_chains(router, gateway),
        # The network namespaces serve DHCPv6, not the router.
        *metadata_limits.lines("udp dport 547 drop"),
        *_dnat_chain(router, gateway),
        *_snat_chain(router, gateway),
    ]
    return Table(FAMILY, NAME, "\n".join(lines))
