"""Reverse-path filtering on router interfaces. Pure.

A network's owner can forge any source address there, using a port without port security. The router
therefore checks each packet against its ingress interface. The source must be in that interface's
network, or the routes must lead back to it through that interface.

An extra route is trusted for addresses behind the owner's guests, but not for the network of
another interface that belongs to another project. Spoofed packets could otherwise deceive that
network's guests, their security groups and anything else that trusts addresses (BCP 38).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from networkd.contract import Network, RouterPort
from networkd.plan import names, values
from networkd.plan.port_security import nft_operand

HEADERS = {4: "ip", 6: "ip6"}


def _verdict(homes: Iterable[RouterPort], verdict: str) -> list[str]:
    """Return rules that apply a verdict to sources in the given interfaces' networks."""
    cidrs = [f"{address}/{length}" for leg in homes for address, length in leg.addresses]
    by_header = ((HEADERS[version], values.collapsed(cidrs, version)) for version in HEADERS)
    return [
        f"{header} saddr {nft_operand(prefixes)} {verdict}"
        for header, prefixes in by_header
        if prefixes
    ]


def _same_owner(network: Network, other: Network) -> bool:
    return bool(network.project_id) and network.project_id == other.project_id


def lines(legs: Iterable[RouterPort], networks: Mapping[str, Network]) -> list[str]:
    """Return the source check chains for a router's interfaces on known networks.

    Raises:
        ValueError: An ID or address is invalid.
    """
    interfaces = [leg for leg in legs if leg.network_id in networks]
    rules: list[str] = []
    for leg in interfaces:
        home = networks[leg.network_id]
        near = [other for other in interfaces if other.network_id == home.id]
        foreign = [
            other
            for other in interfaces
            if other not in near and not _same_owner(home, networks[other.network_id])
        ]
        rules += [
            f"chain from_{names.symbol(leg.port_id)} {{",
            *_verdict(near, "accept"),
            *_verdict(foreign, "drop"),
            "fib saddr . iif oif missing drop",
            "}",
        ]
    rules += [
        "chain sources { type filter hook prerouting priority -300; policy accept;",
        # Link-local sources, which are never forwarded.
        "ip6 saddr { ::, fe80::/10 } accept",
    ]
    ways = sorted(
        f'"{names.namespace_veth(leg.port_id)}" : goto from_{names.symbol(leg.port_id)}'
        for leg in interfaces
    )
    if ways:
        rules.append(f"iifname vmap {{ {', '.join(ways)} }}")
    return [*rules, "}"]
