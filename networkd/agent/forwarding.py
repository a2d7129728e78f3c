"""Forwarding rules that let guest traffic leave the machine (`ringstack nat on`).

The agent's own nftables table applies NAT, but a packet passes only if no other table drops it.
Docker's forward chain, for example, drops unknown traffic. The agent therefore inserts two accept
rules per network at the head of each forward chain whose policy is drop. It recognises these rules
by their comment, and deletes obsolete ones.

Each rule matches only a source or destination network, because `iptables` would lose any further
conditions. The table of `plan.host_firewall` does the stricter filtering, so it still protects
everything that the drop policy protected.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from core.errors import Unavailable, failure_reason
from core.runtime import command

FAMILIES = frozenset({"ip", "inet"})
SIDES = ("saddr", "daddr")


async def _nft(*arguments: str) -> bytes:
    """Run `nft` and return its output, raising Unavailable if it fails."""
    result = await command.run("nft", *arguments)
    if result.status:
        raise Unavailable(
            "Rules", f"nft {' '.join(arguments)}: {failure_reason(result.status, result.errors)}"
        )
    return result.output


async def _list_objects(kind: str, *arguments: str) -> list[dict[str, Any]]:
    """List the machine's chains or rules, raising Unavailable if `nft` fails."""
    items = msgspec.json.decode(await _nft("-j", "-a", "list", *arguments))["nftables"]
    return [item[kind] for item in items if kind in item]


async def reconcile(mark: str, networks: Iterable[str]) -> None:
    """Add accept rules for `networks` to each forward chain whose policy is drop.

    Other rules that carry `mark` are deleted.

    Raises:
        Unavailable: `nft` failed.
    """
    desired = {f"{mark} {side} {cidr}" for cidr in networks for side in SIDES}
    for chain in await _list_objects("chain", "chains"):
        if chain.get("hook") != "forward" or chain["family"] not in FAMILIES:
            continue
        chain_path = (chain["family"], chain["table"], chain["name"])
        rules = await _list_objects("rule", "chain", *chain_path)
        handles = {
            rule["comment"]: str(rule["handle"])
            for rule in rules
            if rule.get("comment", "").startswith(f"{mark} ")
        }
        for comment in handles.keys() - desired:
            await _nft("delete", "rule", *chain_path, "handle", handles[comment])
        if chain.get("policy") == "drop":
            for comment in sorted(desired - handles.keys()):
                _, side, network = comment.split()
                match = ("ip", side, network, "counter", "accept", "comment", f'"{comment}"')
                await _nft("insert", "rule", *chain_path, *match)
