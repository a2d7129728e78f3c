"""Counts of hidden records, which are the keys whose newest version is a delete marker. Pure.

Such records take as much room in a range as objects, but its statistics row does not count them.
A range is therefore scanned when it is first measured, and writes then keep its count current.
"""

from __future__ import annotations

from dataclasses import dataclass

from objectd import wire
from objectd.index import rows
from objectd.index.interface import Index

RANGES_MAX = 50_000
SCAN_ROWS = 5000  # Per step. The device serves no other request during a step.
_END = b"\xff" * 24  # Sorts after the key of every name.


@dataclass(slots=True)
class _Count:
    cursor: bytes = b""  # The rows with lower name keys have been counted.
    records: int = 0


class HiddenCounts:
    """The counts of one device's measured ranges, in memory only."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._counts: dict[bytes, _Count] = {}

    def step(self, range_id: bytes, scan_rows: int = SCAN_ROWS) -> int | None:
        """Return a range's count, or None if its scan needs another step."""
        if range_id not in self._counts and len(self._counts) >= RANGES_MAX:
            del self._counts[next(iter(self._counts))]
        count = self._counts.setdefault(range_id, _Count())
        if count.cursor != _END:
            base = rows.REGISTER_TABLE + range_id
            entries = self._index.scan(base + count.cursor, base + _END)
            for scanned, (key, value) in enumerate(entries):
                if scanned == scan_rows:
                    count.cursor = key[len(base) :]
                    return None
                count.records += _is_hidden(rows.peek_flags(value))
            count.cursor = _END
        return count.records

    def update(
        self,
        range_id: bytes,
        name: bytes,
        old: rows.RegisterRow | None,
        new: rows.RegisterRow | None,
    ) -> None:
        """Adjust a range's count when one of its rows is replaced."""
        count = self._counts.get(range_id)
        if count is not None and rows.name_key(name) < count.cursor:
            count.records += new is not None and _is_hidden(new.flags)
            count.records -= old is not None and _is_hidden(old.flags)

    def clear(self) -> None:
        """Drop all counts, because the index has changed in another way than by writes."""
        self._counts.clear()


def _is_hidden(flags: int) -> bool:
    return bool(flags & wire.HIDDEN)
