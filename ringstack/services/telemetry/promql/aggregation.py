"""PromQL aggregation operators, such as `sum by (job) (…)`. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import numpy as np

from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.summation import Extended, corrected_sums, to_doubles
from ringstack.services.telemetry.promql.text import format_number
from ringstack.services.telemetry.promql.vector import (
    NAME,
    Flags,
    Floats,
    Labels,
    VectorRow,
    key_of,
)

GROUPS_MAX = 10_000  # Maximum number of series that count_values creates.
CELLS_MAX = 5_000_000  # Maximum number of values in those series, over all steps.


def group_rows(
    rows: Sequence[VectorRow], labels: Sequence[str] | None, *, without: bool
) -> list[tuple[Labels, list[VectorRow]]]:
    """Group rows by `labels`, or by all other labels if `without` is true.

    Grouping by no labels puts all rows in one group.
    """
    groups: dict[tuple[tuple[str, str], ...], tuple[Labels, list[VectorRow]]] = {}
    label_names = frozenset(labels or ())
    for row in rows:
        if without:
            group_labels = {
                k: v for k, v in row.labels.items() if k not in label_names and k != NAME
            }
        else:
            group_labels = {k: v for k, v in row.labels.items() if k in label_names}
        groups.setdefault(key_of(group_labels), (group_labels, []))[1].append(row)
    return list(groups.values())


def _stacked(rows: Sequence[VectorRow]) -> tuple[Floats, Flags]:
    return np.array([row.values for row in rows]), np.array([row.present for row in rows])


def _count(values: Floats, present: Flags) -> Floats:
    del values
    return np.asarray(present.sum(0), np.float64)


def _extended_sum(values: Floats, present: Flags) -> Extended:
    terms = np.where(present, values, 0.0)
    sums = terms.sum(0, dtype=np.longdouble)
    magnitudes = np.abs(terms).sum(0, dtype=np.longdouble)
    return corrected_sums(sums, magnitudes, lambda step: terms[:, step])


def _sum(values: Floats, present: Flags) -> Floats:
    return to_doubles(_extended_sum(values, present))


def _average(values: Floats, present: Flags) -> Floats:
    mean = to_doubles(_extended_sum(values, present) / np.maximum(present.sum(0), 1))
    # Rounding must not move the mean of equal values away from that value.
    lowest = np.where(present, values, np.inf).min(0)
    highest = np.where(present, values, -np.inf).max(0)
    return np.asarray(np.clip(mean, lowest, highest))


def _variance(values: Floats, present: Flags) -> Floats:
    # The second term removes the rounding error of the mean (corrected two-pass algorithm).
    deviations = values - _average(values, present)
    bias = _average(deviations, present)
    squares = _average(deviations * deviations, present)
    return np.where(np.isinf(squares), squares, np.maximum(squares - bias * bias, 0.0))


SIMPLE: Mapping[str, Callable[[Floats, Flags], Floats]] = {
    "avg": _average,
    "count": _count,
    "group": lambda values, _: np.ones(values.shape[1]),
    "max": lambda values, present: np.fmax.reduce(np.where(present, values, np.nan)),
    "min": lambda values, present: np.fmin.reduce(np.where(present, values, np.nan)),
    "stddev": lambda values, present: np.sqrt(_variance(values, present)),
    "stdvar": _variance,
    "sum": _sum,
}


def _quantiles(values: Floats, present: Flags, phi: Floats) -> Floats:
    """Return the quantile at each step by linear interpolation. NaN sorts first."""
    order = np.lexsort((values, ~np.isnan(values), ~present), axis=0)
    ordered = np.take_along_axis(values, order, 0)
    last = np.maximum(present.sum(0) - 1, 0)
    rank = np.clip(np.nan_to_num(phi), 0, 1) * last
    lower = np.floor(rank).astype(np.int64)
    upper = np.minimum(lower + 1, last)
    low, high = (np.take_along_axis(ordered, at[None, :], 0)[0] for at in (lower, upper))
    weight = rank - lower
    result = low * (1 - weight) + high * weight
    result = np.where(phi < 0, -np.inf, np.where(phi > 1, np.inf, result))
    return np.where(np.isnan(phi), np.nan, result)


def _top_k(rows: Sequence[VectorRow], count: Floats, *, largest: bool) -> list[VectorRow]:
    """Select the `count` largest or smallest rows, independently at each step.

    For a single step, the rows are returned in sorted order.
    """
    values, present = _stacked(rows)
    if np.isnan(count).any() or (np.abs(count) > 1 << 62).any():
        raise QueryError("Scalar value overflows int64")
    order = np.lexsort((-values if largest else values, ~present), axis=0)  # NaN sorts last.
    rank = np.empty_like(order)
    np.put_along_axis(rank, order, np.arange(len(rows))[:, None], 0)
    selected = present & (rank < np.floor(count))
    chosen = [row._replace(present=flags) for row, flags in zip(rows, selected, strict=True)]
    if selected.shape[1] == 1:
        chosen = [chosen[number] for number in order[:, 0]]
    return [row for row in chosen if row.present.any()]


def _count_values(labels: Labels, rows: Sequence[VectorRow], name: str) -> list[VectorRow]:
    """Count the occurrences of each distinct value at each step."""
    values, present = _stacked(rows)
    steps = present.shape[1]
    distinct, number = np.unique(values[present], return_inverse=True)
    if len(distinct) > GROUPS_MAX or len(distinct) * steps > CELLS_MAX:
        raise QueryError(
            f"count_values would produce more than {GROUPS_MAX} series, or too many points"
        )
    cell_indexes = number * steps + np.nonzero(present)[1]
    counts = np.bincount(cell_indexes, minlength=len(distinct) * steps).reshape(-1, steps)
    return [
        VectorRow({**labels, name: format_number(value)}, count.astype(np.float64), count > 0)
        for value, count in zip(distinct.tolist(), counts, strict=True)
    ]


def _sum_duplicates(rows: Sequence[VectorRow]) -> list[VectorRow]:
    """Sum rows with equal labels.

    Such rows come from groups that differed only in the label that count_values overwrote.
    """
    rows_by_key: dict[tuple[tuple[str, str], ...], VectorRow] = {}
    for row in rows:
        key = key_of(row.labels)
        existing = rows_by_key.get(key)
        if existing is None:
            rows_by_key[key] = row
        else:
            rows_by_key[key] = VectorRow(
                existing.labels, existing.values + row.values, existing.present | row.present
            )
    return list(rows_by_key.values())


def aggregate(
    operation: str,
    rows: Sequence[VectorRow],
    labels: Sequence[str] | None,
    parameter: Floats | str | None,
    *,
    without: bool,
) -> list[VectorRow]:
    """Apply an aggregation operator to rows.

    Raises:
        QueryError: The operator is unsupported, its parameter is out of range, or the result is
            too large.
    """
    result: list[VectorRow] = []
    for group_labels, members in group_rows(rows, labels, without=without):
        if operation in {"topk", "bottomk"}:
            assert isinstance(parameter, np.ndarray)
            result += _top_k(members, parameter, largest=operation == "topk")
        elif operation == "count_values":
            assert isinstance(parameter, str)
            result += _count_values(group_labels, members, parameter)
        else:
            values, present = _stacked(members)
            if operation == "quantile":
                assert isinstance(parameter, np.ndarray)
                group_values = _quantiles(values, present, parameter)
            elif operation in SIMPLE:
                group_values = SIMPLE[operation](values, present)
            else:
                raise QueryError(f"the operator {operation} is not supported", "bad_data")
            result.append(VectorRow(group_labels, group_values, np.asarray(present.any(0))))
    return _sum_duplicates(result) if operation == "count_values" else result
