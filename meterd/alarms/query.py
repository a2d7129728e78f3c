"""What may be asked of alarms and of their history, as conditions of SQL: `q.field=…` of lists, and Aodh's small language of JSON."""

from __future__ import annotations

import datetime as dt
import operator
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.api.body import decoded
from core.api.fault import bad_request
from core.api.query import Query
from meterd.alarms.attribute import flag, text
from meterd.alarms.definition import SEVERITIES
from meterd.alarms.fault import invalid, not_authorized, not_built
from meterd.tables.alarm import alarm, change

Read = Callable[[str, Any], Any]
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
DEPTH_MAX = 20  # SQLite reads not many more parentheses within each other
VALUES_MAX = 500
OTHER_NAMES = {"user": "user_id", "project": "project_id"}


class Field(NamedTuple):
    """An attribute by which one may ask and sort."""

    column: sa.ColumnElement[Any]
    read: Read


class QueryFilter(NamedTuple):
    """One `q` of a list: `op` is as the client wrote it."""

    field: str
    op: str
    value: str


def time_us(name: str, value: Any) -> int:
    """ISO 8601, in UTC when it does not say."""
    try:
        found = dt.datetime.fromisoformat(value)
        aware = found if found.tzinfo else found.replace(tzinfo=dt.UTC)
        return (aware - dt.datetime.fromtimestamp(0, dt.UTC)) // dt.timedelta(microseconds=1)
    except (TypeError, ValueError, OverflowError):
        raise invalid(name, value, "Failed to parse the timestamp value.") from None


WORDS: Read = text(1024)
_RANK = {name: place for place, name in enumerate(SEVERITIES)}


def _texts(table: sa.Table, *names: str) -> dict[str, Field]:
    return {name: Field(table.c[name], WORDS) for name in names}


def _rank(name: str, value: Any) -> int:
    if not isinstance(value, str) or value not in _RANK:
        raise invalid(name, value, f"Value should be one of: {', '.join(SEVERITIES)}")
    return _RANK[value]


def _severity(table: sa.Table) -> Field:
    """By what it means, not by its letters."""
    return Field(sa.case(_RANK, value=table.c.severity, else_=0), _rank)


ALARM_FIELDS: Mapping[str, Field] = {
    "alarm_id": Field(alarm.c.id, WORDS),
    **_texts(alarm, "name", "type", "user_id", "project_id", "state"),
    "enabled": Field(alarm.c.enabled, flag),
    "repeat_actions": Field(alarm.c.repeat_actions, flag),
    "severity": _severity(alarm),
    "timestamp": Field(alarm.c.changed_us, time_us),
    "state_timestamp": Field(alarm.c.state_us, time_us),
}
ALARM_MORE = {**ALARM_FIELDS, **_texts(alarm, "description", "state_reason")}
CHANGE_FIELDS: Mapping[
    str, Field
] = {  # not `detail`: questions would tell bit by bit what is hidden in it
    "event_id": Field(change.c.id, WORDS),
    **_texts(change, "alarm_id", "on_behalf_of", "project_id", "user_id", "type"),
    "timestamp": Field(change.c.changed_us, time_us),
    "severity": _severity(change),
}


def asked(query: Query) -> list[QueryFilter]:
    """What `q.field`, `q.op` and `q.value` say, which belong together by their order. Raises Fault 400."""
    given: dict[str, list[str]] = {"field": [], "op": [], "value": [], "type": []}
    for name, value in query.fields:
        start, _, part = name.partition(".")
        if start == "q" and part in given:
            given[part].append(value)
        elif start == "q":
            raise bad_request(f'Unknown argument: "{name[:80]}"')
    count = len(given["field"])
    if len(given["value"]) != count or not {len(given["op"]), len(given["type"])} <= {0, count}:
        raise bad_request("Each q.field needs a q.value, and q.op and q.type for all or for none")
    if count > LEAVES_MAX:
        raise bad_request(f"There are at most {LEAVES_MAX} q.field")
    ops = given["op"] or ["eq"] * count
    return [QueryFilter(*one) for one in zip(given["field"], ops, given["value"], strict=True)]


def filtered(tree: Any, fields: Mapping[str, Field], own: str, project_id: str | None) -> Condition:
    """A filter as a condition. Who is limited to a project may name no other in the field `own`. Raises Fault 400, 401, 501."""
    count = 0

    def leaf(compare: Callable[[Any, Any], Any], given: Any) -> Condition:
        nonlocal count
        count += 1
        if not isinstance(given, dict) or len(given) != 1 or count > LEAVES_MAX:
            raise _wrong(f"a comparison has one field, and there are at most {LEAVES_MAX}")
        said, value = next(iter(given.items()))
        name = str(OTHER_NAMES.get(said, said))
        if name not in fields:
            raise _wrong(f"{name[:80]} is none of {', '.join(fields)}")
        if name == own and project_id is not None and value != project_id:
            raise not_authorized("project", str(value))
        found: Condition = compare(fields[name], (name, value))
        return found

    def one_of(field: Field, given: tuple[str, Any]) -> Any:
        name, values = given
        if not isinstance(values, list) or not 1 <= len(values) <= VALUES_MAX:
            raise _wrong(f'"in" takes a list of 1 to {VALUES_MAX} values')
        return field.column.in_([field.read(name, value) for value in values])

    def part(given: Any, depth: int) -> Condition:
        if depth > DEPTH_MAX:
            raise _wrong(f"there are at most {DEPTH_MAX} levels")
        if not isinstance(given, dict) or len(given) != 1:
            raise _wrong("each part is an object with one operator")
        word, rest = next(iter(given.items()))
        word = word.lower()
        if word in {"and", "or"}:
            if not isinstance(rest, list) or len(rest) < 2:
                raise _wrong(f'"{word}" takes a list of two or more')
            several = [part(one, depth + 1) for one in rest]
            return sa.and_(*several) if word == "and" else sa.or_(*several)
        if word == "not":
            return sa.not_(part(rest, depth + 1))
        if word == "in":
            return leaf(one_of, rest)
        if word == "=~":
            raise not_built('The operator "=~" is not built: ask with "=", "in" or "<".')
        if word not in COMPARISONS:
            raise _wrong(f"{word[:80]} is no operator")
        return leaf(partial(_compared, word), rest)

    return part(tree, 0)


def _compared(word: str, field: Field, given: tuple[str, Any]) -> Any:
    value = field.read(*given)
    if isinstance(value, bool) and word not in {"=", "!="}:
        raise _wrong(f"{given[0]} is neither less nor greater than another")
    return COMPARISONS[word](field.column, value)


def _wrong(why: str) -> Exception:
    return bad_request(f"Filter expression not valid: {why}")


def read_json(name: str, value: Any) -> Any:
    """JSON within a text. Raises Fault 400."""
    try:
        return decoded(value.encode())
    except (AttributeError, ValueError):
        raise bad_request(f"{name} expression not valid: it is no JSON") from None


def order(given: Any, fields: Mapping[str, Field]) -> Iterator[tuple[str, bool]]:
    """Names of fields, and whether the greatest come first: `[{"name": "asc"}, …]`. Raises Fault 400."""
    if not isinstance(given, list) or len(given) > len(fields):
        raise bad_request("Order-by expression not valid: it is a list of objects")
    for one in given:
        name, way = next(iter(one.items())) if isinstance(one, dict) and len(one) == 1 else ("", "")
        name = OTHER_NAMES.get(name, name)
        if name not in fields or str(way).lower() not in {"asc", "desc"}:
            raise bad_request(f"Order-by expression not valid: {str(one)[:80]}")
        yield name, str(way).lower() == "desc"


def sorts(query: Query, fields: Mapping[str, Field]) -> Iterator[tuple[str, bool]]:
    """The same of a list's `sort=name:asc`. Raises Fault 400."""
    for field, value in query.fields:
        name, _, way = value.partition(":")
        if field == "sort" and (name not in fields or way not in {"", "asc", "desc"}):
            told = (
                "a pair of sort key and sort dir combined with ':', of which 'asc' is the default"
            )
            raise invalid("sort", value, f"It should be {told}; the keys are: {', '.join(fields)}")
        if field == "sort":
            yield name, way == "desc"
