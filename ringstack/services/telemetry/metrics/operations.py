"""Parsing and validation of operation trees, given as nested lists or a string. Pure.

An example is `(aggregate mean (metric cpu.util mean))`. `telemetry.aggregates.operations` evaluates
the validated tree.
"""

from __future__ import annotations

import re
from typing import Any

from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault, invalid_value
from ringstack.services.telemetry.metrics.validators import Path, integer, span

DEPTH_MAX = 20
NODES_MAX = 100
METRICS_MAX = 2000
CHARS_MAX = 100_000
WINDOW_MAX = 1_000_000
PLAIN = ("mean", "median", "std", "min", "max", "sum", "var", "count")
CROSS_METRIC_METHODS = frozenset({*PLAIN, *(f"rate:{method}" for method in PLAIN)})
BINARY = frozenset(
    {
        *("=", "==", "eq", "<", "lt", ">", "gt", "<=", "≤", "le", ">=", "≥", "ge", "!=", "≠", "ne"),
        *("%", "mod", "+", "add", "-", "sub", "*", "\N{MULTIPLICATION SIGN}", "mul"),
        *("/", "÷", "div", "**", "^", "pow", "clip_min", "clip_max", "max"),
    }
)
UNARY = frozenset(
    {
        *("abs", "absolute", "neg", "negative", "cos", "sin", "tan", "floor", "ceil"),
        *("rateofchange", "rateofchangesec"),
    }
)
TOKEN = re.compile(r"\s*(?:([()])|\"([^\"]*)\"|'([^']*)'|([^\s()\"']+))")
Reference = tuple[str, str]  # A metric ID or name pattern, and the aggregation method.


def unparsable(detail: str) -> MetricFault:
    """Return the 400 Fault for an operations string that cannot be parsed."""
    reason = "Fail to parse the operations string"
    return MetricFault(400, {"cause": "Invalid operations", "reason": reason, "detail": detail})


def parse_s_expression(text: str) -> list[Any]:
    """Parse a parenthesised string into nested lists, or raise Fault 400.

    As in Gnocchi, extra closing parentheses at the end are ignored.
    """
    text = text.rstrip()
    trailing = len(text) - len(text.rstrip(")"))
    text = text[: len(text) - max(0, min(text.count(")") - text.count("("), trailing))]
    if len(text) > CHARS_MAX:
        raise unparsable(f"more than {CHARS_MAX} characters")
    top: list[Any] = []
    open_lists, at, end = [top], 0, len(text.rstrip())
    while at < end:
        token = TOKEN.match(text, at)
        if token is None:
            raise unparsable(f"Unexpected character (at char {at})")
        if token[1] == "(":
            inner: list[Any] = []
            open_lists[-1].append(inner)
            open_lists.append(inner)
        elif token[1] == ")":
            open_lists.pop()
        else:
            open_lists[-1].append(next(group for group in token.groups()[1:] if group is not None))
        if not open_lists or len(open_lists) > DEPTH_MAX + 2:
            raise unparsable(f"Unexpected parenthesis (at char {at})")
        at = token.end()
    if len(open_lists) > 1 or len(top) != 1 or not isinstance(top[0], list):
        raise unparsable(f"Expected ')', found end of text (at char {end})")
    tree: list[Any] = top[0]
    return tree


class OperationsParser:
    """Validator of one operation tree that collects its metric references."""

    def __init__(self) -> None:
        self.references: dict[Reference, None] = {}  # In order of first appearance.
        self._nodes = 0

    def operations(self, value: Any, path: Path = ()) -> list[Any]:
        """Validate and return an operation tree, or raise Fault 400."""
        tree = parse_s_expression(value) if isinstance(value, str) else value
        if not isinstance(tree, list):
            raise invalid_value(f"Expected a tuple/list, got a {type(tree)}", path)
        validated = self._node(tree, path, 0)
        if not self.references:
            reason = "At least one 'metric' is required"
            description = {"cause": "Operations is invalid", "reason": reason, "detail": validated}
            raise MetricFault(400, description)
        return validated

    def _inner(self, value: Any, path: Path, depth: int) -> Any:
        if isinstance(value, list):
            return self._node(value, path, depth + 1)
        try:
            return float(value)
        except (TypeError, ValueError, OverflowError):
            raise invalid_value("expected float", path) from None

    def _node(self, node: list[Any], path: Path, depth: int) -> list[Any]:
        self._nodes += 1
        if depth > DEPTH_MAX or self._nodes > NODES_MAX:
            raise invalid_value(f"more than {DEPTH_MAX} levels or {NODES_MAX} operations", path)
        if not node:
            raise invalid_value("Operation must not be empty", path)
        if len(node) < 2:
            raise invalid_value("Operation need at least one argument", path)
        name, *rest = node
        if name == "metric":
            return [name, *self._metrics(rest, path)]
        invalid_operation = invalid_value(f"'{str(name)[:80]}' operation invalid", path)
        if not isinstance(name, str):
            raise invalid_operation
        counts = {"aggregate": 2, "rolling": 3, "resample": 3, "clip": (2, 3)}
        arity = counts.get(name, 2 if name in BINARY else 1 if name in UNARY else None)
        if arity is None or len(rest) not in (arity if isinstance(arity, tuple) else (arity,)):
            raise invalid_operation
        if name not in counts or name == "clip":
            return [name, *(self._inner(operand, path, depth) for operand in rest)]
        method, *arguments, inner = rest
        if not isinstance(method, str) or method not in CROSS_METRIC_METHODS:
            raise invalid_operation
        check = span if name == "resample" else integer(1, WINDOW_MAX)
        try:
            parsed_arguments = [check(argument, ()) for argument in arguments]
        except InputFault:
            raise invalid_operation from None
        return [name, method, *parsed_arguments, self._inner(inner, path, depth)]

    def _metrics(self, rest: list[Any], path: Path) -> list[Any]:
        pairs = rest if isinstance(rest[0], list) else [rest]
        if len(pairs) + len(self.references) > METRICS_MAX:
            raise invalid_value(f"more than {METRICS_MAX} metrics", path)
        for pair in pairs:
            is_pair = isinstance(pair, list) and len(pair) == 2
            if not is_pair or not all(isinstance(part, str) and len(part) <= 255 for part in pair):
                raise invalid_value("'metric' operation invalid", path)
            self.references[pair[0], pair[1]] = None
        return rest
