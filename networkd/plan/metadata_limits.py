"""Per-guest limit on metadata connections in network and router namespaces. Pure."""

from __future__ import annotations

from networkd.plan.plan import Table

FAMILY, NAME = "inet", "rs_service"
CONNECTIONS_MAX = 16  # Per source address.


def lines(*extra_rules: str) -> list[str]:
    """Return the nft lines that limit metadata connections per source address.

    They define a set and an input chain. `extra_rules` are appended to that chain.
    """
    return [
        "set askers { type ipv4_addr; size 65535; flags dynamic; }",
        "chain answering { type filter hook input priority 0; policy accept;",
        (
            f"tcp dport 80 ct state new add @askers {{ ip saddr ct count over {CONNECTIONS_MAX} "
            "} drop"
        ),
        *extra_rules,
        "}",
    ]


def table() -> Table:
    """Return the nftables table that limits metadata connections in a network's namespace."""
    return Table(FAMILY, NAME, "\n".join(lines()))
