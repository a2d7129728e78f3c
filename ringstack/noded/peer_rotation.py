"""Selection of the nodes that each gossip round polls. Pure.

Every node cycles through the other nodes in its own pseudorandom order. The number of nodes that
have an update therefore multiplies in each round, and every peer is polled within one cycle.
"""

from __future__ import annotations

from collections.abc import Sequence

import xxhash

FANOUT = 3
# The primary node must notice returning nodes and their keys, so its cycle is short.
PRIMARY_CYCLE_ROUNDS = 10


def peers_per_round(peer_count: int, *, is_primary: bool) -> int:
    """Return how many of `peer_count` other nodes a node polls in one round."""
    share = -(-peer_count // PRIMARY_CYCLE_ROUNDS) if is_primary else 0
    return min(peer_count, max(FANOUT, share))


class PeerRotation:
    """A cyclic order of node names, which the 64-bit `seed` determines."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._names: Sequence[str] = ()
        self._order: list[str] = []
        self._position = 0

    def take(self, names: Sequence[str], count: int) -> list[str]:
        """Return the next `count` of `names`, and advance. `count` is at most `len(names)`."""
        if names != self._names:
            self._names = names
            self._order = sorted(
                names, key=lambda name: xxhash.xxh3_64_intdigest(name.encode(), self._seed)
            )
        taken = self.peek(count)
        self._position += count
        return taken

    def peek(self, count: int) -> list[str]:
        """Return the names that the next `take` returns if the membership does not change."""
        order = self._order
        return [order[(self._position + step) % len(order)] for step in range(count)]
