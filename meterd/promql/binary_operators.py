"""Operators between two sides: numbers, series, or both (`a / on (job) group_left b`). Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from meterd.promql.errors import QueryRefused
from meterd.promql.vector import NAME, Flags, Floats, Labels, Row, united, unnamed

MANY = "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)"
TWICE = "multiple matches for labels: grouping labels must ensure unique matches"
PAIRS_MAX = 200_000  # of series that one operator brings together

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
KEEPS_NAME = frozenset({"atan2"})  # between series, as in Prometheus
SETS = frozenset({"and", "or", "unless"})


class Matching(NamedTuple):
    """How series of both sides find each other. `many`: the side of which several may have one partner, "left", "right" or none."""

    labels: frozenset[str] = frozenset()
    on: bool = False
    many: str = ""
    included: tuple[str, ...] = ()  # labels that the many take over from the one
    as_flag: bool = False  # comparisons give 0 or 1 and keep all

    def signature(self, labels: Labels) -> tuple[tuple[str, str], ...]:
        """What partners have in common."""
        if self.on:
            return tuple(sorted((k, v) for k, v in labels.items() if k in self.labels))
        return tuple(
            sorted((k, v) for k, v in labels.items() if k not in self.labels and k != NAME)
        )


def of_numbers(operation: str, left: Floats, right: Floats) -> Floats:
    """Both sides are numbers; a comparison gives 0 or 1."""
    if operation in ARITHMETIC:
        return ARITHMETIC[operation](left, right)
    return COMPARISONS[operation](left, right).astype(np.float64)


def with_number(
    operation: str, rows: Sequence[Row], number: Floats, *, first: bool, as_flag: bool
) -> list[Row]:
    """One side is a number, with `first` the left one."""
    result = []
    for row in rows:
        left, right = (number, row.values) if first else (row.values, number)
        if operation in COMPARISONS and not as_flag:
            kept = row.present & COMPARISONS[operation](left, right)
            result.append(row._replace(present=kept))
        else:
            made = of_numbers(operation, left, right)
            result.append(Row(unnamed(row.labels), made, row.present))
    return _told(result)


def _told(rows: Sequence[Row]) -> list[Row]:
    found = [row for row in rows if row.present.any()]
    return united(found, "vector cannot contain metrics with the same labelset")


def _by_signature(
    rows: Sequence[Row], matching: Matching
) -> dict[tuple[tuple[str, str], ...], list[Row]]:
    found: dict[tuple[tuple[str, str], ...], list[Row]] = {}
    for row in rows:
        found.setdefault(matching.signature(row.labels), []).append(row)
    return found


def _any(rows: Sequence[Row], steps: int) -> Flags:
    found = np.zeros(steps, np.bool_)
    for row in rows:
        found |= row.present
    return found


def of_sets(
    operation: str, left: Sequence[Row], right: Sequence[Row], matching: Matching
) -> list[Row]:
    """`and`, `or`, `unless`."""
    if not left or not right:
        return {"and": [], "or": [*left, *right], "unless": list(left)}[operation]
    steps = len(left[0].present)
    if operation == "or":
        known = _by_signature(left, matching)
        there = {key: _any(rows, steps) for key, rows in known.items()}
        nowhere = np.zeros(steps, np.bool_)
        more = [
            row._replace(present=row.present & ~there.get(matching.signature(row.labels), nowhere))
            for row in right
        ]
        return _told([*left, *more])
    others = {key: _any(rows, steps) for key, rows in _by_signature(right, matching).items()}
    result = []
    for row in left:
        partner = others.get(matching.signature(row.labels))
        if partner is None:
            partner = np.zeros(steps, np.bool_)
        kept = row.present & (partner if operation == "and" else ~partner)
        if kept.any():
            result.append(row._replace(present=kept))
    return result


def _labels(operation: str, many: Labels, one: Labels, matching: Matching) -> Labels:
    """What the result of a pair is called."""
    labels = dict(many)
    if operation in ARITHMETIC.keys() - KEEPS_NAME or matching.as_flag:
        labels.pop(NAME, None)
    if not matching.many:
        if matching.on:
            labels = {k: v for k, v in labels.items() if k in matching.labels}
        else:
            labels = {k: v for k, v in labels.items() if k not in matching.labels}
    for name in matching.included:
        if one.get(name):
            labels[name] = one[name]
        else:
            labels.pop(name, None)
    return labels


def of_series(
    operation: str, left: Sequence[Row], right: Sequence[Row], matching: Matching
) -> list[Row]:
    """Arithmetic and comparisons, pair by pair. Raises QueryRefused where a partner is not the only one."""
    swapped = matching.many == "right"
    many, ones = (right, left) if swapped else (left, right)
    partners = _by_signature(ones, matching)
    for rows in partners.values():
        if len(rows) > 1 and (np.array([row.present for row in rows]).sum(0) > 1).any():
            side = "left" if swapped else "right"
            message = f"found duplicate series for the match group on the {side} hand-side of the operation: many-to-many matching not allowed: matching labels must be unique on one side"
            raise QueryRefused(message)
    result, count = [], 0
    taken: dict[tuple[tuple[str, str], ...], Flags] = {}
    for row in many:
        key = matching.signature(row.labels)
        for one in partners.get(key, ()):
            count += 1
            if count > PAIRS_MAX:
                raise QueryRefused(f"an operator brings together more than {PAIRS_MAX} series")
            present = row.present & one.present
            if not matching.many:
                if key in taken and (taken[key] & present).any():
                    raise QueryRefused(MANY)
                taken[key] = taken[key] | present if key in taken else present
            a, b = (one.values, row.values) if swapped else (row.values, one.values)
            if operation in COMPARISONS and not matching.as_flag:
                present, made = present & COMPARISONS[operation](a, b), a
            else:
                made = of_numbers(operation, a, b)
            if present.any():
                labels = _labels(operation, row.labels, one.labels, matching)
                result.append(Row(labels, made, present))
    return united(result, TWICE)
