"""Alignment of several metrics on the union of their timestamps. Pure.

Gaps are filled as requested; without a fill, too little overlap is an error.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.aggregates.operations import Grid, Unaggregable
from ringstack.services.telemetry.points import Series

Fill = float | str | None
CELLS_MAX = 2_000_000
FORWARD, BACKWARD = "f", "b"
FILLS = {
    "ffill": FORWARD,
    "bfill": BACKWARD,
    "full_ffill": FORWARD + BACKWARD,
    "full_bfill": BACKWARD + FORWARD,
}
# With these fills, points that still have no value are omitted.
FILLS_THAT_DROP_GAPS = frozenset({"dropna", *FILLS})


def _fill_forward(values: NDArray[np.float64]) -> NDArray[np.float64]:
    """Fill each gap with the preceding value."""
    rows = np.arange(len(values)).reshape(-1, 1)
    last = np.maximum.accumulate(np.where(np.isnan(values), 0, rows), axis=0)
    return np.take_along_axis(values, last, axis=0)


def fill_gaps(values: NDArray[np.float64], fill: Fill) -> NDArray[np.float64]:
    """Replace NaN values with the previous or next value in time, as `fill` specifies.

    If `fill` is not one of the methods in `FILLS`, return the values unchanged.
    """
    for direction in FILLS.get(fill, "") if isinstance(fill, str) else "":
        values = (
            _fill_forward(values) if direction == FORWARD else _fill_forward(values[::-1])[::-1]
        )
    return values


def build_grid(series_list: Sequence[Series], step: int, fill: Fill) -> Grid:
    """Align the series in one grid, or raise Unaggregable if it is too large."""
    times, row_indexes = np.unique(
        np.concatenate([series.timestamps for series in series_list]), return_inverse=True
    )
    if len(times) * len(series_list) > CELLS_MAX:
        message = (
            f"{len(series_list)} metrics at {len(times)} timestamps exceed the limit: request "
            "a shorter time range or a coarser granularity"
        )
        raise Unaggregable(message)
    gap_value = fill if isinstance(fill, float) else np.nan
    values = np.full((len(times), len(series_list)), gap_value)
    offset = 0
    for column, series in enumerate(series_list):
        end = offset + len(series.timestamps)
        values[row_indexes[offset:end], column] = series.values
        offset = end
    return Grid(step, times, fill_gaps(values, fill))


def trim_to_overlap(grid: Grid, needed_percent: float, *, open_start: bool, open_end: bool) -> Grid:
    """Drop the leading and trailing timestamps at which some metric has no value.

    The start is trimmed only if `open_start` is true, meaning that the query gave no start time.
    `open_end` does the same for the end.

    Raises:
        Unaggregable: Under `needed_percent` of the remaining timestamps have all the values.
    """
    times, values = grid.times, grid.values
    common = np.flatnonzero(~np.isnan(values).any(axis=1))
    if common.size == 0 and needed_percent > 0:
        raise Unaggregable("No overlap")
    if not times.size:
        return grid
    if common.size:
        first = int(common[0]) if open_start else 0
        end = int(common[-1]) + 1 if open_end else len(times)
        times, values = times[first:end], values[first:end]
    percent = common.size * 100.0 / times.size
    if percent < needed_percent:
        message = (
            f"Less than {needed_percent:f}% of datapoints overlap in this timespan ({percent:.2f}%)"
        )
        raise Unaggregable(message)
    return grid._replace(times=times, values=values)
