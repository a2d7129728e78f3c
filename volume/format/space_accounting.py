"""The ledger of live blocks per log object, used to find deletable objects. Pure.

Only the volume's own part of the log is counted. Counts are kept in pages, each freed with its last
object, because entry numbers grow without bound.

An object without live blocks is dead. Its death is the position at which the map dropped its last
block, or its own number if it never had data.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from core.errors import Corrupt

_MOVED = 1 << 15
_SIZE = _MOVED - 1
PAGE = 1024
_OBJECT = np.dtype([("number", "<u8"), ("size", "<u2")])
_HEAD_BYTES = 32

Numbers = NDArray[np.int64]


class RetainedPosition(NamedTuple):
    """A position that must stay readable, with the checkpoint it is recovered from."""

    position: int
    checkpoint: int


class _Page:
    """Block counts for PAGE consecutive entry numbers.

    An item of `sizes` is 0 if the object does not exist, and otherwise its block count plus 1. The
    `_MOVED` bit is set if the garbage collector wrote the object.
    """

    __slots__ = ("count", "live", "sizes")

    def __init__(self) -> None:
        self.count = 0
        self.sizes: NDArray[np.uint16] = np.zeros(PAGE, np.uint16)
        self.live: NDArray[np.uint16] = np.zeros(PAGE, np.uint16)


class ObjectCounts(NamedTuple):
    """Parallel arrays of existing objects: numbers, data blocks and live blocks."""

    numbers: Numbers
    sizes: Numbers
    live: Numbers


class Ledger:
    """Block counts by entry number, for entries from `first` on."""

    def __init__(self, first: int) -> None:
        self.first = first
        self.dead_since: dict[int, int] = {}
        self.blocks = 0
        self.live_blocks = 0
        self.dead_blocks = 0  # Blocks in objects that have no live block.
        self._pages: dict[int, _Page] = {}

    @property
    def object_count(self) -> int:
        """Number of existing objects."""
        return sum(page.count for page in self._pages.values())

    @property
    def memory_bytes(self) -> int:
        """Approximate memory used by the counts, in bytes."""
        return 4 * PAGE * len(self._pages) + 100 * len(self.dead_since)

    # -- Updates ----------------------------------------------------------------------------------

    def add_entry(self, number: int, blocks: int, *, moved: bool) -> None:
        """Record a new entry, none of whose blocks is in the map yet."""
        self._put(number, blocks + 1 | (_MOVED if moved else 0))
        self.blocks += blocks
        self.dead_blocks += blocks
        self.dead_since[number] = number

    def _put(self, number: int, size: int) -> None:
        page = self._pages.get(number // PAGE)
        if page is None:
            page = self._pages[number // PAGE] = _Page()
        page.count += 1
        page.sizes[number % PAGE] = size

    def _size(self, number: int) -> int:
        """Return an object's number of data blocks, or 0 if it does not exist."""
        page = self._pages.get(number // PAGE)
        return 0 if page is None else max(0, int(page.sizes[number % PAGE] & _SIZE) - 1)

    def sizes_of(self, numbers: Sequence[int]) -> Numbers:
        """Return the number of data blocks of each given object."""
        number_array = np.array(numbers, np.int64)
        sizes = np.zeros(len(number_array), np.int64)
        pages = number_array // PAGE
        for at in set(pages.tolist()):
            page = self._pages.get(at)
            if page is not None:
                here = pages == at
                sizes[here] = page.sizes[number_array[here] % PAGE] & _SIZE
        return np.maximum(sizes - 1, 0)

    def live_of(self, number: int) -> int:
        """Return the number of an object's blocks that the map references."""
        page = self._pages.get(number // PAGE)
        return 0 if page is None else int(page.live[number % PAGE])

    def is_moved(self, number: int) -> bool:
        """Return True if the garbage collector wrote the object."""
        page = self._pages.get(number // PAGE)
        return page is not None and bool(page.sizes[number % PAGE] & _MOVED)

    def add_live(self, number: int, count: int) -> None:
        """Record that the map references `count` more blocks of an object."""
        if number < self.first or not count:
            return
        self._pages[number // PAGE].live[number % PAGE] += count
        self.live_blocks += count
        if self.dead_since.pop(number, None) is not None:
            self.dead_blocks -= self._size(number)

    def remove_live(self, displaced: Mapping[int, int], position: int) -> None:
        """Record that the log entry at `position` overwrote or zeroed blocks of older objects.

        `displaced` maps each object's number to the count of its blocks that are no longer live.
        """
        for number, count in displaced.items():
            if number < self.first:
                continue
            live = self._pages[number // PAGE].live
            left = int(live[number % PAGE]) - count
            assert left >= 0
            live[number % PAGE] = left
            self.live_blocks -= count
            if not left:
                self.dead_since[number] = position
                self.dead_blocks += self._size(number)

    def remove_entry(self, number: int) -> None:
        """Record that an object was deleted."""
        page = self._pages.get(number // PAGE)
        if page is None or not page.sizes[number % PAGE]:
            return
        size = self._size(number)
        self.blocks -= size
        if self.dead_since.pop(number, None) is not None:
            self.dead_blocks -= size
        page.sizes[number % PAGE] = 0
        page.count -= 1
        if not page.count:
            del self._pages[number // PAGE]

    # -- Selecting objects to delete --------------------------------------------------------------

    def removable(self, retained: Sequence[RetainedPosition], limit: int) -> list[int]:
        """Return the dead objects that no retained position needs for data or replay.

        Objects that died after the log position `limit` are excluded. `limit` is the position of
        the newest durable checkpoint, or the start of the retention window.
        """
        count = len(self.dead_since)
        numbers = np.fromiter(self.dead_since.keys(), np.int64, count)
        deaths = np.fromiter(self.dead_since.values(), np.int64, count)
        free = (deaths <= limit) & (numbers <= limit)
        for pin in retained:
            reads = (pin.position < deaths) | (numbers > pin.checkpoint)
            free &= ~((numbers <= pin.position) & reads)
        return [int(number) for number in np.sort(numbers[free])]

    def dead_blocks_until(self, positions: Sequence[int]) -> list[int]:
        """Return, for each log position, the blocks of the objects that died at or before it."""
        deaths = np.fromiter(self.dead_since.values(), np.int64, len(self.dead_since))
        sizes = self.sizes_of(list(self.dead_since))
        return [int(sizes[deaths <= position].sum()) for position in positions]

    def objects(self, low: int, high: int) -> ObjectCounts:
        """Return the objects with numbers in [low, high), in order."""
        numbers, sizes, live = [], [], []
        for at in sorted(self._pages):
            if (at + 1) * PAGE <= low or at * PAGE >= high:
                continue
            page = self._pages[at]
            indexes = np.flatnonzero(page.sizes)
            page_numbers = indexes + at * PAGE
            inside = (page_numbers >= low) & (page_numbers < high)
            indexes = indexes[inside]
            numbers.append(page_numbers[inside])
            sizes.append((page.sizes[indexes] & _SIZE).astype(np.int64) - 1)
            live.append(page.live[indexes].astype(np.int64))
        if not numbers:
            none = np.zeros(0, np.int64)
            return ObjectCounts(none, none, none)
        return ObjectCounts(np.concatenate(numbers), np.concatenate(sizes), np.concatenate(live))

    def any_in(self, low: int, high: int) -> bool:
        """Return True if any object has a number in [low, high)."""
        return bool(len(self.objects(low, high).numbers))

    def garbage(self, above: int) -> int:
        """Count the overwritten or zeroed blocks in objects that still have live blocks.

        Only objects after log position `above` are counted.
        """
        if above < self.first:
            return self.blocks - self.live_blocks - self.dead_blocks
        candidates = self.objects(above + 1, 1 << 62)
        return int((candidates.sizes - candidates.live)[candidates.live > 0].sum())

    def victims(self, blocks_max: int, *, above: int, below: int, overhead: int) -> list[int]:
        """Return objects to compact, best first, up to `blocks_max` live blocks in total.

        The best object frees the most space per block copied. Each object counts `overhead` extra
        blocks. Only objects between `above` and `below` are considered.
        """
        candidates = self.objects(above + 1, below)
        is_partly_live = (candidates.live > 0) & (candidates.live < candidates.sizes)
        numbers, sizes, live = (
            candidates.numbers[is_partly_live],
            candidates.sizes[is_partly_live],
            candidates.live[is_partly_live],
        )
        order = np.argsort(live / (sizes + overhead), kind="stable")
        total = np.cumsum(live[order])
        return [int(number) for number in numbers[order][total <= blocks_max]]

    def small(self, blocks: int, *, above: int, below: int) -> Numbers:
        """Return live objects of at most `blocks` blocks between two positions.

        The oldest come first.
        """
        candidates = self.objects(above + 1, below)
        return candidates.numbers[(candidates.live > 0) & (candidates.sizes <= blocks)]

    # -- Serialisation ----------------------------------------------------------------------------

    def encode(self) -> bytes:
        """Encode each object's size, and the log position at which each dead object died.

        An object dies when the extent map stops referencing its last block.
        """
        deaths = np.array(sorted(self.dead_since.items()), dtype="<u8").reshape(-1, 2)
        rows = []
        for at, page in sorted(self._pages.items()):
            indexes = np.flatnonzero(page.sizes)
            row = np.empty(len(indexes), _OBJECT)
            row["number"], row["size"] = indexes + at * PAGE, page.sizes[indexes]
            rows.append(row.tobytes())
        head = np.array([self.first, self.object_count, len(deaths), 0], dtype="<u8")
        return b"".join((head.tobytes(), deaths.tobytes(), *rows))

    @staticmethod
    def decode(raw: bytes | memoryview, live: Mapping[int, int]) -> Ledger:
        """Decode a ledger and apply the `live` counts of its map.

        Raises:
            Corrupt: The ledger is invalid (BadLedger).
        """
        if len(raw) < _HEAD_BYTES:
            raise Corrupt("BadLedger", "the ledger of a volume is truncated")
        first, count, dead, _ = (int(value) for value in np.frombuffer(raw, "<u8", 4))
        expected_bytes = _HEAD_BYTES + 16 * dead + _OBJECT.itemsize * count
        if len(raw) != expected_bytes or not 0 < first < 1 << 48:
            raise Corrupt("BadLedger", "the ledger of a volume is inconsistent")
        ledger = Ledger(first)
        pairs = np.frombuffer(raw, "<u8", 2 * dead, _HEAD_BYTES).reshape(-1, 2).tolist()
        objects = np.frombuffer(raw, _OBJECT, count, _HEAD_BYTES + 16 * dead)
        ledger._fill(objects["number"].astype(np.int64), objects["size"].astype(np.uint16))
        ledger.dead_since = dict(pairs)
        ledger.recount(live)
        return ledger

    def _fill(self, numbers: Numbers, sizes: NDArray[np.uint16]) -> None:
        """Load objects sorted by number, or raise Corrupt("BadLedger")."""
        if not len(numbers):
            return
        is_valid = bool((np.diff(numbers) > 0).all()) and self.first <= int(numbers[0])
        if not is_valid or not bool((sizes & _SIZE).all()):
            raise Corrupt("BadLedger", "the ledger of a volume has invalid entries")
        self.blocks = int(((sizes & _SIZE).astype(np.int64) - 1).sum())
        pages = numbers // PAGE
        cuts = [0, *(np.flatnonzero(np.diff(pages)) + 1).tolist(), len(numbers)]
        for low, high in pairwise(cuts):
            page = self._pages[int(pages[low])] = _Page()
            page.sizes[numbers[low:high] % PAGE] = sizes[low:high]
            page.count = high - low

    def rebase(self, live: Mapping[int, int], position: int) -> None:
        """Replace the live counts with those of another block map, as a revert requires.

        An object that the new map does not use is dead from `position` on, unless it died earlier.
        An object that the new map uses becomes live again.
        """
        for number in self.objects(self.first, 1 << 62).numbers.tolist():
            if live.get(number):
                self.dead_since.pop(number, None)
            else:
                self.dead_since.setdefault(number, position)
        self.recount(live)

    def recount(self, live: Mapping[int, int]) -> None:
        """Replace all live block counts with `live`, which maps object numbers to counts."""
        for page in self._pages.values():
            page.live[:] = 0
        self.live_blocks = 0
        self.dead_blocks = sum(self._size(number) for number in self.dead_since)
        for number, blocks in live.items():
            existing_page = self._pages.get(number // PAGE)
            if existing_page is not None and existing_page.sizes[number % PAGE]:
                existing_page.live[number % PAGE] = blocks
                self.live_blocks += blocks
