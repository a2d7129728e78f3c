"""The state of a device at one position of its log, which a running backup reads.

A register row belongs to the snapshot if it precedes that position. When such a row is replaced,
the device saves it in a separate table. A snapshot does not survive a restart.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Callable

from objectd.index import rows
from objectd.index.interface import Index
from objectd.index.rows import RegisterRow, StatsRow
from objectd.snapshot_wire import STATE, Scan

SCAN_ROWS = 2000  # The device serves no other request while it scans a page.
PURGED_MAX = 5000  # Saved rows deleted per commit.
DEFERRED_BLOBS_MAX = 250_000  # The sweep finds the blobs of further deletions.


class Snapshot:
    """One snapshot of a device.

    Attributes:
        position: The segment and offset of the first log record after the snapshot.
        free_bytes: The free disk space when the snapshot was taken.
        ranges: The earlier statistics of the ranges that have changed since.
        retains_space: A blob deletion or a compaction is waiting for the snapshot to end.
    """

    def __init__(
        self, snapshot_id: bytes, index: Index, position: tuple[int, int], free_bytes: int
    ) -> None:
        self.id = snapshot_id
        self.position = position
        self.free_bytes = free_bytes
        self.ranges: dict[bytes, StatsRow] = {}
        self.retains_space = False
        self.ended = asyncio.Event()
        self._index = index
        self._prefix = rows.SNAPSHOT_TABLE + snapshot_id
        self.deferred: list[Callable[[], None]] = []
        self._deferred_blobs = 0

    def preserve(self, key: bytes, row: RegisterRow) -> None:
        """Save a register row that is about to be replaced or removed."""
        if row.position[:2] < self.position:
            self._index.put(self._prefix + key, rows.pack_register(row))

    def defer_drop(self, drop: Callable[[], None], blob_count: int) -> None:
        """Keep a deletion of blobs in `deferred`, to run after the snapshot has ended."""
        self.retains_space = True
        if self._deferred_blobs < DEFERRED_BLOBS_MAX:
            self._deferred_blobs += blob_count + 4  # The call needs the memory of four IDs.
            self.deferred.append(drop)

    def register(self, range_id: bytes, name_key: bytes, ballot: bytes) -> RegisterRow | None:
        """Return the row of a register in the snapshot, or None unless it has `ballot`."""
        key = rows.REGISTER_TABLE + range_id + name_key
        value = self._index.get(self._prefix + key) or self._index.get(key)
        row = None if value is None else rows.unpack_register(value)
        return row if row is not None and row.ballot == ballot else None

    def scan(self, range_id: bytes, after: bytes) -> Scan:
        """Return a page of a range's registers from the key `after` on, including tombstones."""
        base = rows.REGISTER_TABLE + range_id
        start, end, skip = base + after, base + b"\xff" * 24, len(self._prefix)
        saved = self._index.scan(self._prefix + start, self._prefix + end)
        # For equal keys, the saved row comes first. A page can therefore end between the two.
        merged = heapq.merge(
            ((key[skip:], value) for key, value in saved),
            self._index.scan(start, end),
            key=lambda pair: pair[0],
        )
        page = list(itertools.islice(merged, SCAN_ROWS))
        limit, size, cut = rows.pack_position(*self.position), STATE.size, len(base)
        states = {
            key[cut:]: value[:size]
            for key, value in page
            if rows.without_sum(value)[size : size + len(limit)] < limit
        }
        return Scan(states, page[-1][0][cut:] if len(page) == SCAN_ROWS else None)


def purge_saved_rows(index: Index) -> None:
    """Delete a batch of the rows of snapshots that have ended."""
    saved = index.scan(rows.SNAPSHOT_TABLE, rows.after_table(rows.SNAPSHOT_TABLE))
    for key, _ in list(itertools.islice(saved, PURGED_MAX)):
        index.delete(key)
