"""Translation of JSON search trees into SQL conditions. Pure.

An example is `{"and": [{"=": {"project_id": "x"}}, …]}`. Values only become bound parameters, and
names only select among the columns of a table or resource type.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import sqlalchemy as sa

from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault, invalid_value
from ringstack.services.telemetry.metrics.validators import Check, Path, real, require, text

DEPTH_MAX = 20
PARTS_MAX = 5000  # Conditions and values together.
CONDITIONS_MAX = 900  # SQLite nests conditions and allows a depth of 1,000.
LIKES_MAX = 20  # Each can cost as much as hundreds of other conditions.
Condition = sa.ColumnElement[bool]


def _equal(column: Any, value: Any) -> Any:
    return column.is_(None) if value is None else column == value


def _unequal(column: Any, value: Any) -> Any:
    return column.is_not(None) if value is None else sa.or_(column.is_(None), column != value)


COMPARISONS: Mapping[str, Callable[[Any, Any], Condition]] = {
    **dict.fromkeys(("=", "==", "eq"), _equal),
    **dict.fromkeys(("!=", "≠", "ne"), _unequal),
    **dict.fromkeys(("<", "lt"), lambda column, value: column < value),
    **dict.fromkeys((">", "gt"), lambda column, value: column > value),
    **dict.fromkeys(("<=", "≤", "le"), lambda column, value: column <= value),
    **dict.fromkeys((">=", "≥", "ge"), lambda column, value: column >= value),
}
LOGICAL_OPERATORS: Mapping[str, Callable[..., Condition]] = {
    **dict.fromkeys(("and", "∧"), sa.and_),
    **dict.fromkeys(("or", "\N{LOGICAL OR}"), sa.or_),
}


class Field(NamedTuple):
    """Searchable field: its SQL expression and value parser. `is_text` allows `like`."""

    column: sa.ColumnElement[Any]
    check: Check
    is_text: bool = False


FieldOf = Callable[[str], Field]  # Raises Fault 400 for an unknown name.


def as_text(value: Any, path: Path = ()) -> str:
    """Convert a search value to a string for comparison."""
    return text(1000)(str(value), path)


def as_number(value: Any, path: Path = ()) -> float | int:
    """Convert a search value, which may be a numeric string, to a number."""
    try:
        return real(float(value) if isinstance(value, str) else value, path)
    except ValueError:
        raise invalid_value("expected float", path) from None


class Search:
    """Builder of SQL conditions from search trees that enforces the size limits."""

    def __init__(self, field_of: FieldOf) -> None:
        self._field_of = field_of
        self._parts = self._conditions = self._likes = 0

    def condition(self, tree: Any, path: Path = ()) -> Condition:
        """Return a tree's SQL condition, or raise Fault 400. An empty tree matches all."""
        self._count(path)
        self._conditions += 1
        if self._conditions > CONDITIONS_MAX:
            reason = f"more than {CONDITIONS_MAX} conditions: use `in` to match many values"
            raise InputFault(reason, path[:4])
        require(dict, tree, path)
        if len(path) > DEPTH_MAX * 2:
            raise InputFault(f"more than {DEPTH_MAX} levels", path[:4])
        if len(tree) > 1:
            raise invalid_value("length of value must be at most 1", path)
        if not tree:
            return sa.true()
        ((operator, inner),) = tree.items()
        at = (*path, operator)
        if operator in LOGICAL_OPERATORS:
            return self._logical(operator, inner, at)
        if operator == "not":
            return sa.not_(self.condition(inner, at))
        self._likes += operator == "like"
        if self._likes > LIKES_MAX:
            raise InputFault(f"more than {LIKES_MAX} conditions with `like`", path[:4])
        if operator in COMPARISONS or operator in {"in", "like"}:
            return self._comparison(operator, inner, at)
        raise InputFault("extra keys not allowed", at)

    def _count(self, path: Path, parts: int = 1) -> None:
        self._parts += parts
        if self._parts > PARTS_MAX:
            raise InputFault(f"more than {PARTS_MAX} conditions and values", path[:4])

    def _logical(self, operator: str, inner: Any, at: Path) -> Condition:
        require(list, inner, at, 1)
        parts = [self.condition(child, (*at, number)) for number, child in enumerate(inner)]
        return LOGICAL_OPERATORS[operator](*parts)

    def _comparison(self, operator: str, inner: Any, at: Path) -> Condition:
        require(dict, inner, at, 1, 1)
        ((name, value),) = inner.items()
        at = (*at, name)
        if operator == "like" and name == "id":
            raise InputFault("value must not be one of ['id']", at)
        operands = value if operator == "in" else [value]
        require(list, operands, at, 1)
        self._count(at, len(operands))
        if any(isinstance(operand, (dict, list)) for operand in operands):
            raise invalid_value("expected str", at)
        field = self._field_of(name)
        values = [
            None if operand is None else self._value(field, name, operand, at)
            for operand in operands
        ]
        return self._build_clause(operator, field, values, at)

    @staticmethod
    def _value(field: Field, name: str, value: Any, at: Path) -> Any:
        try:
            return field.check(value, at)
        except InputFault:
            if name == "id":
                raise
            message = f"Invalid value: `{str(value)[:80]}' for field `{name}'"
            raise MetricFault(400, message) from None

    @staticmethod
    def _build_clause(operator: str, field: Field, values: Sequence[Any], at: Path) -> Condition:
        if operator == "in":
            return field.column.in_([operand for operand in values if operand is not None])
        (value,) = values
        if operator == "like":
            if not field.is_text or value is None:
                raise invalid_value("`like` applies only to strings", at)
            return field.column.like(value)
        has_order = value is not None and not isinstance(value, bool)
        if not has_order and COMPARISONS[operator] not in {_equal, _unequal}:
            raise invalid_value("null, true and false support only equality comparisons", at)
        return COMPARISONS[operator](field.column, value)
