"""Private device indexes of an offline check, which together use a bounded amount of memory.

LMDB maps every page that it reads and buffers every page that it writes, so a process that reads or
builds whole indexes grows to their size. A private index may be committed at any time, and opening
it again releases those pages.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from core.limits import MIB
from objectd.index.lmdb import LmdbIndex

GROWTH_BYTES_MAX = 24 * MIB
OPERATIONS_PER_CHECK = 32
SCAN_ROWS = 64  # Rows that a scan reads in one operation.


class MemoryBudget:
    """Monitor that reopens the indexes in use whenever the process has grown by a fixed amount."""

    def __init__(self, growth_bytes_max: int = GROWTH_BYTES_MAX) -> None:
        self._growth_bytes_max = growth_bytes_max
        self._base_bytes = _resident_bytes()
        self._operations = 0
        self._used: set[LmdbIndex] = set()

    def before_operation(self, index: LmdbIndex) -> None:
        """Release memory if necessary, and record that `index` is about to be used."""
        self._operations += 1
        is_due = self._operations % OPERATIONS_PER_CHECK == 0
        if is_due and _resident_bytes() - self._base_bytes >= self._growth_bytes_max:
            while self._used:
                self._used.pop().reopen()
            self._base_bytes = _resident_bytes()
        self._used.add(index)

    def forget(self, index: LmdbIndex) -> None:
        """Stop tracking an index that is being closed."""
        self._used.discard(index)


class ScratchIndex(LmdbIndex):
    """An index that its memory budget may commit and reopen between any two operations."""

    def __init__(self, path: Path, budget: MemoryBudget) -> None:
        super().__init__(path)
        self._budget = budget

    def get(self, key: bytes) -> bytes | None:
        self._budget.before_operation(self)
        return super().get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._budget.before_operation(self)
        super().put(key, value)

    def delete(self, key: bytes) -> None:
        self._budget.before_operation(self)
        super().delete(key)

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield pairs in key order, without holding a cursor while the caller runs."""
        while True:
            self._budget.before_operation(self)
            pairs = list(islice(super().scan(start, end, reverse=reverse), SCAN_ROWS))
            yield from pairs
            if len(pairs) < SCAN_ROWS:
                return
            last_key = pairs[-1][0]
            start, end = (start, last_key) if reverse else (last_key + b"\0", end)

    def close(self, *, clean: bool) -> None:
        self._budget.forget(self)
        super().close(clean=clean)


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
