"""Evaluation of value queries such as `{"and": [{">": 5}, {"=": [{"%": 2}, 0]}]}`.

Queries must already have been validated.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import reduce
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ringstack.services.telemetry.aggregates.operations import BINARY

LOGICAL_OPERATORS: Mapping[str, Callable[[Any, Any], Any]] = {
    **dict.fromkeys(("and", "∧"), np.logical_and),
    **dict.fromkeys(("or", "\N{LOGICAL OR}"), np.logical_or),
}


def evaluate_predicate(
    query: Any, values: NDArray[np.float64], check_cancelled: Callable[[], None]
) -> Any:
    """Evaluate a query for each value.

    Conditions give 1 for true and 0 for false. The cancellation check `check_cancelled` is called
    before each operation.
    """
    if not isinstance(query, dict):
        return np.float64(query)
    ((operator, inner),) = query.items()
    if isinstance(inner, list):
        # A generator keeps few operands in memory at a time.
        operands = (evaluate_predicate(operand, values, check_cancelled) for operand in inner)
    else:
        operands = (
            operand for operand in (values, evaluate_predicate(inner, values, check_cancelled))
        )
    check_cancelled()
    with np.errstate(all="ignore"):
        return np.asarray(
            reduce(LOGICAL_OPERATORS.get(operator) or BINARY[operator], operands), np.float64
        )
