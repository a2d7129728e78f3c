"""PromQL functions on instant vectors, such as `clamp_max(x, 5)`. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.pattern import compile_pattern
from ringstack.services.telemetry.promql.vector import (
    Flags,
    Floats,
    Labels,
    VectorRow,
    merge_rows,
    without_name,
)

# Without a limit, nested functions could double a label's length repeatedly.
LABEL_CHARS_MAX = 8192
LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
REFERENCE = re.compile(r"\$(?:(\$)|(\w+)|\{(\w+)\})")
DUPLICATE_LABELS_ERROR = "vector cannot contain metrics with the same labelset"


def _rounded(values: Floats, to: Floats | None = None) -> Floats:
    inverse = 1.0 if to is None else 1.0 / to
    return np.floor(values * inverse + 0.5) / inverse


def _clamped(values: Floats, low: Floats, high: Floats) -> Floats:
    return np.where(
        np.isnan(low) | np.isnan(high), np.nan, np.maximum(low, np.minimum(high, values))
    )


ELEMENTWISE: Mapping[str, Callable[..., Floats]] = {
    "abs": np.abs,
    "acos": np.arccos,
    "acosh": np.arccosh,
    "asin": np.arcsin,
    "asinh": np.arcsinh,
    "atan": np.arctan,
    "atanh": np.arctanh,
    "ceil": np.ceil,
    "clamp": _clamped,
    "clamp_max": np.minimum,
    "clamp_min": np.maximum,
    "cos": np.cos,
    "cosh": np.cosh,
    "deg": np.degrees,
    "exp": np.exp,
    "floor": np.floor,
    "ln": np.log,
    "log10": np.log10,
    "log2": np.log2,
    "rad": np.radians,
    "round": _rounded,
    "sgn": np.sign,
    "sin": np.sin,
    "sinh": np.sinh,
    "sqrt": np.sqrt,
    "tan": np.tan,
    "tanh": np.tanh,
}


def _calendar_part(unit: str, within: str) -> Callable[[Floats], Floats]:
    """Return a function that extracts a zero-based calendar field from Unix times.

    Both arguments are numpy time units. For example, `unit` "h" and `within` "D" give the hour of
    the day.
    """

    def count(seconds: Floats) -> Floats:
        moment = seconds.astype("datetime64[s]")
        passed = moment.astype(f"datetime64[{unit}]") - moment.astype(f"datetime64[{within}]")
        return np.asarray(passed.astype(f"timedelta64[{unit}]"), np.float64)

    return count


def _days_in_month(seconds: Floats) -> Floats:
    month = seconds.astype("datetime64[s]").astype("datetime64[M]")
    length = (month + 1).astype("datetime64[D]") - month.astype("datetime64[D]")
    return np.asarray(length, np.float64)


# Calendar functions, which take seconds since 1970 UTC.
CALENDAR: Mapping[str, Callable[[Floats], Floats]] = {
    "day_of_month": lambda seconds: _calendar_part("D", "M")(seconds) + 1,
    "day_of_week": lambda seconds: (np.floor(seconds / 86400) + 4) % 7,
    "day_of_year": lambda seconds: _calendar_part("D", "Y")(seconds) + 1,
    "days_in_month": _days_in_month,
    "hour": _calendar_part("h", "D"),
    "minute": _calendar_part("m", "h"),
    "month": lambda seconds: _calendar_part("M", "Y")(seconds) + 1,
    "year": lambda seconds: (
        seconds.astype("datetime64[s]").astype("datetime64[Y]").astype(np.float64) + 1970
    ),
}


def label_replace(
    rows: Sequence[VectorRow], label: str, template: str, source: str, text: str
) -> list[VectorRow]:
    """Implement `label_replace`.

    If the `source` label matches the pattern `text`, set `label` to `template` with its group
    references (`$1`) expanded.

    Raises:
        QueryError: The pattern or label is invalid, or two results have the same labels.
    """
    pattern = compile_pattern(text)
    _check_label(label, "label_replace")
    result = []
    for row in rows:
        match = pattern.match(row.labels.get(source, ""))
        result.append(
            row
            if match is None
            else row._replace(
                labels=_with_label(row.labels, label, _expand_template(template, match))
            )
        )
    return merge_rows(result, DUPLICATE_LABELS_ERROR)


def _expand_template(template: str, match: Any) -> str:
    def part(reference: re.Match[str]) -> str:
        if reference[1]:
            return "$"
        name = reference[2] or reference[3]
        try:
            return match.group(int(name) if name.isdigit() else name) or ""
        except (IndexError, KeyError):
            return ""

    return REFERENCE.sub(part, template)


def _with_label(labels: Labels, name: str, value: str) -> Labels:
    if len(value) > LABEL_CHARS_MAX:
        raise QueryError(f"a label value can have at most {LABEL_CHARS_MAX} characters")
    rest = {key: label_value for key, label_value in labels.items() if key != name}
    return {**rest, name: value} if value else rest


def _check_label(name: str, function: str) -> None:
    if not LABEL.fullmatch(name):
        raise QueryError(f"invalid destination label name in {function}(): {name[:100]}")


def label_join(
    rows: Sequence[VectorRow], label: str, separator: str, *sources: str
) -> list[VectorRow]:
    """Implement `label_join`: set `label` to the joined values of the `sources` labels.

    Raises:
        QueryError: The label is invalid or too long, or two results have the same labels.
    """
    _check_label(label, "label_join")
    joined = [
        row._replace(
            labels=_with_label(
                row.labels, label, separator.join(row.labels.get(source, "") for source in sources)
            )
        )
        for row in rows
    ]
    return merge_rows(joined, DUPLICATE_LABELS_ERROR)


def scalar_of(rows: Sequence[VectorRow], steps: int) -> Floats:
    """Implement `scalar`: convert a vector to one number per step.

    If exactly one series has a value at a step, the result is that value. Otherwise it is NaN.
    """
    if not rows:
        return np.full(steps, np.nan)
    present = np.array([row.present for row in rows])
    total = np.where(present, np.array([row.values for row in rows]), 0.0).sum(0)
    return np.where(present.sum(0) == 1, total, np.nan)


def sort_rows(rows: Sequence[VectorRow], *, descending: bool) -> list[VectorRow]:
    """Sort rows by value for an instant query. Range query results stay unsorted."""
    if not rows or len(rows[0].values) != 1:
        return list(rows)
    sign = -1 if descending else 1
    return sorted(rows, key=lambda row: (math.isnan(row.values[0]), sign * row.values[0]))


def histogram_quantiles(phi: Floats, rows: Sequence[VectorRow]) -> list[VectorRow]:
    """Return a quantile of each histogram, whose buckets are series labelled `le`."""
    histograms: dict[tuple[tuple[str, str], ...], list[tuple[float, VectorRow]]] = {}
    for row in rows:
        try:
            bound = float(row.labels["le"])
        except (KeyError, ValueError):
            continue
        rest = {name: value for name, value in row.labels.items() if name != "le"}
        histograms.setdefault(tuple(sorted(rest.items())), []).append((bound, row))
    with np.errstate(all="ignore"):
        quantiles = [
            _quantile(without_name(dict(labels)), buckets, phi)
            for labels, buckets in histograms.items()
        ]
    return merge_rows(quantiles, DUPLICATE_LABELS_ERROR)


def _quantile(labels: Labels, buckets: list[tuple[float, VectorRow]], phi: Floats) -> VectorRow:
    bounds = sorted({bound for bound, _ in buckets})
    present = np.zeros((len(bounds), len(phi)), np.bool_)
    counts = np.zeros(present.shape)
    for bound, row in buckets:  # Equal bounds ("1" and "1.0") form one bucket.
        index = bounds.index(bound)
        counts[index] += np.where(row.present, row.values, 0.0)
        present[index] |= row.present
    any_present = np.asarray(present.any(0))
    if math.isinf(bounds[-1]) and len(bounds) > 1:
        values = _interpolated(np.array(bounds), counts, present, phi)
    else:
        values = np.full(len(phi), np.nan)
    values = np.where(phi < 0, -np.inf, np.where(phi > 1, np.inf, values))
    return VectorRow(labels, np.where(np.isnan(phi), np.nan, values), any_present)


def _interpolated(bounds: Floats, counts: Floats, present: Flags, phi: Floats) -> Floats:
    """Interpolate the quantile within its bucket at each step.

    Buckets that have no value at a step are ignored for that step.
    """
    counts = np.maximum.accumulate(np.where(present, counts, -np.inf), axis=0)
    steps, last = np.arange(len(phi)), len(bounds) - 1
    number = np.arange(len(bounds))[:, None]
    before = np.maximum.accumulate(np.where(present, number, -1), axis=0)
    # For each bucket, the nearest lower bucket that is present.
    before = np.vstack((np.full(len(phi), -1), before[:-1]))
    total = counts[last]
    rank = phi * total
    reached = present & (counts >= rank)
    reached[last] = True
    bucket = np.argmax(reached, axis=0)
    below = before[bucket, steps]
    start = np.where(below >= 0, bounds[below], 0.0)
    passed = np.where(below >= 0, counts[below, steps], 0.0)
    end, count = bounds[bucket], counts[bucket, steps] - passed
    result = start + (end - start) * ((rank - passed) / count)
    result = np.where((below < 0) & (end <= 0), end, result)
    result = np.where(bucket == last, start, result)
    usable = present[last] & (present.sum(0) >= 2) & (total != 0)
    return np.where(usable, result, np.nan)


def elementwise(name: str, rows: Sequence[VectorRow], numbers: Sequence[Floats]) -> list[VectorRow]:
    """Apply a function to each value of each row.

    Raises:
        QueryError: The function is unsupported, or two results have the same labels.
    """
    function = ELEMENTWISE.get(name) or CALENDAR.get(name)
    if function is None:
        raise QueryError(f"the function {name} is not supported", "bad_data")
    if name == "clamp":
        rows = [row._replace(present=row.present & ~(numbers[0] > numbers[1])) for row in rows]
    results = [
        VectorRow(without_name(row.labels), function(row.values, *numbers), row.present)
        for row in rows
    ]
    return merge_rows([row for row in results if row.present.any()], DUPLICATE_LABELS_ERROR)
