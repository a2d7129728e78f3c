"""Validation of queries on measure values. `aggregates.predicate` evaluates the queries."""

from __future__ import annotations

import math
from typing import Any

from ringstack.services.telemetry.metrics.fault import InputFault, invalid_value
from ringstack.services.telemetry.metrics.operations import BINARY
from ringstack.services.telemetry.metrics.validators import Path, require

LOGICAL_OPERATORS = frozenset({"and", "∧", "or", "\N{LOGICAL OR}"})
OPERATORS = BINARY - {"clip_min", "clip_max", "max"}
DEPTH_MAX = 20
NODES_MAX = 500


def validate_query(query: Any) -> None:
    """Raise Fault 400 if a value query is invalid."""
    _validate_node(query, (), [0])


def _validate_node(node: Any, path: Path, count: list[int]) -> None:
    count[0] += 1
    if len(path) > 2 * DEPTH_MAX or count[0] > NODES_MAX:
        raise InputFault(f"more than {DEPTH_MAX} levels or {NODES_MAX} conditions", path[:4])
    if isinstance(node, (int, float)) and not isinstance(node, bool) and path:
        if abs(node) >= 1 << 63 or not math.isfinite(node):
            raise invalid_value("expected float", path)
        return
    require(dict, node, path, 1, 1)
    ((operator, inner),) = node.items()
    at = (*path, operator)
    if operator in LOGICAL_OPERATORS:
        if not isinstance(inner, list) or not inner:
            raise invalid_value("expected a list", at)
    elif operator not in OPERATORS:
        raise InputFault("extra keys not allowed", at)
    elif isinstance(inner, list) and len(inner) != 2:
        raise invalid_value("length of value must be 2", at)
    for number, operand in enumerate(inner if isinstance(inner, list) else [inner]):
        _validate_node(operand, (*at, number), count)
