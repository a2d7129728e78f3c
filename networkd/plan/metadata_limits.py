"""Per-guest limit on metadata connections in network and router namespaces. Pure."""

from __future__ import annotations

from networkd.plan.plan import Table

FAMILY, NAME = "inet", "rs_service"
CONNECTIONS_MAX = 16  # Per source address.
GATEWAY_CONNECTIONS_MAX = 64  # Per source address. S3 clients keep idle connections open.


def lines(*extra_rules: str) -> list[str]:
    """Return the nft lines that limit metadata connections per source address.

    They define two sets and an input chain. `extra_rules` are appended to that chain.
    """
    return [
        "set askers { type ipv4_addr; size 65535; flags dynamic; }",
        "set gateway_clients { type ipv4_addr; size 65535; flags dynamic; }",
        "chain answering { type filter hook input priority 0; policy accept;",
        (
            f"tcp dport 80 ct state new add @askers {{ ip saddr ct count over {CONNECTIONS_MAX} "
            "} drop"
        ),
        (
            "tcp dport 443 ct state new add @gateway_clients "
            f"{{ ip saddr ct count over {GATEWAY_CONNECTIONS_MAX} }} drop"
        ),
        *extra_rules,
        "}",
    ]


def table() -> Table:
    """Return the nftables table that limits metadata connections in a network's namespace."""
    return Table(FAMILY, NAME, "\n".join(lines()))
