"""Layout of a blob's pieces on the devices of its partition. Pure.

- Replicated: each device has a full copy, piece 0.
- Erasure-coded: fragment n is on the n-th device.

If its fragments would be smaller than FRAGMENT_BYTES_MIN, a stripe is not worth k reads and k+m
records. It is stored as m+1 full copies (piece FULL_COPY) on the partition's first devices, which
tolerates the same number of device losses. The stripe length determines the layout, so a blob's
layout never changes.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from core.limits import KIB
from ring.policy import Policy

# Piece number of a full copy under an erasure-coded policy. Fragment numbers are lower.
FULL_COPY = 64
FRAGMENT_BYTES_MIN = 8 * KIB


class Layout(NamedTuple):
    """The pieces of a blob and its quorum sizes.

    Attributes:
        pieces: The piece number on each device of the partition that holds one, in order.
        needed: Durable pieces required before a write is acknowledged.
        enough: Pieces from different devices required to read the blob.
    """

    pieces: tuple[int, ...]
    needed: int
    enough: int

    @property
    def coded(self) -> bool:
        """Whether the pieces are erasure-coded fragments."""
        return self.enough > 1 or self.pieces[0] != self.pieces[-1]


def layout_of(policy: Policy, total: int) -> Layout:
    """Return the layout of a stripe of `total` bytes."""
    return layout_for(policy, full_copy=total <= full_copy_bytes_max(policy))


def full_copy_bytes_max(policy: Policy) -> int:
    """Return the longest stripe that an erasure-coded policy stores as full copies."""
    return policy.data * FRAGMENT_BYTES_MIN if policy.kind == "erasure" else 0


@lru_cache(maxsize=256)
def layout_for(policy: Policy, *, full_copy: bool) -> Layout:
    """Return the piece numbers and quorum sizes of a blob in a storage policy.

    `full_copy` selects the layout for small stripes, which an erasure-coded policy stores as
    replicas. It has no effect on a replicated policy.
    """
    if policy.kind == "replicated":
        return Layout((0,) * policy.replicas, policy.replicas // 2 + 1, 1)
    if full_copy:
        copies = policy.parity + 1
        return Layout((FULL_COPY,) * copies, copies // 2 + 1, 1)
    needed = policy.data + (1 if policy.parity > 1 else 0)
    return Layout(tuple(range(policy.width)), needed, policy.data)


def layouts_of(policy: Policy) -> tuple[Layout, ...]:
    """Return every layout that a policy's blobs can have."""
    if policy.kind == "replicated":
        return (layout_for(policy, full_copy=False),)
    return layout_for(policy, full_copy=False), layout_for(policy, full_copy=True)


def layout_of_piece(policy: Policy, piece: int) -> Layout:
    """Return the layout that uses the given piece number."""
    return layout_for(policy, full_copy=piece == FULL_COPY)
