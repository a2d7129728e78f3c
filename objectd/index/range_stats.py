"""Cached statistics of a device's ranges, written to the index with their tallies."""

from __future__ import annotations

from collections.abc import Callable

from objectd.index import partition_digest, rows
from objectd.index.interface import Index
from objectd.index.rows import StatsRow
from objectd.index.tally_changes import TallyChanges

CACHED_MAX = 50_000


class RangeStats:
    """Write-back cache of statistics rows by range. `flush` writes changes to the index."""

    def __init__(
        self, index: Index, changes: TallyChanges, partition_of: Callable[[bytes], int]
    ) -> None:
        self._index = index
        self._changes = changes
        self._partition_of = partition_of
        self._rows: dict[bytes, StatsRow] = {}
        self._dirty: set[bytes] = set()
        self.earlier: dict[bytes, StatsRow] | None = None  # Receives each row before it changes.

    def get(self, range_id: bytes) -> StatsRow:
        """Return the statistics of a range, or an empty row if it is unknown."""
        row = self._rows.get(range_id)
        if row is None:
            row = self._rows[range_id] = self._stored(range_id)
        return row

    def put(self, range_id: bytes, row: StatsRow) -> None:
        """Replace the row of a range."""
        if self.earlier is not None:
            self.earlier.setdefault(range_id, self.get(range_id))
        self._rows[range_id] = row
        self._dirty.add(range_id)

    def _stored(self, range_id: bytes) -> StatsRow:
        value = self._index.get(rows.stats_key(self._partition_of(range_id), range_id))
        return StatsRow() if value is None else rows.unpack_stats(value)

    def flush(self) -> None:
        """Write the changed rows and their partition tallies to the index."""
        for range_id in sorted(self._dirty):
            partition, new = self._partition_of(range_id), self._rows[range_id]
            partition_digest.count_range(
                self._index, self._changes, partition, range_id, old=self._stored(range_id), new=new
            )
            self._index.put(rows.stats_key(partition, range_id), rows.pack_stats(new))
        self._dirty.clear()
        if len(self._rows) > CACHED_MAX:
            self._rows.clear()

    def range_ids(self) -> list[bytes]:
        """Return the IDs of all ranges."""
        self.flush()
        entries = self._index.scan(rows.STATS_TABLE, rows.after_table(rows.STATS_TABLE))
        return [key[rows.PARTITIONED_BYTES :] for key, _ in entries]

    def invalidate(self) -> None:
        """Drop the cache after the index has lost its uncommitted writes."""
        self._rows.clear()
        self._dirty.clear()
