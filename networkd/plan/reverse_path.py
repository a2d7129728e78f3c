"""Where a router lets an address come from: never from a leg that does not lead to it. Pure.

Whoever owns a network may write any source into a packet there (a port without port security does), so a router asks for each packet by which leg
it came. A source is of the leg's own network, or the router's routes lead back to it by this leg. An extra route is the owner's word
for what is behind one of their guests, and good for that; it is none for the addresses of another leg's network when that is
somebody else's. Neighbours there, their security groups and whoever looks at an address could be deceived otherwise (BCP 38).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from networkd.contract import Network, RouterPort
from networkd.plan import names, values
from networkd.plan.port_security import one_of

HEADERS = {4: "ip", 6: "ip6"}


def _verdict(homes: Iterable[RouterPort], verdict: str) -> list[str]:
    """Rules about sources in the networks of some legs."""
    cidrs = [f"{address}/{length}" for leg in homes for address, length in leg.addresses]
    found = ((HEADERS[version], values.collapsed(cidrs, version)) for version in HEADERS)
    return [f"{header} saddr {one_of(some)} {verdict}" for header, some in found if some]


def _same_owner(one: Network, other: Network) -> bool:
    return bool(one.project_id) and one.project_id == other.project_id


def lines(legs: Iterable[RouterPort], networks: Mapping[str, Network]) -> list[str]:
    """The chains of a router's legs, those of networks that are known. Raises ValueError."""
    known = [leg for leg in legs if leg.network_id in networks]
    found: list[str] = []
    for leg in known:
        home = networks[leg.network_id]
        near = [one for one in known if one.network_id == home.id]
        foreign = [
            one
            for one in known
            if one not in near and not _same_owner(home, networks[one.network_id])
        ]
        found += [
            f"chain from_{names.symbol(leg.port_id)} {{",
            *_verdict(near, "accept"),
            *_verdict(foreign, "drop"),
            "fib saddr . iif oif missing drop",
            "}",
        ]
    found += [
        "chain sources { type filter hook prerouting priority -300; policy accept;",
        "ip6 saddr { ::, fe80::/10 } accept",  # of the link itself; never forwarded
    ]
    ways = sorted(
        f'"{names.inner(leg.port_id)}" : goto from_{names.symbol(leg.port_id)}' for leg in known
    )
    if ways:
        found.append(f"iifname vmap {{ {', '.join(ways)} }}")
    return [*found, "}"]
