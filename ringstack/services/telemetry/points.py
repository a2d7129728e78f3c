"""Metric points as sorted numpy arrays, stored in the ring or in memory.

Only the meter daemon and tests import this module, because numpy adds 15 MB to each process.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.contract import Batch, Incoming

START_NS, END_NS = -(1 << 63), (1 << 63) - 1


class Series(NamedTuple):
    """The points of one metric, as two arrays of equal length.

    Timestamps are strictly ascending int64 nanoseconds since 1970 UTC, and values are float64.
    """

    timestamps: NDArray[np.int64]
    values: NDArray[np.float64]


EMPTY_SERIES = Series(np.empty(0, np.int64), np.empty(0, np.float64))


class Points(Protocol):
    """Storage interface for metric points. See `telemetry.contract` for the guarantees."""

    async def write(self, batch: Batch) -> None:
        """Store a batch of points."""
        ...

    async def read(
        self, metric_ids: Collection[str], start_ns: int = START_NS, stop_ns: int = END_NS
    ) -> dict[str, Series]:
        """Return the points with start_ns <= timestamp < stop_ns, by metric ID.

        Metrics with no points in that range are omitted.
        """
        ...

    async def newest(self, metric_ids: Collection[str]) -> dict[str, int]:
        """Return the timestamp of the last point of each metric that has points."""
        ...

    async def delete(self, metric_ids: Sequence[str]) -> None:
        """Delete all points of the given metrics."""
        ...

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        """Return up to `limit` IDs of metrics that have points, starting after `after`."""
        ...


def series_of(incoming: Incoming) -> Series:
    """Sort incoming points into a series. For duplicate timestamps, the last point wins."""
    timestamps = np.array(incoming.timestamps, np.int64)
    return merged(EMPTY_SERIES, timestamps, np.array(incoming.values, np.float64))


def merged(old: Series, timestamps: NDArray[np.int64], values: NDArray[np.float64]) -> Series:
    """Merge new points, in any order, into a series.

    A new point replaces an existing point with the same timestamp.
    """
    all_timestamps = np.concatenate((old.timestamps, timestamps))
    if len(all_timestamps) == 0:
        return EMPTY_SERIES
    order = np.argsort(all_timestamps, kind="stable")  # Equal timestamps keep their arrival order.
    ordered = all_timestamps[order]
    last = np.append(ordered[1:] != ordered[:-1], True)
    return Series(ordered[last], np.concatenate((old.values, values))[order][last])


def between(series: Series, start_ns: int, stop_ns: int) -> Series:
    """Return the points with start_ns <= timestamp < stop_ns."""
    first, end = np.searchsorted(series.timestamps, (start_ns, stop_ns))
    return Series(series.timestamps[first:end], series.values[first:end])


class MemoryPoints:
    """In-memory `Points` for tests, and the reference model of the ring's behaviour."""

    def __init__(self) -> None:
        self._series: dict[str, Series] = {}

    async def write(self, batch: Batch) -> None:
        for metric_id, incoming in batch.items():
            new = series_of(incoming)
            if len(new.timestamps):
                stored = self._series.get(metric_id, EMPTY_SERIES)
                self._series[metric_id] = merged(stored, new.timestamps, new.values)

    async def read(
        self, metric_ids: Collection[str], start_ns: int = START_NS, stop_ns: int = END_NS
    ) -> dict[str, Series]:
        series_by_id = {}
        for metric_id in metric_ids:
            part = between(self._series.get(metric_id, EMPTY_SERIES), start_ns, stop_ns)
            if len(part.timestamps):
                series_by_id[metric_id] = part
        return series_by_id

    async def newest(self, metric_ids: Collection[str]) -> dict[str, int]:
        return {
            metric_id: int(self._series[metric_id].timestamps[-1])
            for metric_id in metric_ids
            if metric_id in self._series
        }

    async def delete(self, metric_ids: Sequence[str]) -> None:
        for metric_id in metric_ids:
            self._series.pop(metric_id, None)

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        return sorted(metric_id for metric_id in self._series if metric_id > after)[:limit]
