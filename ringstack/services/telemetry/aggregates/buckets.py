"""Aggregation of points into time steps, with one value per step. Pure.

Sums are added in time order, as in Gnocchi, so that results match to the last digit. `rate:`
methods aggregate the differences between adjacent points, and each difference belongs to the later
point's step. `std` needs two points in a step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.points import Series

DAY_NS = 86_400_000_000_000
RATE = "rate:"
# Nanoseconds, or a calendar letter: Year, Half, Quarter, Month, Week (from Sunday).
Step = int | str
Times = NDArray[np.int64]
Values = NDArray[np.float64]
Method = Callable[
    [Values, Times, Times], Values
]  # Arguments: values in time order, each step's first index, each step's count.


def _period_start_days(days: NDArray[np.int64], letter: str) -> NDArray[np.int64]:
    """Round each day down to the start of its calendar period, in days since 1970.

    `letter` selects the period: W (week), M (month), Q (quarter), H (half-year) or Y (year).
    """
    if letter == "W":
        return (days + 4) // 7 * 7 - 4
    months = days.astype("datetime64[D]").astype("datetime64[M]").astype(np.int64)
    length = {"M": 1, "Q": 3, "H": 6, "Y": 12}[letter]
    first = (months // length * length).astype("datetime64[M]")
    return first.astype("datetime64[D]").astype(np.int64)


def starts(timestamps: Times, step: Step) -> Times:
    """Return the start of each timestamp's step, in nanoseconds since 1970 UTC."""
    if isinstance(step, str):
        return _period_start_days(timestamps // DAY_NS, step) * DAY_NS
    return timestamps // step * step


def start(timestamp: int, step: Step) -> int:
    """Return the start of one timestamp's step, in nanoseconds since 1970 UTC."""
    return int(starts(np.array([timestamp], np.int64), step)[0])


def _sum(values: Values, first: Times, counts: Times) -> Values:
    del first
    bucket_indexes = np.repeat(np.arange(counts.size), counts)
    return np.bincount(bucket_indexes, weights=values, minlength=counts.size).astype(np.float64)


def _mean(values: Values, first: Times, counts: Times) -> Values:
    return _sum(values, first, counts) / counts


def _std(values: Values, first: Times, counts: Times) -> Values:
    squares = np.square(values - np.repeat(_mean(values, first, counts), counts))
    return np.sqrt(_sum(squares, first, counts) / (counts - 1))


def _sorted_per_bucket(values: Values, counts: Times) -> Values:
    bucket_indexes = np.repeat(np.arange(counts.size), counts)
    return values[np.lexsort((values, bucket_indexes))]


def _median(values: Values, first: Times, counts: Times) -> Values:
    ordered = _sorted_per_bucket(values, counts)
    middle: Values = (ordered[first + (counts - 1) // 2] + ordered[first + counts // 2]) / 2.0
    return middle


def _percentile(percent: int) -> Method:
    def method(values: Values, first: Times, counts: Times) -> Values:
        ordered = _sorted_per_bucket(values, counts)
        position = first + (counts - 1) * (percent / 100)
        low, high = np.floor(position).astype(np.int64), np.ceil(position).astype(np.int64)
        between = ordered[low] * (high - position) + ordered[high] * (position - low)
        return np.where(low == high, ordered[low], between)

    return method


def _reduce_with(extreme: np.ufunc) -> Method:
    def method(values: Values, first: Times, counts: Times) -> Values:
        del counts
        extremes: Values = extreme.reduceat(values, first)
        return extremes

    return method


def _first(values: Values, first: Times, counts: Times) -> Values:
    del counts
    return values[first]


def _count(values: Values, first: Times, counts: Times) -> Values:
    del values, first
    return counts.astype(np.float64)


METHODS: Mapping[str, Method] = {
    "sum": _sum,
    "mean": _mean,
    "std": _std,
    "median": _median,
    "min": _reduce_with(np.fmin),  # Gnocchi's min ignores NaN, but its max does not.
    "max": _reduce_with(np.maximum),
    "first": _first,
    "last": lambda values, first, counts: values[first + counts - 1],
    "count": _count,
    **{f"{percent}pct": _percentile(percent) for percent in range(1, 100)},
}


def aggregate_series(series: Series, step: Step, method: str) -> Series:
    """Aggregate a series to one value per non-empty step.

    Raises:
        KeyError: The method is unknown.
    """
    timestamps, values = series
    if method.startswith(RATE):
        timestamps, values, method = timestamps[1:], np.diff(values), method.removeprefix(RATE)
    if len(timestamps) == 0:
        return Series(timestamps, values)
    step_starts = starts(timestamps, step)
    first = np.flatnonzero(np.append(True, step_starts[1:] != step_starts[:-1]))
    counts = np.diff(np.append(first, len(step_starts)))
    if method == "std":
        enough = counts > 1
        mask = np.repeat(enough, counts)
        values, counts, steps = values[mask], counts[enough], step_starts[first][enough]
        if not len(counts):
            return Series(steps, values)
        return Series(steps, _std(values, np.cumsum(counts) - counts, counts))
    return Series(step_starts[first], METHODS[method](values, first, counts))
