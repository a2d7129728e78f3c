"""Batches of writes that are not in the log yet. Pure.

A batch can be read back and is sealed into one log entry, so it takes effect atomically. A block
written twice in a batch is stored once. Written and zeroed blocks of one batch never overlap. To
mix them, the caller seals the batch and starts another.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from volume.contract import BLOCK_BYTES
from volume.format.block_address import DATA_BLOCKS_MAX, HOLE
from volume.format.entry import DATA, RUNS_MAX, Entry, EntryRun

ZERO_RUNS_MAX = RUNS_MAX - DATA_BLOCKS_MAX
COUNT_MAX = (1 << 32) - 1
FEW_SLOTS = 8
ZERO_RUN_BLOCKS = 16
# Maximum number of zero runs in one write to a batch.
WRITE_ZERO_RUNS_MAX = DATA_BLOCKS_MAX // ZERO_RUN_BLOCKS + 1
_ZEROS = bytes(ZERO_RUN_BLOCKS * BLOCK_BYTES)


class Batch:
    """A batch of at most `blocks_max` written blocks, plus zeroed runs."""

    def __init__(self, blocks_max: int = DATA_BLOCKS_MAX) -> None:
        self.blocks_max = blocks_max
        # Maps each block to its slot in `data`, in slot order.
        self.slots: dict[int, int] = {}
        self.zeros: list[tuple[int, int]] = []
        self._data = bytearray()
        # Uncopied write buffers, which logically follow `_data`.
        self._uncopied: list[memoryview] = []

    @property
    def data(self) -> bytearray:
        """The data of the written blocks, in the order in which they were added to the batch."""
        if self._uncopied:
            for part in self._uncopied:
                self._data += part
            self._uncopied.clear()
        return self._data

    def followed_by(self, footer: bytes) -> bytes:
        """Return the written blocks followed by `footer`, as one bytes object.

        The batch holds long sequential writes by reference, so this is their only copy.
        """
        return b"".join((self._data, *self._uncopied, footer))

    @property
    def empty(self) -> bool:
        """Whether the batch has no written or zeroed blocks."""
        return not self.slots and not self.zeros

    @property
    def full(self) -> bool:
        """Whether the batch has no capacity for another block."""
        return len(self.slots) >= self.blocks_max

    def can_write(self, block: int, count: int) -> bool:
        """Return True if `count` blocks from `block` fit and overlap no zeroed range."""
        if any(block < low + size and low < block + count for low, size in self.zeros):
            return False
        if len(self.slots) + count <= self.blocks_max:
            return True
        overwritten = sum(number in self.slots for number in range(block, block + count))
        return len(self.slots) + count - overwritten <= self.blocks_max

    def write(self, block: int, data: memoryview) -> None:
        """Add whole blocks that fit in the batch. `data` must not change afterwards."""
        count = len(data) // BLOCK_BYTES
        slots = self.slots
        if slots.keys().isdisjoint(range(block, block + count)):
            first = len(slots)
            if _should_avoid_copy(data):
                self._uncopied.append(data)
            else:
                self.data.extend(data)
            slots.update(zip(range(block, block + count), range(first, first + count), strict=True))
            return
        for number in range(count):
            piece = data[number * BLOCK_BYTES : (number + 1) * BLOCK_BYTES]
            slot = slots.setdefault(block + number, len(slots))
            self.data[slot * BLOCK_BYTES : (slot + 1) * BLOCK_BYTES] = piece

    def can_zero(self, block: int, count: int) -> bool:
        """Return True if the batch can record the zeroing of `count` blocks from `block`.

        The range must not overlap a block written in this batch or exceed the batch's limits.
        """
        if len(self.zeros) + WRITE_ZERO_RUNS_MAX > ZERO_RUNS_MAX or count > COUNT_MAX:
            return False
        if count <= len(self.slots):
            return self.slots.keys().isdisjoint(range(block, block + count))
        return not any(block <= number < block + count for number in self.slots)

    def zero(self, block: int, count: int) -> None:
        """Add a run of blocks to be zeroed."""
        if self.zeros and self.zeros[-1][0] + self.zeros[-1][1] == block:
            low, size = self.zeros[-1]
            if size + count <= COUNT_MAX:
                self.zeros[-1] = (low, size + count)
                return
        self.zeros.append((block, count))

    def is_zeroed(self, block: int) -> bool:
        """Return True if the batch zeroes this block."""
        return any(low <= block < low + size for low, size in self.zeros)

    def runs(self) -> list[EntryRun]:
        """Return the runs that the log entry will record."""
        written: list[EntryRun] = []
        # For a few slots, a plain loop is faster than numpy.
        if len(self.slots) <= FEW_SLOTS:
            for block, slot in self.slots.items():
                if written and sum(written[-1][:2]) == block:
                    first, length, offset = written[-1][:3]
                    written[-1] = EntryRun(first, length + 1, offset)
                else:
                    written.append(EntryRun(block, 1, slot))
        else:
            blocks = np.fromiter(self.slots, np.int64, len(self.slots))
            cuts = [0, *(np.flatnonzero(np.diff(blocks) != 1) + 1).tolist(), len(blocks)]
            written = [EntryRun(int(blocks[low]), high - low, low) for low, high in pairwise(cuts)]
        return written + [EntryRun(low, size, HOLE) for low, size in self.zeros]

    def entry(self, branch: str, sequence: int, time_us: int, size: int) -> Entry:
        """Build the log entry for this batch."""
        blocks = len(self.slots)
        return Entry(DATA, branch, sequence, time_us, size, blocks, self.runs())


def _should_avoid_copy(data: memoryview) -> bool:
    """Return True if the batch should keep a reference to `data` instead of copying it.

    A reference keeps the whole underlying buffer in memory, so `data` must be long and cover at
    least half of that buffer.
    """
    return (
        len(data) >= ZERO_RUN_BLOCKS * BLOCK_BYTES and 2 * len(data) >= memoryview(data.obj).nbytes
    )


def split_zero_runs(block: int, data: memoryview) -> list[tuple[int, int, bool]]:
    """Split whole blocks into (block, count, is_zero) runs.

    Zero runs consist of aligned all-zero groups of ZERO_RUN_BLOCKS blocks, which need not be
    stored. The check is cheap, because a group with data usually differs in its first bytes.
    """
    runs: list[tuple[int, int, bool]] = []
    at, end = block, block + len(data) // BLOCK_BYTES
    while at < end:
        upto = min(end, (at // ZERO_RUN_BLOCKS + 1) * ZERO_RUN_BLOCKS)
        part = data[(at - block) * BLOCK_BYTES : (upto - block) * BLOCK_BYTES]
        zero = upto - at == ZERO_RUN_BLOCKS and part == _ZEROS
        if runs and runs[-1][2] == zero:
            runs[-1] = (runs[-1][0], runs[-1][1] + upto - at, zero)
        else:
            runs.append((at, upto - at, zero))
        at = upto
    return runs


def overlay(
    batches: Sequence[Batch], block: int, count: int, target: memoryview
) -> list[tuple[int, int]]:
    """Copy a run's batched blocks into `target`, and return the runs not found.

    `batches` is ordered oldest first. `target` must initially be all zeros.
    """
    touching = [candidate for candidate in reversed(batches) if touches(candidate, block, count)]
    if not touching:
        return [(block, count)]
    missing: list[tuple[int, int]] = []
    for number in range(block, block + count):
        if _copy_block(touching, number, target, (number - block) * BLOCK_BYTES):
            continue
        if missing and missing[-1][0] + missing[-1][1] == number:
            missing[-1] = (missing[-1][0], missing[-1][1] + 1)
        else:
            missing.append((number, 1))
    return missing


def touches(batch: Batch, block: int, count: int) -> bool:
    """Return True if the batch writes or zeroes any block of the run."""
    if any(block < low + size and low < block + count for low, size in batch.zeros):
        return True
    slots = batch.slots
    if count <= len(slots):
        return not slots.keys().isdisjoint(range(block, block + count))
    return any(block <= number < block + count for number in slots)


def _copy_block(newest_first: Sequence[Batch], block: int, target: memoryview, at: int) -> bool:
    for batch in newest_first:
        slot = batch.slots.get(block)
        if slot is not None:
            data = batch.data[slot * BLOCK_BYTES : (slot + 1) * BLOCK_BYTES]
            target[at : at + BLOCK_BYTES] = data
            return True
        if batch.zeros and batch.is_zeroed(block):
            return True
    return False
