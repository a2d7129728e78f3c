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


def _verdict(router_ports: Iterable[RouterPort], verdict: str) -> list[str]:
    """Return rules that apply a verdict to sources in the given interfaces' networks."""
    cidrs = [f"{address}/{length}" for port in router_ports for address, length in port.addresses]
    by_header = ((HEADERS[version], values.collapsed(cidrs, version)) for version in HEADERS)
    return [
        f"{header} saddr {nft_operand(prefixes)} {verdict}"
        for header, prefixes in by_header
        if prefixes
    ]


def _same_owner(network: Network, other: Network) -> bool:
    return bool(network.project_id) and network.project_id == other.project_id


def lines(router_ports: Iterable[RouterPort], networks: Mapping[str, Network]) -> list[str]:
    """Return the nft chains that drop packets with spoofed sources at a router's interfaces.

    Interfaces whose network is not in `networks` are skipped.

    Raises:
        ValueError: An ID or address is invalid.
    """
    interfaces = [port for port in router_ports if port.network_id in networks]
    rules: list[str] = []
    for port in interfaces:
        network = networks[port.network_id]
        same_network = [other for other in interfaces if other.network_id == network.id]
        foreign = [
            other
            for other in interfaces
            if other not in same_network and not _same_owner(network, networks[other.network_id])
        ]
        rules += [
            f"chain from_{names.symbol(port.port_id)} {{",
            *_verdict(same_network, "accept"),
            *_verdict(foreign, "drop"),
            "fib saddr . iif oif missing drop",
            "}",
        ]
    rules += [
        "chain sources { type filter hook prerouting priority -300; policy accept;",
        # Link-local sources, which are never forwarded.
        "ip6 saddr { ::, fe80::/10 } accept",
    ]
    jumps = sorted(
        f'"{names.namespace_veth(port.port_id)}" : goto from_{names.symbol(port.port_id)}'
        for port in interfaces
    )
    if jumps:
        rules.append(f"iifname vmap {{ {', '.join(jumps)} }}")
    return [*rules, "}"]
