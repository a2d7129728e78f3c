"""What expressions become: for each series a value at every step, or none there. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meterd.promql.errors import QueryRefused

Floats: TypeAlias = NDArray[np.float64]
Flags: TypeAlias = NDArray[np.bool_]
Times: TypeAlias = NDArray[np.int64]  # milliseconds since 1970 UTC
Labels: TypeAlias = Mapping[str, str]

NAME = "__name__"


class Row(NamedTuple):
    """One series: its value at each step, where `present` says that it has one."""

    labels: Labels
    values: Floats
    present: Flags


def key_of(labels: Labels) -> tuple[tuple[str, str], ...]:
    """What equal labels have in common."""
    return tuple(sorted(labels.items()))


def unnamed(labels: Labels) -> Labels:
    """Labels of a result that is no longer the metric it was made of."""
    return {name: value for name, value in labels.items() if name != NAME}


def united(rows: Iterable[Row], problem: str) -> list[Row]:
    """Rows of which none has another's labels. Raises QueryRefused with `problem` when two would stand at one step."""
    found: dict[tuple[tuple[str, str], ...], Row] = {}
    for row in rows:
        key = key_of(row.labels)
        held = found.get(key)
        if held is None:
            found[key] = row
            continue
        if (held.present & row.present).any():
            raise QueryRefused(problem)
        values = np.where(row.present, row.values, held.values)
        found[key] = Row(held.labels, values, held.present | row.present)
    return list(found.values())
