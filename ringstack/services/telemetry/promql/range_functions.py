"""PromQL range functions, such as `rate(x[5m])`, vectorised over query steps. Pure.

The formulas follow Prometheus 2.42: a range includes both ends, and a rate is extrapolated to the
ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.summation import Extended, corrected_sums, to_doubles
from ringstack.services.telemetry.promql.vector import Flags, Floats, Times

SAMPLES_MAX = 50_000_000  # Samples that one function may process, as in Prometheus.
HOLT_WINTERS_SAMPLES_MAX = (
    2_000_000  # Limit for `holt_winters`, which processes samples sequentially.
)
SLICE_SAMPLES = 200_000  # Samples in all windows of one slice, excluding its first window.
WINDOW_SAMPLES = 500  # Fixed overhead of a window, expressed in samples.
# Stale marker: the value that a scraper writes when a series ends.
STALE_BITS = 0x7FF0000000000002


class Samples(NamedTuple):
    """The samples of one series, in time order."""

    times: Times
    values: Floats


class Windows(NamedTuple):
    """The window of each query step.

    A window covers the times `since` to `until` and the sample indexes `start` to `end`, with `end`
    excluded.
    """

    samples: Samples
    start: Times
    end: Times
    since: Times
    until: Times
    step_times: Times  # Evaluation times of the steps, not shifted by any offset.


Result = tuple[Floats, Flags]


def drop_stale_markers(samples: Samples) -> Samples:
    """Return the samples without stale markers."""
    stale = samples.values.view(np.int64) == STALE_BITS
    return Samples(samples.times[~stale], samples.values[~stale]) if stale.any() else samples


def windows_of(samples: Samples, until: Times, range_ms: int, step_times: Times) -> Windows:
    """Return the window of samples for each step.

    Raises:
        QueryError: The windows hold more than `SAMPLES_MAX` samples in total.
    """
    since = until - range_ms
    start = np.searchsorted(samples.times, since, side="left")
    end = np.searchsorted(samples.times, until, side="right")
    if int((end - start).sum()) > SAMPLES_MAX:
        message = "query processing would load too many samples into memory in query execution"
        raise QueryError(message)
    return Windows(samples, start, end, since, until, step_times)


def _reduced(operation: np.ufunc, windows: Windows, values: Floats | None = None) -> Result:
    """Reduce each non-empty window to one number."""
    present = windows.end > windows.start
    values = windows.samples.values if values is None else values
    if not present.any():
        return np.zeros(len(present)), present
    bounds = np.column_stack((windows.start, windows.end)).ravel()
    result = operation.reduceat(np.append(values, 0.0), bounds)[::2]
    return np.asarray(result, np.float64), present


def _extended_sum(windows: Windows) -> Extended:
    values, start, end = windows.samples.values, windows.start, windows.end
    terms = np.append(values, 0.0).astype(np.longdouble)
    bounds = np.column_stack((start, end)).ravel()
    sums = np.add.reduceat(terms, bounds)[::2]
    magnitudes = np.add.reduceat(np.abs(terms), bounds)[::2]
    return corrected_sums(sums, magnitudes, lambda step: values[start[step] : end[step]])


def _sum(windows: Windows) -> Result:
    return to_doubles(_extended_sum(windows)), windows.end > windows.start


def _average(windows: Windows) -> Result:
    mean = to_doubles(_extended_sum(windows) / np.maximum(windows.end - windows.start, 1))
    # Rounding must not move the mean of equal values away from that value.
    lowest, present = _reduced(np.minimum, windows)
    highest, _ = _reduced(np.maximum, windows)
    return np.clip(mean, lowest, highest), present


def _count(windows: Windows) -> Result:
    count = windows.end - windows.start
    return count.astype(np.float64), count > 0


def _present(windows: Windows) -> Result:
    present = windows.end > windows.start
    return present.astype(np.float64), present


def _last(windows: Windows) -> Result:
    present = windows.end > windows.start
    return _at(windows.samples.values, windows.end - 1, present), present


def _at(values: Floats, index: Times, present: Flags) -> Floats:
    """Return the values at `index`. The result is meaningful only where `present`."""
    if not len(values):
        return np.zeros(len(index))
    return values[np.where(present, index, 0)]


def _variance(windows: Windows) -> Result:
    mean, present = _average(windows)
    result = np.zeros(len(present))
    for step in np.flatnonzero(present):
        part = windows.samples.values[windows.start[step] : windows.end[step]]
        # np.var centers the deviations again, which removes the rounding error of the mean.
        result[step] = np.var(part - mean[step])
    return result, present


def _deviation(windows: Windows) -> Result:
    variance, present = _variance(windows)
    return np.sqrt(variance), present


def quantile_of(ordered: Floats, phi: float) -> float:
    """Return a quantile of sorted values, using linear interpolation."""
    if not len(ordered) or np.isnan(phi):
        return float("nan")
    if phi < 0 or phi > 1:
        return float("-inf") if phi < 0 else float("inf")
    rank = phi * (len(ordered) - 1)
    lower = int(rank)
    upper = min(lower + 1, len(ordered) - 1)
    weight = rank - lower
    return float(ordered[lower] * (1 - weight) + ordered[upper] * weight)


def sort_nan_first(values: Floats) -> Floats:
    """Sort values with NaN first."""
    return np.concatenate((values[np.isnan(values)], np.sort(values[~np.isnan(values)])))


def _quantile(windows: Windows, phi: Floats) -> Result:
    present = windows.end > windows.start
    result = np.zeros(len(present))
    for step in np.flatnonzero(present):
        part = windows.samples.values[windows.start[step] : windows.end[step]]
        result[step] = quantile_of(sort_nan_first(part), float(phi[step]))
    return result, present


def _count_flagged(windows: Windows, change: Flags) -> Result:
    """Count the pairs of adjacent samples in each window for which `change` is true.

    `change[i]` describes the pair of samples i and i + 1.
    """
    present = windows.end > windows.start
    if not present.any():
        return np.zeros(len(present)), present
    count = np.concatenate(([0], np.cumsum(change)))  # Running count of flagged samples.
    first, last = (np.where(present, index, 0) for index in (windows.start, windows.end - 1))
    return (count[last] - count[first]).astype(np.float64), present


def _changes(windows: Windows) -> Result:
    values = windows.samples.values
    both_nan = np.isnan(values[1:]) & np.isnan(values[:-1])
    return _count_flagged(windows, (values[1:] != values[:-1]) & ~both_nan)


def _resets(windows: Windows) -> Result:
    values = windows.samples.values
    return _count_flagged(windows, values[1:] < values[:-1])


def _margin(to_edge: Floats, mean_interval: Floats) -> Floats:
    """Return the seconds by which a series is extrapolated towards an edge of its window."""
    return np.where(to_edge < mean_interval * 1.1, to_edge, mean_interval / 2)


def _start_margin(to_start: Floats, to_zero: Floats, mean_interval: Floats) -> Floats:
    return _margin(np.fmin(to_start, to_zero), mean_interval)


def _extrapolated(windows: Windows, *, is_counter: bool, is_rate: bool) -> Result:
    count = windows.end - windows.start
    present = count >= 2
    if not present.any():
        return np.zeros(len(present)), present
    times, values = windows.samples
    first = np.where(present, windows.start, 0)
    last = np.where(present, windows.end - 1, 1)
    result = values[last] - values[first]
    if is_counter:
        reset_corrections = np.where(values[1:] < values[:-1], values[:-1], 0.0)
        # Summed per window: a running total would carry a huge or infinite reset into later ones.
        bounds = np.column_stack((first, last)).ravel()
        result = result + np.add.reduceat(np.append(reset_corrections, 0.0), bounds)[::2]
    to_start = (times[first] - windows.since) / 1000
    to_end = (windows.until - times[last]) / 1000
    sampled = (times[last] - times[first]) / 1000
    mean_interval = sampled / np.maximum(count - 1, 1)
    to_zero = np.full(len(present), np.inf)
    if is_counter:  # A counter cannot have started below zero.
        grows = (result > 0) & (values[first] >= 0)
        to_zero = np.where(grows, sampled * (values[first] / result), to_zero)
    extrapolated_s = sampled + _start_margin(to_start, to_zero, mean_interval)
    extrapolated_s = extrapolated_s + _margin(to_end, mean_interval)
    factor = extrapolated_s / sampled
    if is_rate:
        factor = factor / ((windows.until - windows.since) / 1000)
    return result * factor, present


def _rate(windows: Windows) -> Result:
    return _extrapolated(windows, is_counter=True, is_rate=True)


def _increase(windows: Windows) -> Result:
    return _extrapolated(windows, is_counter=True, is_rate=False)


def _delta(windows: Windows) -> Result:
    return _extrapolated(windows, is_counter=False, is_rate=False)


def _between_last_two(windows: Windows, *, is_rate: bool) -> Result:
    times, values = windows.samples
    present = windows.end - windows.start >= 2
    if not present.any():
        return np.zeros(len(present)), present
    last = np.where(present, windows.end - 1, 1)
    result = values[last] - values[last - 1]
    if not is_rate:
        return result, present
    result = np.where(values[last] < values[last - 1], values[last], result)
    return result / ((times[last] - times[last - 1]) / 1000), present


def _irate(windows: Windows) -> Result:
    return _between_last_two(windows, is_rate=True)


def _idelta(windows: Windows) -> Result:
    return _between_last_two(windows, is_rate=False)


def _linear_fit(windows: Windows, *, ahead_s: Floats | None) -> Result:
    """Return each window's regression slope, or its prediction `ahead_s` ahead.

    The prediction is relative to the time of the step.
    """
    present = windows.end - windows.start >= 2
    result = np.zeros(len(present))
    for step in np.flatnonzero(present):
        part = slice(windows.start[step], windows.end[step])
        times, values = windows.samples.times[part], windows.samples.values[part]
        origin = times[0] if ahead_s is None else windows.step_times[step]
        slope, level = _regression((times - origin) / 1000, values)
        result[step] = slope if ahead_s is None else slope * ahead_s[step] + level
    return result, present


def _regression(seconds: Floats, values: Floats) -> tuple[float, float]:
    """Return the slope and intercept of the least-squares line."""
    if (values == values[0]).all():
        return (float("nan"),) * 2 if np.isinf(values[0]) else (0.0, float(values[0]))
    x, y = seconds - seconds.mean(), values - values.mean()
    slope = float((x * y).sum() / (x * x).sum())
    return slope, float(values.mean() - slope * seconds.mean())


def _derivative(windows: Windows) -> Result:
    return _linear_fit(windows, ahead_s=None)


def _predict_linear(windows: Windows, ahead_s: Floats) -> Result:
    return _linear_fit(windows, ahead_s=ahead_s)


def _holt_winters(windows: Windows, level_factor: Floats, trend_factor: Floats) -> Result:
    """Apply double exponential smoothing."""
    for name, factor in (("smoothing", level_factor), ("trend", trend_factor)):
        if not ((factor > 0) & (factor < 1)).all():
            raise QueryError(f"invalid {name} factor. Expected: 0 < factor < 1")
    present = windows.end - windows.start >= 2
    result = np.zeros(len(present))
    for step in np.flatnonzero(present):
        values = windows.samples.values[windows.start[step] : windows.end[step]].tolist()
        alpha, beta = float(level_factor[step]), float(trend_factor[step])
        before, level, trend = 0.0, values[0], values[1] - values[0]
        for number, value in enumerate(values[1:]):
            if number:
                trend = beta * (level - before) + (1 - beta) * trend
            before, level = level, alpha * value + (1 - alpha) * (level + trend)
        result[step] = level
    return result, present


FUNCTIONS: Mapping[str, Callable[..., Result]] = {
    "avg_over_time": _average,
    "changes": _changes,
    "count_over_time": _count,
    "delta": _delta,
    "deriv": _derivative,
    "holt_winters": _holt_winters,
    "idelta": _idelta,
    "increase": _increase,
    "irate": _irate,
    "last_over_time": _last,
    "max_over_time": lambda windows: _reduced(np.fmax, windows),
    "min_over_time": lambda windows: _reduced(np.fmin, windows),
    "predict_linear": _predict_linear,
    "present_over_time": _present,
    "quantile_over_time": _quantile,
    "rate": _rate,
    "resets": _resets,
    "stddev_over_time": _deviation,
    "stdvar_over_time": _variance,
    "sum_over_time": _sum,
}
# These functions loop over windows in Python. The others are a single numpy call, whose duration
# `SAMPLES_MAX` bounds.
PER_WINDOW_FUNCTIONS = frozenset(
    {"deriv", "holt_winters", "predict_linear"}
    | {"quantile_over_time", "stddev_over_time", "stdvar_over_time"}
    | {"avg_over_time", "sum_over_time"}  # Only the windows in which terms cancel.
)


def apply_in_slices(name: str, windows: Windows, *numbers: Floats) -> Iterator[Result]:
    """Apply a range function in slices of steps, so that no slice takes long.

    Raises:
        QueryError: A parameter is invalid, or there are too many samples.
    """
    if name not in PER_WINDOW_FUNCTIONS:
        yield FUNCTIONS[name](windows, *numbers)
        return
    counts = windows.end - windows.start
    if name == "holt_winters" and int(counts.sum()) > HOLT_WINTERS_SAMPLES_MAX:
        raise QueryError(
            f"this function can process at most {HOLT_WINTERS_SAMPLES_MAX} samples: "
            "narrow the query"
        )
    slices = np.cumsum(np.where(counts, counts + WINDOW_SAMPLES, 0)) // SLICE_SAMPLES
    edges = [0, *(np.flatnonzero(np.diff(slices)) + 1).tolist(), len(counts)]
    for first, end in pairwise(edges):
        steps = slice(first, end)
        yield FUNCTIONS[name](
            _slice_windows(windows, steps), *(parameter[steps] for parameter in numbers)
        )


def _slice_windows(windows: Windows, steps: slice) -> Windows:
    """Return the windows of a slice of steps, with only the samples that they need."""
    samples, start, end, *times = windows
    low, high = int(start[steps].min()), int(end[steps].max())
    sliced = Samples(samples.times[low:high], samples.values[low:high])
    return Windows(
        sliced, start[steps] - low, end[steps] - low, *(column[steps] for column in times)
    )
