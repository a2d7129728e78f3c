"""In-memory index for the simulator and tests.

`crash` returns the state that a restart would find, which is everything up to the last commit.
Setting `full` makes commits fail, as on a full disk.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator

from sortedcontainers import SortedDict


class MemoryIndex:
    """An index backed by a sorted dictionary, with simulated commits."""

    def __init__(self, committed: dict[bytes, bytes] | None = None) -> None:
        self._committed = dict(committed or {})
        self._rows: SortedDict = SortedDict(self._committed)
        self._touched: set[bytes] = set()
        self.full = False
        self.distrusted = False

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._rows.get(key)
        return value

    def put(self, key: bytes, value: bytes) -> None:
        assert 0 < len(key) <= 511, "keys are 1-511 bytes"
        self._rows[key] = value
        self._touched.add(key)

    def delete(self, key: bytes) -> None:
        self._rows.pop(key, None)
        self._touched.add(key)

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        for key in self._rows.irange(start, end, (True, False), reverse):
            yield key, self._rows[key]

    def commit(self) -> None:
        """Commit all writes, or roll them back and raise OSError if `full` is set."""
        if self.full and self._touched:
            self._rows = SortedDict(self._committed)
            self._touched.clear()
            raise OSError(errno.ENOSPC, "no space left on device")
        for key in self._touched:
            if key in self._rows:
                self._committed[key] = self._rows[key]
            else:
                self._committed.pop(key, None)
        self._touched.clear()

    def crash(self, *, trusted: bool = False) -> MemoryIndex:
        """Return the index as a restarted process would find it, with only committed writes.

        After `distrust`, the returned index is empty unless `trusted` is true.
        """
        return MemoryIndex(self._committed if trusted or not self.distrusted else None)

    def distrust(self) -> None:
        """Make `crash` return an empty index."""
        self.distrusted = True

    def mark_stable(self) -> None:
        """Do nothing, because reading memory cannot crash the process."""

    def close(self, *, clean: bool) -> None:
        """Discard uncommitted writes."""
        del clean
        self._rows = SortedDict(self._committed)
        self._touched.clear()
