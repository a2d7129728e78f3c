"""Lets guests' packets through the machine, where its operator wants them to reach the world (`ringstack nat on`).

Our own table translates them, but a packet passes only when no other table drops it, and Docker's chain of forwarded packets drops what it
does not know. So every such chain gets two rules at its head for each network, known by their comment; those that are not wanted go.
What such a policy protects stays protected by our own table (`plan.machine`): these two are as simple as `iptables` can show them, which would lose
the rest.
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
    """What `nft` says. Raises Unavailable."""
    done = await command.run("nft", *arguments)
    if done.status:
        raise Unavailable(
            "Rules", f"nft {' '.join(arguments)}: {failure_reason(done.status, done.errors)}"
        )
    return done.output


async def _items(kind: str, *listed: str) -> list[dict[str, Any]]:
    """Chains or rules of the machine. Raises Unavailable."""
    found = msgspec.json.decode(await _nft("-j", "-a", "list", *listed))["nftables"]
    return [item[kind] for item in found if kind in item]


async def settle(mark: str, networks: Iterable[str]) -> None:
    """Let packets of these networks pass wherever others are dropped, and no others by rules with this mark. Raises Unavailable."""
    wanted = {f"{mark} {side} {one}" for one in networks for side in SIDES}
    for chain in await _items("chain", "chains"):
        if chain.get("hook") != "forward" or chain["family"] not in FAMILIES:
            continue
        place = (chain["family"], chain["table"], chain["name"])
        rules = await _items("rule", "chain", *place)
        ours = {
            rule["comment"]: str(rule["handle"])
            for rule in rules
            if rule.get("comment", "").startswith(f"{mark} ")
        }
        for comment in ours.keys() - wanted:
            await _nft("delete", "rule", *place, "handle", ours[comment])
        if chain.get("policy") == "drop":
            for comment in sorted(wanted - ours.keys()):
                _, side, network = comment.split()
                match = ("ip", side, network, "counter", "accept", "comment", f'"{comment}"')
                await _nft("insert", "rule", *place, *match)
