"""A leaf of the block map, stored as compactly as its contents allow. Pure.

A leaf covers a fixed span and keeps one number per granule, which is a power-of-two count of blocks
with consecutive addresses. Four bytes per number suffice while its object numbers are within 4
million of each other, using addresses relative to a base.

A write that is not aligned to the granule refines the leaf. `coarsen` merges granules that have
become regular again.
"""

from __future__ import annotations

import struct

import numpy as np

from core.errors import Corrupt
from volume.format.block_address import HOLE, NEVER, OFFSET_BITS, Addresses, data_mask, holds_data

_HEAD = struct.Struct("<IBxxxQ")  # Granule, bytes per number, base.
# Range of object numbers that a four-byte leaf can represent.
NARROW_SPAN = 1 << (32 - OFFSET_BITS)
DATA_GRANULE_MAX = 512

Values = np.ndarray[tuple[int], np.dtype[np.uint32 | np.uint64]]
Displaced = dict[int, int]  # Block count by object number.


def low_bit(number: int) -> int:
    """Return the largest power of two that divides `number`, or 0 for 0."""
    return number & -number


class Leaf:
    """The addresses of `blocks` consecutive blocks."""

    __slots__ = ("base", "blocks", "granule", "values")

    def __init__(self, blocks: int, granule: int, base: int) -> None:
        self.blocks = blocks
        self.granule = granule
        self.base = base  # Address subtracted from every stored value except NEVER.
        self.values: Values = np.zeros(blocks // granule, dtype=np.uint32)

    @staticmethod
    def for_run(blocks: int, low: int, count: int, address: int) -> Leaf:
        """Create an empty leaf of `blocks` blocks, suited to a write of `count` blocks at `low`.

        A leaf stores one address per granule, which is a group of consecutive blocks. The granule
        size is chosen so that this write does not have to split a granule.
        """
        granule = min(low_bit(low | count | blocks), blocks)
        if holds_data(address):
            granule = min(granule, DATA_GRANULE_MAX)
        return Leaf(blocks, granule, max(0, (address >> OFFSET_BITS) - 1) << OFFSET_BITS)

    @property
    def memory_bytes(self) -> int:
        """Bytes used by the array of addresses."""
        return self.values.nbytes

    def address(self, index: int) -> int:
        """Return the address of one block."""
        value = int(self.values[index // self.granule])
        if value == NEVER:
            return NEVER
        value += self.base
        return value + index % self.granule if value & HOLE != HOLE else value

    def addresses(self, low: int, high: int) -> Addresses:
        """Return the addresses of blocks [low, high)."""
        granule = self.granule
        first = low // granule
        values = self.values[first : -(-high // granule)].astype(np.uint64)
        values[values != NEVER] += np.uint64(self.base)
        if granule == 1:
            return values
        expanded = np.repeat(values, granule)
        steps = np.tile(np.arange(granule, dtype=np.uint64), len(values))
        expanded += steps * data_mask(expanded)
        return expanded[low - first * granule : high - first * granule]

    def granule_addresses(self) -> Addresses:
        """Return the first address of each granule (group of consecutively stored blocks)."""
        values = self.values.astype(np.uint64)
        values[values != NEVER] += np.uint64(self.base)
        return values

    def assign(self, low: int, count: int, address: int) -> None:
        """Map `count` blocks, starting at index `low`, to consecutive addresses from `address`.

        If `address` is a hole, all the blocks get that same address.
        """
        self._widen_for(address)
        granule = self.granule
        if granule > 1 and (low | count) & (granule - 1):
            self._refine(low_bit(low | count | granule))
            granule = self.granule
        first, number = low // granule, count // granule
        value = address - self.base
        if number == 1:
            self.values[first] = value
        elif holds_data(address):
            self.values[first : first + number] = np.arange(
                value, value + count, granule, dtype=np.uint64
            )
        else:
            self.values[first : first + number] = value

    def _widen_for(self, address: int) -> None:
        """Switch from 4-byte relative to 8-byte absolute addresses if `address` does not fit."""
        if self.values.dtype == np.uint64:
            return
        distance = (address >> OFFSET_BITS) - (self.base >> OFFSET_BITS)
        if not 0 < distance < NARROW_SPAN:
            wide = self.values.astype(np.uint64)
            wide[wide != NEVER] += np.uint64(self.base)
            self.values, self.base = wide, 0

    def _refine(self, granule: int) -> None:
        expanded = self.addresses(0, self.blocks)[::granule]
        if self.values.dtype == np.uint32:
            expanded[expanded != NEVER] -= np.uint64(self.base)
            self.values = expanded.astype(np.uint32)
        else:
            self.values = np.ascontiguousarray(expanded)
        self.granule = granule

    def coarsen(self) -> None:
        """Reduce the leaf's memory use without changing any block's address.

        Store one address per group of blocks, for groups as large as possible, and use 4-byte
        values if the addresses fit.
        """
        while self.granule < self.blocks and self._can_coarsen():
            self.values = np.ascontiguousarray(self.values[::2])
            self.granule *= 2
        if self.values.dtype == np.uint64 and len(self.values):
            self._narrow()

    def _can_coarsen(self) -> bool:
        values = self.granule_addresses()
        left, right = values[::2], values[1::2]
        steps = data_mask(left) * np.uint64(self.granule)
        if self.granule >= DATA_GRANULE_MAX and bool(steps.any()):
            return False
        return bool(np.all((right == left + steps) & (data_mask(right) == data_mask(left))))

    def _narrow(self) -> None:
        written = self.values[self.values != NEVER]
        if not len(written):
            self.values, self.base = self.values.astype(np.uint32), 0
            return
        base = (int(written.min()) >> OFFSET_BITS) - 1
        if (int(written.max()) >> OFFSET_BITS) - base < NARROW_SPAN:
            narrow = self.values.astype(np.uint64)
            narrow[narrow != NEVER] -= np.uint64(base << OFFSET_BITS)
            self.values, self.base = narrow.astype(np.uint32), base << OFFSET_BITS

    # -- Serialisation ----------------------------------------------------------------------------

    def encode(self) -> bytes:
        """Encode the leaf as a header followed by its values, all little-endian."""
        width = self.values.dtype.itemsize
        kind = "<u4" if width == 4 else "<u8"
        head = _HEAD.pack(self.granule, width, self.base)
        return head + self.values.astype(kind, copy=False).tobytes()

    @staticmethod
    def decode(blocks: int, raw: bytes | memoryview) -> Leaf:
        """Decode a leaf of `blocks` blocks, or raise Corrupt("BadLeaf")."""
        if len(raw) < _HEAD.size:
            raise Corrupt("BadLeaf", "a block map leaf is truncated")
        granule, width, base = _HEAD.unpack_from(raw)
        is_valid = granule and granule <= blocks and not blocks % granule and width in {4, 8}
        if not is_valid or len(raw) != _HEAD.size + blocks // granule * width:
            raise Corrupt("BadLeaf", "a block map leaf is inconsistent")
        leaf = Leaf(blocks, granule, base)
        kind = "<u4" if width == 4 else "<u8"
        leaf.values = np.frombuffer(raw, kind, offset=_HEAD.size).astype(
            np.uint32 if width == 4 else np.uint64
        )
        return leaf


def count_objects(addresses: Addresses, granule: int, counts: Displaced) -> None:
    """Add each object's block count to `counts`, with `granule` blocks per address."""
    objects = addresses[data_mask(addresses)] >> np.uint64(OFFSET_BITS)
    if not len(objects):
        return
    if objects[0] == objects[-1] and bool((objects == objects[0]).all()):
        number = int(objects[0])
        counts[number] = counts.get(number, 0) + len(objects) * granule
        return
    numbers, amounts = np.unique(objects, return_counts=True)
    for number, amount in zip(numbers.tolist(), amounts.tolist(), strict=True):
        counts[number] = counts.get(number, 0) + amount * granule
