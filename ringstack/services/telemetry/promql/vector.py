"""PromQL vectors: for each series, an optional value at every query step. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.promql.errors import QueryError

Floats: TypeAlias = NDArray[np.float64]
Flags: TypeAlias = NDArray[np.bool_]
Times: TypeAlias = NDArray[np.int64]  # Milliseconds since 1970 UTC.
Labels: TypeAlias = Mapping[str, str]

NAME = "__name__"


class VectorRow(NamedTuple):
    """One series of a vector. Its value at a step is valid only where `present`."""

    labels: Labels
    values: Floats
    present: Flags


def key_of(labels: Labels) -> tuple[tuple[str, str], ...]:
    """Return a hashable key for a set of labels."""
    return tuple(sorted(labels.items()))


def without_name(labels: Labels) -> Labels:
    """Return the labels without the metric name."""
    return {name: value for name, value in labels.items() if name != NAME}


def merge_rows(rows: Iterable[VectorRow], problem: str) -> list[VectorRow]:
    """Merge rows that have the same labels.

    Raises:
        QueryError: Two such rows have a value at the same step. The message is `problem`.
    """
    rows_by_key: dict[tuple[tuple[str, str], ...], VectorRow] = {}
    for row in rows:
        key = key_of(row.labels)
        existing = rows_by_key.get(key)
        if existing is None:
            rows_by_key[key] = row
            continue
        if (existing.present & row.present).any():
            raise QueryError(problem)
        values = np.where(row.present, row.values, existing.values)
        rows_by_key[key] = VectorRow(existing.labels, values, existing.present | row.present)
    return list(rows_by_key.values())
