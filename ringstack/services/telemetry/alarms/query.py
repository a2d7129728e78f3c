"""Translation of alarm and history queries into SQL conditions.

It covers `q.field=…` list filters and Aodh's JSON query language.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Annotated, Any, NamedTuple

import sqlalchemy as sa

from core.api.body import decode_json
from core.api.fault import bad_request
from core.api.query import Query
from core.api.validation import length
from core.sql.paging import Column, SortKey
from core.timestamps import parse_time
from ringstack.services.telemetry.alarms.attribute import Boolean, parse_value
from ringstack.services.telemetry.alarms.definition import SEVERITIES
from ringstack.services.telemetry.alarms.fault import invalid, not_authorized, not_implemented
from ringstack.services.telemetry.tables.alarm import alarm, change

Parser = Callable[[str, Any], Any]
Condition = sa.ColumnElement[bool]
COMPARISONS: Mapping[str, Callable[[Any, Any], Any]] = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
    "<=": operator.le,
    "=<": operator.le,
    ">=": operator.ge,
    "=>": operator.ge,
}
LEAVES_MAX = 100
DEPTH_MAX = 20  # SQLite cannot parse much deeper nesting.
VALUES_MAX = 500
FIELD_ALIASES = {"user": "user_id", "project": "project_id"}
ROWS_MAX = 10_000  # Per response.


class Field(NamedTuple):
    """Filterable and sortable attribute: its column and its value parser."""

    column: sa.ColumnElement[Any]
    read: Parser


class QueryFilter(NamedTuple):
    """One `q` filter of a list request. `op` is not yet validated."""

    field: str
    op: str
    value: str


def time_us(name: str, value: Any) -> int:
    """Parse an ISO 8601 time, UTC by default, into microseconds since 1970."""
    if (parsed_us := parse_time(value)) is None:
        raise invalid(name, value, "Failed to parse the timestamp value.")
    return parsed_us


PARSE_STRING: Parser = partial(parse_value, Annotated[str, length(0, 1024)])
PARSE_BOOLEAN: Parser = partial(parse_value, Boolean)
_RANK = {name: rank for rank, name in enumerate(SEVERITIES)}


def _string_fields(*columns: sa.Column[str]) -> dict[str, Field]:
    return {str(column.name): Field(column, PARSE_STRING) for column in columns}


def _rank(name: str, value: Any) -> int:
    if not isinstance(value, str) or value not in _RANK:
        raise invalid(name, value, f"Value should be one of: {', '.join(SEVERITIES)}")
    return _RANK[value]


def _severity(column: sa.Column[str]) -> Field:
    """Return a field that compares severities by rank rather than alphabetically."""
    return Field(sa.case(_RANK, value=column, else_=0), _rank)


ALARM_FIELDS: Mapping[str, Field] = {
    "alarm_id": Field(alarm.c.id, PARSE_STRING),
    **_string_fields(alarm.c.name, alarm.c.type, alarm.c.user_id, alarm.c.project_id),
    "state": Field(alarm.c.state, PARSE_STRING),
    "enabled": Field(alarm.c.enabled, PARSE_BOOLEAN),
    "repeat_actions": Field(alarm.c.repeat_actions, PARSE_BOOLEAN),
    "severity": _severity(alarm.c.severity),
    "timestamp": Field(alarm.c.changed_us, time_us),
    "state_timestamp": Field(alarm.c.state_us, time_us),
}
ALARM_QUERY_FIELDS = {**ALARM_FIELDS, **_string_fields(alarm.c.description, alarm.c.state_reason)}
# `detail` is excluded, because filters could reveal its hidden secrets bit by bit.
CHANGE_FIELDS: Mapping[str, Field] = {
    "event_id": Field(change.c.id, PARSE_STRING),
    **_string_fields(change.c.alarm_id, change.c.on_behalf_of, change.c.project_id),
    **_string_fields(change.c.user_id, change.c.type),
    "timestamp": Field(change.c.changed_us, time_us),
    "severity": _severity(change.c.severity),
}


def parse_filters(query: Query) -> list[QueryFilter]:
    """Pair up `q.field`, `q.op` and `q.value` by position, or raise Fault 400."""
    values_by_part: dict[str, list[str]] = {"field": [], "op": [], "value": [], "type": []}
    for name, value in query.fields:
        start, _, part = name.partition(".")
        if start == "q" and part in values_by_part:
            values_by_part[part].append(value)
        elif start == "q":
            raise bad_request(f'Unknown argument: "{name[:80]}"')
    fields, ops, values, types = values_by_part.values()
    count = len(fields)
    if len(values) != count or not {len(ops), len(types)} <= {0, count}:
        raise bad_request(
            "Each q.field requires a q.value; q.op and q.type must be given for all fields or "
            "for none"
        )
    if count > LEAVES_MAX:
        raise bad_request(f"At most {LEAVES_MAX} q.field parameters are allowed")
    return [
        QueryFilter(*parts) for parts in zip(fields, ops or ["eq"] * count, values, strict=True)
    ]


def filter_condition(
    tree: Any, fields: Mapping[str, Field], project_field: str, project_id: str | None
) -> Condition:
    """Translate a JSON filter into an SQL condition.

    If `project_id` is set, the filter may not name another project in `project_field`.

    Raises:
        Fault: 400 if invalid, 401 for another project, or 501 for the `=~` operator.
    """
    count = 0

    def leaf(compare: Callable[[Field, str, Any], Condition], comparison: Any) -> Condition:
        nonlocal count
        count += 1
        if not isinstance(comparison, dict) or len(comparison) != 1 or count > LEAVES_MAX:
            raise _invalid_filter(
                f"each comparison must have one field, and at most {LEAVES_MAX} comparisons "
                "are allowed"
            )
        field_name, value = next(iter(comparison.items()))
        name = str(FIELD_ALIASES.get(field_name, field_name))
        if name not in fields:
            raise _invalid_filter(f"{name[:80]} is not one of {', '.join(fields)}")
        if name == project_field and project_id is not None and value != project_id:
            raise not_authorized("project", str(value))
        return compare(fields[name], name, value)

    def one_of(field: Field, name: str, values: Any) -> Condition:
        if not isinstance(values, list) or not 1 <= len(values) <= VALUES_MAX:
            raise _invalid_filter(f'"in" takes a list of 1 to {VALUES_MAX} values')
        return field.column.in_([field.read(name, value) for value in values])

    def part(node: Any, depth: int) -> Condition:
        if depth > DEPTH_MAX:
            raise _invalid_filter(f"at most {DEPTH_MAX} nesting levels are allowed")
        if not isinstance(node, dict) or len(node) != 1:
            raise _invalid_filter("each expression must be an object with one operator")
        op, rest = next(iter(node.items()))
        op = op.lower()
        if op in {"and", "or"}:
            if not isinstance(rest, list) or len(rest) < 2:
                raise _invalid_filter(f'"{op}" requires a list of at least two expressions')
            conditions = [part(child, depth + 1) for child in rest]
            return sa.and_(*conditions) if op == "and" else sa.or_(*conditions)
        if op == "not":
            return sa.not_(part(rest, depth + 1))
        if op == "in":
            return leaf(one_of, rest)
        if op == "=~":
            raise not_implemented('The operator "=~" is not supported: use "=", "in" or "<".')
        if op not in COMPARISONS:
            raise _invalid_filter(f"{op[:80]} is not a valid operator")
        return leaf(partial(_comparison, op), rest)

    return part(tree, 0)


def _comparison(op: str, field: Field, name: str, operand: Any) -> Any:
    value = field.read(name, operand)
    if isinstance(value, bool) and op not in {"=", "!="}:
        raise _invalid_filter(f"{name} supports only equality comparisons")
    return COMPARISONS[op](field.column, value)


def _invalid_filter(reason: str) -> Exception:
    return bad_request(f"Filter expression not valid: {reason}")


def read_json(name: str, value: Any) -> Any:
    """Decode JSON embedded in a string, or raise Fault 400."""
    try:
        return decode_json(value.encode())
    except (AttributeError, ValueError):
        raise bad_request(f"{name} expression not valid: no JSON value could be decoded") from None


def parse_order_by(order_by: Any, fields: Mapping[str, Field]) -> Iterator[tuple[str, bool]]:
    """Yield (field, descending) pairs from `[{"name": "asc"}, …]`, or raise Fault 400."""
    if not isinstance(order_by, list) or len(order_by) > len(fields):
        raise bad_request("Order-by expression not valid: expected a list of objects")
    for item in order_by:
        is_pair = isinstance(item, dict) and len(item) == 1
        name, direction = next(iter(item.items())) if is_pair else ("", "")
        name = FIELD_ALIASES.get(name, name)
        if name not in fields or str(direction).lower() not in {"asc", "desc"}:
            raise bad_request(f"Order-by expression not valid: {str(item)[:80]}")
        yield name, str(direction).lower() == "desc"


def parse_sorts(query: Query, fields: Mapping[str, Field]) -> Iterator[tuple[str, bool]]:
    """Yield (field, descending) pairs from `sort=name:asc`, or raise Fault 400."""
    expected = "a pair of sort key and sort dir combined with ':', of which 'asc' is the default"
    for value in query.values("sort"):
        name, _, direction = value.partition(":")
        if name not in fields or direction not in {"", "asc", "desc"}:
            reason = f"It should be {expected}; the keys are: {', '.join(fields)}"
            raise invalid("sort", value, reason)
        yield name, direction == "desc"


def sort_order(
    sorts: Iterable[tuple[str, bool]], fields: Mapping[str, Field], unique: Column
) -> list[SortKey]:
    """Return the order for (field, descending) pairs. The default is newest first."""
    pairs = dict(sorts) or {"timestamp": True}
    order = [SortKey(fields[name].column, descending) for name, descending in pairs.items()]
    return [*order, SortKey(unique, order[-1].descending)]
