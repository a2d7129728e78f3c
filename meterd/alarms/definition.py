"""What somebody says of an alarm, checked, and with Aodh's defaults. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from core.api.body import decoded
from core.api.fault import bad_request
from core.sql.rows import Row
from meterd.alarms import event_types, time_constraints
from meterd.alarms.attribute import (
    Attribute,
    choice,
    flag,
    integer,
    number,
    parse_attributes,
    several,
    text,
)
from meterd.alarms.fault import invalid

OK, ALARM, UNKNOWN = "ok", "alarm", "insufficient data"
STATES = (OK, ALARM, UNKNOWN)
SEVERITIES = ("low", "moderate", "critical")
ACTIONS = {state: state.replace(" ", "_") + "_actions" for state in STATES}
ACTIONS_MAX = 10  # for each state
ACTION_CHARS_MAX = 2048
YEAR_S = 365 * time_constraints.DAY_S
QUERY_CHARS_MAX = 8192
METRICS_MAX = 100
EVENT_CONDITIONS_MAX = 20
CONSTRAINTS_MAX = 20
DEPTH_MAX = 5  # of composite rules within each other
BASIC_RULES_MAX = 20  # of a composite one: each asks for its statistics each time

RESOURCES = "gnocchi_resources_threshold"
BY_METRICS = "gnocchi_aggregation_by_metrics_threshold"
BY_RESOURCES = "gnocchi_aggregation_by_resources_threshold"
PROMETHEUS, EVENT, COMPOSITE = "prometheus", "event", "composite"
MEMBER_HEALTH = "loadbalancer_member_health"
TYPES = (RESOURCES, BY_METRICS, BY_RESOURCES, PROMETHEUS, EVENT, COMPOSITE, MEMBER_HEALTH)
UNMEASURED = (EVENT, MEMBER_HEALTH)  # they ask nothing of metrics

_PLAIN = ("mean", "sum", "last", "max", "min", "std", "median", "first", "count")
_AGGREGATIONS = (*_PLAIN, *(f"{percent}pct" for percent in range(1, 100)))
AGGREGATIONS = frozenset(_AGGREGATIONS) | {f"rate:{one}" for one in _AGGREGATIONS}


def aggregation(name: str, value: Any) -> str:
    """One that metrics may have."""
    if not isinstance(value, str) or value not in AGGREGATIONS:
        known = ", ".join(_PLAIN)
        told = f"aggregation_method should be one of {known}, 1pct to 99pct, each also after rate:"
        raise invalid(name, value, told)
    return value


def search(name: str, value: Any) -> str:
    """A query for resources: JSON as text."""
    found = text(QUERY_CHARS_MAX)(name, value)
    with contextlib.suppress(ValueError):
        if isinstance(decoded(found.encode()), dict):
            return str(found)
    raise invalid(name, value, "It should be an object of JSON.")


_COMPARED = {
    "comparison_operator": Attribute(choice("lt", "le", "eq", "ne", "ge", "gt"), "eq"),
    "threshold": Attribute(number),
}
_MEASURED = {
    **_COMPARED,
    "aggregation_method": Attribute(aggregation),
    "evaluation_periods": Attribute(integer(1, 100), 1),
    "granularity": Attribute(integer(1, YEAR_S), 60),
}
_NAME = Attribute(text(255, 1))
THRESHOLDS = {
    RESOURCES: {**_MEASURED, "metric": _NAME, "resource_id": _NAME, "resource_type": _NAME},
    BY_METRICS: {**_MEASURED, "metrics": Attribute(several(text(64, 1), METRICS_MAX))},
    BY_RESOURCES: {
        **_MEASURED,
        "metric": _NAME,
        "query": Attribute(search),
        "resource_type": _NAME,
    },
    PROMETHEUS: {**_COMPARED, "query": Attribute(text(QUERY_CHARS_MAX, 1))},
}

_POOL = dict.fromkeys(("pool_id", "stack_id", "autoscaling_group_id"), _NAME)

CONDITION = {
    "field": Attribute(text(255, 1)),
    "op": Attribute(choice("lt", "le", "eq", "ne", "ge", "gt"), "eq"),
    "value": Attribute(text(1024)),
    "type": Attribute(choice("string", "integer", "float", "boolean", ""), ""),
}


def condition(name: str, value: Any) -> Row:
    """What an event is to have."""
    found = parse_attributes(CONDITION, value, name)
    if any(
        not (char.isascii() and char.isalnum()) and char not in ".',_-" for char in found["field"]
    ):
        raise invalid("field", found["field"], "Query value or traits invalid.")
    typed(found["value"], found["type"])
    return found


def typed(value: str, kind: str) -> Any:
    """A value as its type says. Raises Fault 400."""
    try:
        if kind == "integer":
            return int(value)
        if kind == "float":
            return float(value)
        return flag("value", value) if kind == "boolean" else value
    except ValueError:
        told = f"Unable to convert the value {value[:80]} to the expected data type {kind}."
        raise bad_request(told) from None


_EVENT = {
    "event_type": Attribute(text(255), "*"),
    "query": Attribute(several(condition, EVENT_CONDITIONS_MAX), []),
}


def composite(name: str, value: Any) -> Row:
    """`{"and" or "or": [rule, …]}` of rules that have a `type`, or are such ones themselves."""
    found = _part(name, value, 1)
    if sum(1 for _ in basic_rules(found)) > BASIC_RULES_MAX:
        raise bad_request(f"A composite rule has at most {BASIC_RULES_MAX} threshold rules")
    return found


def _part(name: str, value: Any, depth: int) -> Row:
    if not isinstance(value, dict) or depth > DEPTH_MAX:
        told = "It should be an object, within at most five others"
        raise bad_request(f"Invalid input composite rule: {str(value)[:80]}. {told}")
    if len(value) != 1:
        kind = value.get("type")
        if not kind:
            raise bad_request("type must be set in every rule")
        if not isinstance(kind, str) or kind not in THRESHOLDS:
            told = f"should be one of: {', '.join(sorted(THRESHOLDS))}"
            raise bad_request(
                f"Unsupported sub-rule type :{str(kind)[:80]} in composite rule, {told}"
            )
        rest = {key: one for key, one in value.items() if key != "type"}
        return {**parse_attributes(THRESHOLDS[kind], rest, name), "type": kind}
    word, parts = next(iter(value.items()))
    if word not in {"and", "or"}:
        raise bad_request('Threshold rules should be combined with "and" or "or"')
    if not isinstance(parts, list) or not 1 <= len(parts) <= BASIC_RULES_MAX:
        told = f'"{word}" takes a list of 1 to {BASIC_RULES_MAX} rules'
        raise bad_request(f"Invalid input composite rule: {told}")
    return {word: [_part(name, one, depth + 1) for one in parts]}


def basic_rules(rule: Row) -> Iterator[Row]:
    """The threshold rules of a composite one, in the order in which they stand."""
    if "type" in rule:
        yield rule
        return
    for parts in rule.values():
        for one in parts:
            yield from basic_rules(one)


def constraint(name: str, value: Any) -> Row:
    """A window of time."""
    found = parse_attributes(CONSTRAINT, value, name)
    try:
        time_constraints.schedule(found["start"])
    except ValueError as error:
        raise invalid("start", found["start"], f"It should be in cron format: {error}.") from None
    try:
        time_constraints.zone(found["timezone"])
    except ValueError as error:
        raise bad_request(str(error)) from None
    if not found["description"]:
        start, duration = found["start"], found["duration"]
        found["description"] = f"Time constraint at {start} lasting for {duration} seconds"
    return found


CONSTRAINT = {
    "name": _NAME,
    "description": Attribute(text(1024), ""),
    "start": Attribute(text(255, 1)),
    "duration": Attribute(integer(0, YEAR_S)),
    "timezone": Attribute(text(64), ""),
}


def ignored(name: str, value: Any) -> None:
    """What answers have and requests may give back: it is not the client's to say."""
    del name, value


def as_it_is(name: str, value: Any) -> Any:
    """A rule, which is read when its type is known."""
    del name
    return value


_ACTION_LIST = Attribute(several(text(ACTION_CHARS_MAX, 1), ACTIONS_MAX), [])
ALARM_ATTRIBUTES = {
    "name": _NAME,
    "description": Attribute(text(1024), ""),
    "enabled": Attribute(flag, True),
    **dict.fromkeys(ACTIONS.values(), _ACTION_LIST),
    "repeat_actions": Attribute(flag, False),
    "type": Attribute(choice(*TYPES)),
    "time_constraints": Attribute(several(constraint, CONSTRAINTS_MAX), []),
    "project_id": Attribute(text(64), ""),
    "user_id": Attribute(text(64), ""),
    "state": Attribute(choice(*STATES), UNKNOWN),
    "severity": Attribute(choice(*SEVERITIES), "low"),
    **dict.fromkeys(
        ("alarm_id", "timestamp", "state_timestamp", "state_reason", "evaluate_timestamp"),
        Attribute(ignored, None),
    ),
    **{f"{kind}_rule": Attribute(as_it_is, None) for kind in TYPES},
}


def alarm(given: Any) -> Row:
    """Columns of an alarm, with `project_id` and `user_id` empty when they are not said. Raises Fault 400."""
    found = parse_attributes(ALARM_ATTRIBUTES, given)
    kind = found["type"]
    rules = {one: found.pop(f"{one}_rule") for one in TYPES}
    if rules[kind] is None:
        raise bad_request(f"{kind}_rule must be set for {kind} type alarm")
    others = [one for one in TYPES if one != kind and rules[one] is not None]
    if others:
        raise bad_request(f"{kind}_rule and {others[0]}_rule cannot be set at the same time")
    names = [one["name"] for one in found["time_constraints"]]
    if len(set(names)) < len(names):
        raise bad_request("Time constraint names must be unique for a given alarm.")
    rule = _rule(kind, rules[kind])
    columns = ("name", "enabled", "repeat_actions", "type", "time_constraints")
    return {
        **{name: found[name] for name in (*columns, "project_id", "user_id", "state", "severity")},
        "description": found["description"] or _description(kind, rule),
        # each address once, in the order in which they came
        "actions": {state: list(dict.fromkeys(found[name])) for state, name in ACTIONS.items()},
        "rule": rule,
    }


def _rule(kind: str, given: Any) -> Row:
    if kind == MEMBER_HEALTH:
        return parse_attributes(_POOL, given, f"{kind}_rule")
    if kind == COMPOSITE:
        return composite("composite_rule", given)
    if kind == EVENT:
        return _event_rule(given)
    return parse_attributes(THRESHOLDS[kind], given, f"{kind}_rule")


def _event_rule(given: Any) -> Row:
    """Types of other clouds are refused. Any mere word, a type without its end and any trait is taken, as Aodh's own tests demand: the alarm's reason tells."""
    rule = parse_attributes(_EVENT, given, "event_rule")
    wanted = rule["event_type"]
    if "." in wanted and not any(map(event_types.kinds_of, (wanted, f"{wanted}.end"))):
        known = sorted({name for one in event_types.KINDS.values() for name in one.types.values()})
        told = f"This cloud has no such events. It has: {', '.join(known)}"
        raise invalid("event_type", wanted, told)
    return rule


def _description(kind: str, rule: Row) -> str:
    if kind == EVENT:
        return f"Alarm when {rule['event_type']} event occurred."
    return f"{kind} alarm rule"
