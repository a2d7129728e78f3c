"""The map from a volume's blocks to their addresses. Pure.

It consists of fixed-span leaves, each created on the first write to its span. The map is compact
(figures in docs/internals/volumes-engine.md), exact, and fast for single blocks. Zeroing a range
that was never written records nothing, because it already reads as zeros.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from volume.format.block_address import (
    NEVER,
    OFFSET_BITS,
    Addresses,
    Run,
    data_mask,
    holds_data,
    runs_of,
)
from volume.format.leaf import Displaced, Leaf, count_objects

LEAF_BLOCKS = 16_384  # 64 MiB
LEAVES_COUNTED = 512  # Leaves counted in one batch.


class ExtentMap:
    """The block map of one volume.

    `dirty` holds the numbers of the leaves that the next base checkpoint must store.
    """

    def __init__(self, leaf_blocks: int = LEAF_BLOCKS) -> None:
        self.leaf_blocks = leaf_blocks
        self.leaves: dict[int, Leaf] = {}
        self.dirty: set[int] = set()

    @property
    def memory_bytes(self) -> int:
        """Bytes used by the leaves' arrays, excluding about 250 bytes per leaf object."""
        return sum(leaf.memory_bytes for leaf in self.leaves.values())

    def address(self, block: int) -> int:
        """Return the address of one block."""
        leaf = self.leaves.get(block // self.leaf_blocks)
        return NEVER if leaf is None else leaf.address(block % self.leaf_blocks)

    def addresses(self, block: int, count: int) -> Addresses:
        """Return the address of each block of a short run."""
        parts = [
            np.zeros(number, np.uint64) if leaf is None else leaf.addresses(low, low + number)
            for leaf, low, number, _ in self._split(block, count)
        ]
        return parts[0] if len(parts) == 1 else np.concatenate(parts)

    def has_data(self, block: int, count: int) -> bool:
        """Return True if any block of the run holds data."""
        if count == 1:  # A numpy call costs more than a whole small read.
            return holds_data(self.address(block))
        return any(
            leaf is not None and bool(data_mask(leaf.addresses(low, low + size)).any())
            for leaf, low, size, _ in self._split_sparse(block, count)
        )

    def _split(self, block: int, count: int) -> Iterator[tuple[Leaf | None, int, int, int]]:
        """Yield (leaf, first block in it, block count, leaf number) to cover a run."""
        end = block + count
        while block < end:
            number, low = divmod(block, self.leaf_blocks)
            size = min(self.leaf_blocks - low, end - block)
            yield self.leaves.get(number), low, size, number
            block += size

    def runs(self, block: int, count: int) -> Iterator[Run]:
        """Yield the merged runs of a range in order, expanding one leaf at a time."""
        last: Run | None = None
        for leaf, low, size, number in self._split_sparse(block, count):
            first = number * self.leaf_blocks + low
            if leaf is None:
                leaf_runs = [Run(first, size, NEVER)]
            elif size == 1:
                leaf_runs = [Run(first, 1, leaf.address(low))]
            else:
                leaf_runs = runs_of(first, leaf.addresses(low, low + size))
            if last is not None and _follows(last, leaf_runs[0]):
                leaf_runs[0] = last._replace(length=last.length + leaf_runs[0].length)
            elif last is not None:
                yield last
            last = leaf_runs.pop()
            yield from leaf_runs
        if last is not None:
            yield last

    def _split_sparse(self, block: int, count: int) -> Iterator[tuple[Leaf | None, int, int, int]]:
        """Split a run as `_split` does, but efficiently for a long run in a sparse map.

        If the run covers more spans than the map has leaves, consecutive spans without a leaf are
        yielded as one item.
        """
        if count // self.leaf_blocks <= len(self.leaves) + 1:
            yield from self._split(block, count)
            return
        at, end = block, block + count
        for number in sorted(self.leaves):
            first = number * self.leaf_blocks
            if first + self.leaf_blocks <= at or first >= end:
                continue
            if first > at:
                yield None, at % self.leaf_blocks, first - at, at // self.leaf_blocks
                at = first
            size = min(first + self.leaf_blocks, end) - at
            yield self.leaves[number], at - first, size, number
            at += size
        if at < end:
            yield None, at % self.leaf_blocks, end - at, at // self.leaf_blocks

    def assign(self, block: int, count: int, address: int) -> Displaced:
        """Map `count` blocks from `block` to consecutive addresses from `address`, or to a hole.

        Return the number of overwritten blocks for each log object that previously held them.
        """
        if count == 1:
            return self._assign_block(block, address)
        displaced: Displaced = {}
        split = self._split if holds_data(address) else self._split_sparse
        for leaf, low, size, number in list(split(block, count)):
            if leaf is None:
                if holds_data(address):
                    self._create_leaf(number, low, size, address).assign(low, size, address)
            else:
                count_objects(leaf.addresses(low, low + size), 1, displaced)
                clears_leaf = size == self.leaf_blocks and not holds_data(address)
                target_leaf = self._create_leaf(number, low, size, address) if clears_leaf else leaf
                target_leaf.assign(low, size, address)
                self.dirty.add(number)
            if holds_data(address):
                address += size
        return displaced

    def _create_leaf(self, number: int, low: int, size: int, address: int) -> Leaf:
        leaf = self.leaves[number] = Leaf.for_run(self.leaf_blocks, low, size, address)
        self.dirty.add(number)
        return leaf

    def _assign_block(self, block: int, address: int) -> Displaced:
        number, low = divmod(block, self.leaf_blocks)
        leaf = self.leaves.get(number)
        if leaf is None:
            if holds_data(address):
                self._create_leaf(number, low, 1, address).assign(low, 1, address)
            return {}
        old = leaf.address(low)
        leaf.assign(low, 1, address)
        self.dirty.add(number)
        return {old >> OFFSET_BITS: 1} if holds_data(old) else {}

    def live_counts(self) -> Displaced:
        """Return the number of mapped blocks of each log object."""
        counts: Displaced = {}
        leaves = list(self.leaves.values())
        for low in range(0, len(leaves), LEAVES_COUNTED):
            by_granule: dict[int, list[Addresses]] = {}
            for leaf in leaves[low : low + LEAVES_COUNTED]:
                by_granule.setdefault(leaf.granule, []).append(leaf.granule_addresses())
            for granule, arrays in by_granule.items():
                count_objects(np.concatenate(arrays), granule, counts)
        return counts

    def coarsen(self) -> None:
        """Reduce the memory use of the map sections (leaves) changed since the last base.

        A base is a checkpoint that stores the map. No block's address changes.
        """
        for number in self.dirty:
            self.leaves[number].coarsen()


def _follows(left: Run, right: Run) -> bool:
    if left.data:
        return right.data and right.address == left.address + left.length
    return right.address == left.address
