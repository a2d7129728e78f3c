"""The head: the in-memory points of log entries that are not yet in a block. Pure."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from heapq import nsmallest
from typing import NamedTuple

import numpy as np

from ringstack.services.telemetry.points import EMPTY_SERIES, Series, merged
from ringstack.services.telemetry.store.entry import Entry


class Recent(NamedTuple):
    """The points of one metric that are in the log but not yet in a block.

    If `is_reset` is true, the metric was deleted before these points were written, and all earlier
    points are obsolete.
    """

    keep_s: int
    is_reset: bool
    series: Series


class _Column:
    """The points of one metric in arrival order."""

    __slots__ = ("keep_s", "timestamps", "values")

    def __init__(self) -> None:
        self.keep_s = 0
        self.timestamps = array("q")
        self.values = array("d")


class Head:
    """In-memory copy of the points in consecutive log entries, until they are written to blocks.

    It covers the entries numbered `after` + 1 to `last`. `since_us` is the write time of the first
    entry.
    """

    def __init__(self, after: int) -> None:
        self.after = self.last = after
        self.since_us = 0
        self.points = 0
        self._columns: dict[bytes, _Column] = {}
        self._deleted: set[bytes] = set()

    @property
    def entries(self) -> int:
        """The number of log entries that have been applied to this in-memory copy."""
        return self.last - self.after

    def add(self, entry: Entry) -> None:
        """Apply the next log entry."""
        self.last += 1
        self.since_us = self.since_us or entry.time_us
        for key in entry.deleted:
            self._deleted.add(key)
            self._columns.pop(key, None)
        for written in entry.written:
            column = self._columns.get(written.key)
            if column is None:
                column = self._columns[written.key] = _Column()
            column.keep_s = written.keep_s
            column.timestamps.extend(written.timestamps)
            column.values.extend(written.values)
            self.points += len(written.timestamps)

    def metrics(self) -> list[bytes]:
        """Return the sorted keys of all metrics that were written or deleted."""
        return sorted(self._columns.keys() | self._deleted)

    def keys_after(self, key: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` metric keys after `key` that have points in these log entries."""
        return nsmallest(limit, (metric_key for metric_key in self._columns if metric_key > key))

    def recent(self, key: bytes) -> Recent | None:
        """Return a metric's points in these log entries, and whether an entry deleted it.

        Return None if no entry writes or deletes the metric.
        """
        column, is_reset = self._columns.get(key), key in self._deleted
        if column is None:
            return Recent(0, True, EMPTY_SERIES) if is_reset else None
        series = merged(
            EMPTY_SERIES, np.array(column.timestamps, np.int64), np.array(column.values, np.float64)
        )
        return Recent(column.keep_s, is_reset, series)


def recent_of(heads: Sequence[Head], keys: Iterable[bytes]) -> dict[bytes, Recent]:
    """Return each metric's points that are still only in the log, by metric key.

    `heads` holds consecutive ranges of log entries, oldest first. A deletion discards the metric's
    earlier points. Metrics that no entry writes or deletes are omitted.
    """
    recent_by_key = {}
    for key in keys:
        combined: Recent | None = None
        for head in heads:
            newer = head.recent(key)
            if newer is None or combined is None or newer.is_reset:
                combined = newer or combined
            else:
                series = merged(combined.series, newer.series.timestamps, newer.series.values)
                combined = Recent(newer.keep_s, combined.is_reset, series)
        if combined is not None:
            recent_by_key[key] = combined
    return recent_by_key
