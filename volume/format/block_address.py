"""Block addresses, which pack a log object and an offset into one integer. Pure.

An address is `object number << 10 | offset`, with the offset in blocks from the start of
the object's data. Object numbers are log sequence numbers starting at 1, so address 0 means never
written. The offset HOLE means that this log entry zeroed the block. Address arrays are numpy
uint64.
"""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Addresses = NDArray[np.uint64]
# Blocks of one object in order, as (address, position in the request).
Group = list[tuple[int, int]]

OFFSET_BITS = 10
HOLE = (1 << OFFSET_BITS) - 1
# Per log object, so that it fits in one stripe even with the longest footer.
DATA_BLOCKS_MAX = 1008
NEVER = 0

GAP_BLOCKS = 8  # Gaps up to this size are read along with their neighbours.

assert DATA_BLOCKS_MAX + GAP_BLOCKS < HOLE


class Run(NamedTuple):
    """`length` blocks from `block` on, stored contiguously at `address` or all holes."""

    block: int
    length: int
    address: int

    @property
    def object_number(self) -> int:
        """The log entry that wrote the run, or 0 if it was never written."""
        return self.address >> OFFSET_BITS

    @property
    def offset(self) -> int:
        """Offset of the run in its object's data, in blocks."""
        return self.address & HOLE

    @property
    def data(self) -> bool:
        """Whether the run holds stored data."""
        return holds_data(self.address)


def address_of(object_number: int, offset: int) -> int:
    """Return the address of the block at `offset` in a log object."""
    return object_number << OFFSET_BITS | offset


def holds_data(address: int) -> bool:
    """Return True if the address is neither a hole nor unwritten."""
    return address != NEVER and address & HOLE != HOLE


def data_mask(addresses: Addresses) -> NDArray[np.bool_]:
    """Return a mask of the addresses that hold data."""
    mask: NDArray[np.bool_] = (addresses != NEVER) & (addresses & np.uint64(HOLE) != HOLE)
    return mask


def runs_of(first: int, addresses: Addresses) -> list[Run]:
    """Group the addresses of consecutive blocks, starting at `first`, into runs."""
    count = len(addresses)
    if count <= 1:
        return [Run(first, 1, int(addresses[0]))] if count else []
    steps = data_mask(addresses).astype(np.uint64)
    follows = (addresses[1:] == addresses[:-1] + steps[:-1]) & (steps[1:] == steps[:-1])
    cuts = [0, *(np.flatnonzero(~follows) + 1).tolist(), count]
    return [Run(first + low, high - low, int(addresses[low])) for low, high in pairwise(cuts)]


def run_count(addresses: Addresses) -> int:
    """Count the runs, treating each hole and each unwritten block as its own run."""
    return 1 + int(np.count_nonzero(addresses[1:] != addresses[:-1] + np.uint64(1)))


def groups_of(addresses: Addresses) -> list[Group]:
    """Group blocks that lie close together in one log object, so that one read fetches them.

    Each group lists (address, index in `addresses`) pairs. Blocks without data are omitted. A group
    may have small gaps, because reading a few extra blocks is cheaper than another call.
    """
    groups: list[Group] = []
    end = 0
    for address, position in sorted(zip(addresses.tolist(), range(len(addresses)), strict=True)):
        if not holds_data(address):
            continue
        if address > end + GAP_BLOCKS:
            groups.append([])
        groups[-1].append((address, position))
        end = address + 1
    return groups
