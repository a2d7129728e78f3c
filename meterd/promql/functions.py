"""Functions over values at one moment (`clamp_max(x, 5)`). Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from meterd.promql.errors import QueryRefused
from meterd.promql.pattern import pattern_of
from meterd.promql.vector import (
    Flags,
    Floats,
    Labels,
    Row,
    united,
    unnamed,
)

LABEL_CHARS_MAX = 8192  # functions inside functions would double it again and again
LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
REFERENCE = re.compile(r"\$(?:(\$)|(\w+)|\{(\w+)\})")
SAME = "vector cannot contain metrics with the same labelset"


def _rounded(values: Floats, to: Floats | None = None) -> Floats:
    inverse = 1.0 if to is None else 1.0 / to
    return np.floor(values * inverse + 0.5) / inverse


def _clamped(values: Floats, low: Floats, high: Floats) -> Floats:
    return np.where(
        np.isnan(low) | np.isnan(high), np.nan, np.maximum(low, np.minimum(high, values))
    )


ELEMENTS: Mapping[str, Callable[..., Floats]] = {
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


def _part(unit: str, within: str) -> Callable[[Floats], Floats]:
    """How many of a unit have passed within a larger one."""

    def count(seconds: Floats) -> Floats:
        moment = seconds.astype("datetime64[s]")
        passed = moment.astype(f"datetime64[{unit}]") - moment.astype(f"datetime64[{within}]")
        return np.asarray(passed.astype(f"timedelta64[{unit}]"), np.float64)

    return count


def _days_in_month(seconds: Floats) -> Floats:
    month = seconds.astype("datetime64[s]").astype("datetime64[M]")
    length = (month + 1).astype("datetime64[D]") - month.astype("datetime64[D]")
    return np.asarray(length, np.float64)


# of seconds since 1970 UTC
CALENDAR: Mapping[str, Callable[[Floats], Floats]] = {
    "day_of_month": lambda seconds: _part("D", "M")(seconds) + 1,
    "day_of_week": lambda seconds: (np.floor(seconds / 86400) + 4) % 7,
    "day_of_year": lambda seconds: _part("D", "Y")(seconds) + 1,
    "days_in_month": _days_in_month,
    "hour": _part("h", "D"),
    "minute": _part("m", "h"),
    "month": lambda seconds: _part("M", "Y")(seconds) + 1,
    "year": lambda seconds: (
        seconds.astype("datetime64[s]").astype("datetime64[Y]").astype(np.float64) + 1970
    ),
}


def label_replaced(
    rows: Sequence[Row], label: str, template: str, source: str, text: str
) -> list[Row]:
    """Where a label matches, another is set from the parts of it that `template` names ($1). Raises QueryRefused."""
    pattern = pattern_of(text)
    _check_label(label, "label_replace")
    result = []
    for row in rows:
        found = pattern.match(row.labels.get(source, ""))
        result.append(
            row
            if found is None
            else row._replace(labels=_set(row.labels, label, _expanded(template, found)))
        )
    return united(result, SAME)


def _expanded(template: str, found: Any) -> str:
    def part(reference: re.Match[str]) -> str:
        if reference[1]:
            return "$"
        name = reference[2] or reference[3]
        try:
            return found.group(int(name) if name.isdigit() else name) or ""
        except (IndexError, KeyError):
            return ""

    return REFERENCE.sub(part, template)


def _set(labels: Labels, name: str, value: str) -> Labels:
    if len(value) > LABEL_CHARS_MAX:
        raise QueryRefused(f"a label has at most {LABEL_CHARS_MAX} characters")
    rest = {key: held for key, held in labels.items() if key != name}
    return {**rest, name: value} if value else rest


def _check_label(name: str, function: str) -> None:
    if not LABEL.fullmatch(name):
        raise QueryRefused(f"invalid destination label name in {function}(): {name[:100]}")


def label_joined(rows: Sequence[Row], label: str, separator: str, *sources: str) -> list[Row]:
    """A label is set to several others in a row. Raises QueryRefused."""
    _check_label(label, "label_join")
    joined = [
        row._replace(
            labels=_set(
                row.labels, label, separator.join(row.labels.get(one, "") for one in sources)
            )
        )
        for row in rows
    ]
    return united(joined, SAME)


def scalar_of(rows: Sequence[Row], steps: int) -> Floats:
    """The value of the only series at each step; without one, or with several, no number."""
    if not rows:
        return np.full(steps, np.nan)
    present = np.array([row.present for row in rows])
    total = np.where(present, np.array([row.values for row in rows]), 0.0).sum(0)
    return np.where(present.sum(0) == 1, total, np.nan)


def ordered(rows: Sequence[Row], *, descending: bool) -> list[Row]:
    """By value, if there is one step; queries over ranges have no order."""
    if not rows or len(rows[0].values) != 1:
        return list(rows)
    sign = -1 if descending else 1
    return sorted(rows, key=lambda row: (math.isnan(row.values[0]), sign * row.values[0]))


def histogram_quantiles(share: Floats, rows: Sequence[Row]) -> list[Row]:
    """The quantile of histograms whose buckets are series with the label `le`."""
    histograms: dict[tuple[tuple[str, str], ...], list[tuple[float, Row]]] = {}
    for row in rows:
        try:
            bound = float(row.labels["le"])
        except (KeyError, ValueError):
            continue
        rest = {name: value for name, value in row.labels.items() if name != "le"}
        histograms.setdefault(tuple(sorted(rest.items())), []).append((bound, row))
    with np.errstate(all="ignore"):
        made = [
            _quantile(unnamed(dict(labels)), buckets, share)
            for labels, buckets in histograms.items()
        ]
    return united(made, SAME)


def _quantile(labels: Labels, buckets: list[tuple[float, Row]], share: Floats) -> Row:
    bounds = sorted({bound for bound, _ in buckets})
    present = np.zeros((len(bounds), len(share)), np.bool_)
    counts = np.zeros(present.shape)
    for bound, row in buckets:  # equal bounds are one bucket ("1" and "1.0")
        place = bounds.index(bound)
        counts[place] += np.where(row.present, row.values, 0.0)
        present[place] |= row.present
    there = np.asarray(present.any(0))
    if math.isinf(bounds[-1]) and len(bounds) > 1:
        values = _interpolated(np.array(bounds), counts, present, share)
    else:
        values = np.full(len(share), np.nan)
    values = np.where(share < 0, -np.inf, np.where(share > 1, np.inf, values))
    return Row(labels, np.where(np.isnan(share), np.nan, values), there)


def _interpolated(bounds: Floats, counts: Floats, present: Flags, share: Floats) -> Floats:
    """Where the rank falls within its bucket, at each step; buckets that are missing there are as if they had never been."""
    counts = np.maximum.accumulate(np.where(present, counts, -np.inf), axis=0)
    steps, last = np.arange(len(share)), len(bounds) - 1
    number = np.arange(len(bounds))[:, None]
    before = np.maximum.accumulate(np.where(present, number, -1), axis=0)
    before = np.vstack((np.full(len(share), -1), before[:-1]))  # the last bucket there, below each
    total = counts[last]
    rank = share * total
    reached = present & (counts >= rank)
    reached[last] = True
    place = np.argmax(reached, axis=0)
    below = before[place, steps]
    start = np.where(below >= 0, bounds[below], 0.0)
    passed = np.where(below >= 0, counts[below, steps], 0.0)
    end, count = bounds[place], counts[place, steps] - passed
    result = start + (end - start) * ((rank - passed) / count)
    result = np.where((below < 0) & (end <= 0), end, result)
    result = np.where(place == last, start, result)
    usable = present[last] & (present.sum(0) >= 2) & (total != 0)
    return np.where(usable, result, np.nan)


def elementwise(name: str, rows: Sequence[Row], numbers: Sequence[Floats]) -> list[Row]:
    """A function of each value. Raises QueryRefused."""
    function = ELEMENTS.get(name) or CALENDAR.get(name)
    if function is None:
        raise QueryRefused(f"the function {name} is not built", "bad_data")
    if name == "clamp":
        rows = [row._replace(present=row.present & ~(numbers[0] > numbers[1])) for row in rows]
    made = [Row(unnamed(row.labels), function(row.values, *numbers), row.present) for row in rows]
    return united([row for row in made if row.present.any()], SAME)
