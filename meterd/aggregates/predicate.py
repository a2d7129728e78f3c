"""Queries on values: `{"and": [{">": 5}, {"=": [{"%": 2}, 0]}]}`. Pure. Their form has been checked before."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import reduce
from typing import Any

import numpy as np
from numpy.typing import NDArray

from meterd.aggregates.operations import BINARY

JOINS: Mapping[str, Callable[[Any, Any], Any]] = {
    **dict.fromkeys(("and", "∧"), np.logical_and),
    **dict.fromkeys(("or", "\N{LOGICAL OR}"), np.logical_or),
}


def holds(query: Any, values: NDArray[np.float64], go_on: Callable[[], None]) -> Any:
    """What a query makes of each value: a number, which is 1 or 0 for whether something holds. `go_on` is called before each operation."""
    if not isinstance(query, dict):
        return np.float64(query)
    ((operator, inner),) = query.items()
    if isinstance(inner, list):
        sides = (holds(one, values, go_on) for one in inner)  # few of them in memory at once
    else:
        sides = (one for one in (values, holds(inner, values, go_on)))
    go_on()
    with np.errstate(all="ignore"):
        return np.asarray(reduce(JOINS.get(operator) or BINARY[operator], sides), np.float64)
