"""PromQL binary operators on scalars and vectors (`a / on (job) group_left b`). Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.vector import (
    NAME,
    Flags,
    Floats,
    Labels,
    VectorRow,
    merge_rows,
    without_name,
)

AMBIGUOUS_MATCH_ERROR = (
    "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)"
)
DUPLICATE_MATCH_ERROR = "multiple matches for labels: grouping labels must ensure unique matches"
PAIRS_MAX = 200_000  # Maximum number of series pairs that one operator may match.

ARITHMETIC: Mapping[str, Callable[[Floats, Floats], Floats]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": np.divide,
    "%": np.fmod,
    "^": np.power,
    "atan2": np.arctan2,
}
COMPARISONS: Mapping[str, Callable[[Floats, Floats], Flags]] = {
    "==": np.equal,
    "!=": np.not_equal,
    ">": np.greater,
    "<": np.less,
    ">=": np.greater_equal,
    "<=": np.less_equal,
}
KEEPS_NAME = frozenset({"atan2"})  # Between two vectors, as in Prometheus.
SET_OPERATORS = frozenset({"and", "or", "unless"})


class Matching(NamedTuple):
    """The vector matching rules of a binary operation.

    `many` names the side on which several series may match one series: "left", "right" or empty.
    """

    labels: frozenset[str] = frozenset()
    on: bool = False
    many: str = ""
    included: tuple[str, ...] = ()  # Labels copied from the "one" side to the "many" side.
    # The `bool` modifier: comparisons return 0 or 1 instead of filtering.
    return_bool: bool = False

    def signature(self, labels: Labels) -> tuple[tuple[str, str], ...]:
        """Return the labels on which two matching series must agree."""
        if self.on:
            return tuple(sorted((k, v) for k, v in labels.items() if k in self.labels))
        return tuple(
            sorted((k, v) for k, v in labels.items() if k not in self.labels and k != NAME)
        )


def apply_to_scalars(operation: str, left: Floats, right: Floats) -> Floats:
    """Apply an operator to two scalars. A comparison returns 0 or 1."""
    if operation in ARITHMETIC:
        return ARITHMETIC[operation](left, right)
    return COMPARISONS[operation](left, right).astype(np.float64)


def apply_with_scalar(
    operation: str, rows: Sequence[VectorRow], number: Floats, *, first: bool, return_bool: bool
) -> list[VectorRow]:
    """Apply an operator to a vector and a scalar.

    If `first` is true, the scalar is the left operand.
    """
    result = []
    for row in rows:
        left, right = (number, row.values) if first else (row.values, number)
        if operation in COMPARISONS and not return_bool:
            passes = row.present & COMPARISONS[operation](left, right)
            result.append(row._replace(present=passes))
        else:
            values = apply_to_scalars(operation, left, right)
            result.append(VectorRow(without_name(row.labels), values, row.present))
    return _result_rows(result)


def _result_rows(rows: Sequence[VectorRow]) -> list[VectorRow]:
    non_empty = [row for row in rows if row.present.any()]
    return merge_rows(non_empty, "vector cannot contain metrics with the same labelset")


def _by_signature(
    rows: Sequence[VectorRow], matching: Matching
) -> dict[tuple[tuple[str, str], ...], list[VectorRow]]:
    groups: dict[tuple[tuple[str, str], ...], list[VectorRow]] = {}
    for row in rows:
        groups.setdefault(matching.signature(row.labels), []).append(row)
    return groups


def _any_present(rows: Sequence[VectorRow], steps: int) -> Flags:
    present = np.zeros(steps, np.bool_)
    for row in rows:
        present |= row.present
    return present


def apply_set_operator(
    operation: str, left: Sequence[VectorRow], right: Sequence[VectorRow], matching: Matching
) -> list[VectorRow]:
    """Apply one of the set operators `and`, `or` and `unless`."""
    if not left or not right:
        return {"and": [], "or": [*left, *right], "unless": list(left)}[operation]
    steps = len(left[0].present)
    if operation == "or":
        left_groups = _by_signature(left, matching)
        left_present = {key: _any_present(rows, steps) for key, rows in left_groups.items()}
        none_present = np.zeros(steps, np.bool_)
        right_only = [
            row._replace(
                present=row.present
                & ~left_present.get(matching.signature(row.labels), none_present)
            )
            for row in right
        ]
        return _result_rows([*left, *right_only])
    others = {
        key: _any_present(rows, steps) for key, rows in _by_signature(right, matching).items()
    }
    result = []
    for row in left:
        partner = others.get(matching.signature(row.labels))
        if partner is None:
            partner = np.zeros(steps, np.bool_)
        present = row.present & (partner if operation == "and" else ~partner)
        if present.any():
            result.append(row._replace(present=present))
    return result


def _result_labels(operation: str, many: Labels, one_side: Labels, matching: Matching) -> Labels:
    """Return the result labels for a matched pair of series."""
    labels = dict(many)
    if operation in ARITHMETIC.keys() - KEEPS_NAME or matching.return_bool:
        labels.pop(NAME, None)
    if not matching.many:
        if matching.on:
            labels = {k: v for k, v in labels.items() if k in matching.labels}
        else:
            labels = {k: v for k, v in labels.items() if k not in matching.labels}
    for name in matching.included:
        if one_side.get(name):
            labels[name] = one_side[name]
        else:
            labels.pop(name, None)
    return labels


def apply_to_vectors(
    operation: str, left: Sequence[VectorRow], right: Sequence[VectorRow], matching: Matching
) -> list[VectorRow]:
    """Apply an arithmetic or comparison operator to each matched pair of series.

    Raises:
        QueryError: A match is ambiguous, or there are more than `PAIRS_MAX` pairs.
    """
    swapped = matching.many == "right"
    many, ones = (right, left) if swapped else (left, right)
    partners = _by_signature(ones, matching)
    for rows in partners.values():
        if len(rows) > 1 and (np.array([row.present for row in rows]).sum(0) > 1).any():
            side = "left" if swapped else "right"
            message = (
                f"found duplicate series for the match group on the {side} hand-side of the "
                "operation: many-to-many matching not allowed: matching labels must be unique "
                "on one side"
            )
            raise QueryError(message)
    result, count = [], 0
    matched_steps: dict[tuple[tuple[str, str], ...], Flags] = {}
    for row in many:
        key = matching.signature(row.labels)
        for partner in partners.get(key, ()):
            count += 1
            if count > PAIRS_MAX:
                raise QueryError(f"a binary operation matches more than {PAIRS_MAX} series")
            present = row.present & partner.present
            if not matching.many:
                if key in matched_steps and (matched_steps[key] & present).any():
                    raise QueryError(AMBIGUOUS_MATCH_ERROR)
                matched_steps[key] = (
                    matched_steps[key] | present if key in matched_steps else present
                )
            a, b = (partner.values, row.values) if swapped else (row.values, partner.values)
            if operation in COMPARISONS and not matching.return_bool:
                present, values = present & COMPARISONS[operation](a, b), a
            else:
                values = apply_to_scalars(operation, a, b)
            if present.any():
                labels = _result_labels(operation, row.labels, partner.labels, matching)
                result.append(VectorRow(labels, values, present))
    return merge_rows(result, DUPLICATE_MATCH_ERROR)
