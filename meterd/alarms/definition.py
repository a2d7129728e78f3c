"""Validation of alarm definitions, with Aodh's defaults. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from core.api.body import decode_json
from core.api.fault import bad_request
from core.sql.rows import Row
from meterd.alarms import event_types, time_constraints
from meterd.alarms.attribute import (
    Attribute,
    boolean,
    choice,
    integer,
    list_of,
    number,
    parse_attributes,
    string,
)
from meterd.alarms.fault import invalid

OK, ALARM, UNKNOWN = "ok", "alarm", "insufficient data"
STATES = (OK, ALARM, UNKNOWN)
SEVERITIES = ("low", "moderate", "critical")
ACTIONS = {state: state.replace(" ", "_") + "_actions" for state in STATES}
ACTIONS_MAX = 10  # Per state.
ACTION_CHARS_MAX = 2048
YEAR_S = 365 * time_constraints.DAY_S
QUERY_CHARS_MAX = 8192
METRICS_MAX = 100
EVENT_CONDITIONS_MAX = 20
CONSTRAINTS_MAX = 20
DEPTH_MAX = 5  # Nesting depth of composite rules.
# Per composite rule, because each one queries its statistics at every evaluation.
BASIC_RULES_MAX = 20

RESOURCES = "gnocchi_resources_threshold"
BY_METRICS = "gnocchi_aggregation_by_metrics_threshold"
BY_RESOURCES = "gnocchi_aggregation_by_resources_threshold"
PROMETHEUS, EVENT, COMPOSITE = "prometheus", "event", "composite"
MEMBER_HEALTH = "loadbalancer_member_health"
TYPES = (RESOURCES, BY_METRICS, BY_RESOURCES, PROMETHEUS, EVENT, COMPOSITE, MEMBER_HEALTH)
NON_METRIC_TYPES = (EVENT, MEMBER_HEALTH)  # Alarm types that do not query metrics.

_BASIC_METHODS = ("mean", "sum", "last", "max", "min", "std", "median", "first", "count")
_AGGREGATIONS = (*_BASIC_METHODS, *(f"{percent}pct" for percent in range(1, 100)))
AGGREGATIONS = frozenset(_AGGREGATIONS) | {f"rate:{method}" for method in _AGGREGATIONS}


def aggregation(name: str, value: Any) -> str:
    """Validate an aggregation method name, or raise Fault 400."""
    if not isinstance(value, str) or value not in AGGREGATIONS:
        method_names = ", ".join(_BASIC_METHODS)
        message = (
            f"aggregation_method should be one of {method_names}, 1pct to 99pct, optionally "
            "prefixed with rate:"
        )
        raise invalid(name, value, message)
    return value


def search(name: str, value: Any) -> str:
    """Validate a resource query, which is a JSON object encoded as a string."""
    query_text = string(QUERY_CHARS_MAX)(name, value)
    with contextlib.suppress(ValueError):
        if isinstance(decode_json(query_text.encode()), dict):
            return str(query_text)
    raise invalid(name, value, "It should be a JSON object.")


_COMPARISON_ATTRIBUTES = {
    "comparison_operator": Attribute(choice("lt", "le", "eq", "ne", "ge", "gt"), "eq"),
    "threshold": Attribute(number),
}
_METRIC_ATTRIBUTES = {
    **_COMPARISON_ATTRIBUTES,
    "aggregation_method": Attribute(aggregation),
    "evaluation_periods": Attribute(integer(1, 100), 1),
    "granularity": Attribute(integer(1, YEAR_S), 60),
}
_NAME = Attribute(string(255, 1))
THRESHOLDS = {
    RESOURCES: {
        **_METRIC_ATTRIBUTES,
        "metric": _NAME,
        "resource_id": _NAME,
        "resource_type": _NAME,
    },
    BY_METRICS: {**_METRIC_ATTRIBUTES, "metrics": Attribute(list_of(string(64, 1), METRICS_MAX))},
    BY_RESOURCES: {
        **_METRIC_ATTRIBUTES,
        "metric": _NAME,
        "query": Attribute(search),
        "resource_type": _NAME,
    },
    PROMETHEUS: {**_COMPARISON_ATTRIBUTES, "query": Attribute(string(QUERY_CHARS_MAX, 1))},
}

_POOL = dict.fromkeys(("pool_id", "stack_id", "autoscaling_group_id"), _NAME)

CONDITION = {
    "field": Attribute(string(255, 1)),
    "op": Attribute(choice("lt", "le", "eq", "ne", "ge", "gt"), "eq"),
    "value": Attribute(string(1024)),
    "type": Attribute(choice("string", "integer", "float", "boolean", ""), ""),
}


def condition(name: str, value: Any) -> Row:
    """Parse one condition of an event rule's query, or raise Fault 400."""
    parsed = parse_attributes(CONDITION, value, name)
    if any(
        not (char.isascii() and char.isalnum()) and char not in ".',_-" for char in parsed["field"]
    ):
        raise invalid("field", parsed["field"], "Query value or traits invalid.")
    convert_typed(parsed["value"], parsed["type"])
    return parsed


def convert_typed(value: str, kind: str) -> Any:
    """Convert a condition's value to its declared type, or raise Fault 400."""
    try:
        if kind == "integer":
            return int(value)
        if kind == "float":
            return float(value)
        return boolean("value", value) if kind == "boolean" else value
    except ValueError:
        message = f"Unable to convert the value {value[:80]} to the expected data type {kind}."
        raise bad_request(message) from None


_EVENT = {
    "event_type": Attribute(string(255), "*"),
    "query": Attribute(list_of(condition, EVENT_CONDITIONS_MAX), []),
}


def composite(name: str, value: Any) -> Row:
    """Parse a composite rule: `{"and" or "or": [rule, …]}`.

    Each element is a threshold rule with a `type`, or another composite rule.
    """
    parsed = _parse_subrule(name, value, 1)
    if sum(1 for _ in basic_rules(parsed)) > BASIC_RULES_MAX:
        raise bad_request(f"A composite rule can have at most {BASIC_RULES_MAX} threshold rules")
    return parsed


def _parse_subrule(name: str, value: Any, depth: int) -> Row:
    if not isinstance(value, dict) or depth > DEPTH_MAX:
        message = "It should be an object nested at most five levels deep"
        raise bad_request(f"Invalid input composite rule: {str(value)[:80]}. {message}")
    if len(value) != 1:
        kind = value.get("type")
        if not kind:
            raise bad_request("type must be set in every rule")
        if not isinstance(kind, str) or kind not in THRESHOLDS:
            message = f"should be one of: {', '.join(sorted(THRESHOLDS))}"
            raise bad_request(
                f"Unsupported sub-rule type :{str(kind)[:80]} in composite rule, {message}"
            )
        rest = {key: item for key, item in value.items() if key != "type"}
        return {**parse_attributes(THRESHOLDS[kind], rest, name), "type": kind}
    operator, parts = next(iter(value.items()))
    if operator not in {"and", "or"}:
        raise bad_request('Threshold rules should be combined with "and" or "or"')
    if not isinstance(parts, list) or not 1 <= len(parts) <= BASIC_RULES_MAX:
        message = f'"{operator}" takes a list of 1 to {BASIC_RULES_MAX} rules'
        raise bad_request(f"Invalid input composite rule: {message}")
    return {operator: [_parse_subrule(name, part, depth + 1) for part in parts]}


def basic_rules(rule: Row) -> Iterator[Row]:
    """Yield the threshold rules of a composite rule, in order."""
    if "type" in rule:
        yield rule
        return
    for parts in rule.values():
        for part in parts:
            yield from basic_rules(part)


def constraint(name: str, value: Any) -> Row:
    """Parse a time constraint, validating its cron schedule and time zone."""
    parsed = parse_attributes(CONSTRAINT, value, name)
    try:
        time_constraints.schedule(parsed["start"])
    except ValueError as error:
        raise invalid("start", parsed["start"], f"It should be in cron format: {error}.") from None
    try:
        time_constraints.zone(parsed["timezone"])
    except ValueError as error:
        raise bad_request(str(error)) from None
    if not parsed["description"]:
        start, duration = parsed["start"], parsed["duration"]
        parsed["description"] = f"Time constraint at {start} lasting for {duration} seconds"
    return parsed


CONSTRAINT = {
    "name": _NAME,
    "description": Attribute(string(1024), ""),
    "start": Attribute(string(255, 1)),
    "duration": Attribute(integer(0, YEAR_S)),
    "timezone": Attribute(string(64), ""),
}


def ignored(name: str, value: Any) -> None:
    """Discard a read-only attribute that clients may echo from a response."""
    del name, value


def unvalidated(name: str, value: Any) -> Any:
    """Return a rule unparsed; it is parsed once the alarm's type is known."""
    del name
    return value


_ACTION_LIST = Attribute(list_of(string(ACTION_CHARS_MAX, 1), ACTIONS_MAX), [])
ALARM_ATTRIBUTES = {
    "name": _NAME,
    "description": Attribute(string(1024), ""),
    "enabled": Attribute(boolean, True),
    **dict.fromkeys(ACTIONS.values(), _ACTION_LIST),
    "repeat_actions": Attribute(boolean, False),
    "type": Attribute(choice(*TYPES)),
    "time_constraints": Attribute(list_of(constraint, CONSTRAINTS_MAX), []),
    "project_id": Attribute(string(64), ""),
    "user_id": Attribute(string(64), ""),
    "state": Attribute(choice(*STATES), UNKNOWN),
    "severity": Attribute(choice(*SEVERITIES), "low"),
    **dict.fromkeys(
        ("alarm_id", "timestamp", "state_timestamp", "state_reason", "evaluate_timestamp"),
        Attribute(ignored, None),
    ),
    **{f"{kind}_rule": Attribute(unvalidated, None) for kind in TYPES},
}


def parse_alarm(body: Any) -> Row:
    """Parse an alarm definition into table columns, or raise Fault 400.

    `project_id` and `user_id` are empty if they are not given.
    """
    parsed = parse_attributes(ALARM_ATTRIBUTES, body)
    kind = parsed["type"]
    rules = {alarm_type: parsed.pop(f"{alarm_type}_rule") for alarm_type in TYPES}
    if rules[kind] is None:
        raise bad_request(f"{kind}_rule must be set for {kind} type alarm")
    others = [
        alarm_type for alarm_type in TYPES if alarm_type != kind and rules[alarm_type] is not None
    ]
    if others:
        raise bad_request(f"{kind}_rule and {others[0]}_rule cannot be set at the same time")
    names = [time_constraint["name"] for time_constraint in parsed["time_constraints"]]
    if len(set(names)) < len(names):
        raise bad_request("Time constraint names must be unique for a given alarm.")
    rule = _parse_rule(kind, rules[kind])
    columns = ("name", "enabled", "repeat_actions", "type", "time_constraints")
    return {
        **{name: parsed[name] for name in (*columns, "project_id", "user_id", "state", "severity")},
        "description": parsed["description"] or _description(kind, rule),
        # Deduplicate the URLs, preserving their order.
        "actions": {state: list(dict.fromkeys(parsed[name])) for state, name in ACTIONS.items()},
        "rule": rule,
    }


def _parse_rule(kind: str, raw_rule: Any) -> Row:
    if kind == MEMBER_HEALTH:
        return parse_attributes(_POOL, raw_rule, f"{kind}_rule")
    if kind == COMPOSITE:
        return composite("composite_rule", raw_rule)
    if kind == EVENT:
        return _event_rule(raw_rule)
    return parse_attributes(THRESHOLDS[kind], raw_rule, f"{kind}_rule")


def _event_rule(raw_rule: Any) -> Row:
    """Parse an event rule, raising Fault 400 if its event type is unknown.

    Aodh's tests require three kinds of rule to be accepted even if they can never match: a type
    without a dot, a known type without its `.end` suffix, and an unknown trait. The alarm's state
    reason later explains why it cannot fire.
    """
    rule = parse_attributes(_EVENT, raw_rule, "event_rule")
    event_type = rule["event_type"]
    if "." in event_type and not any(
        map(event_types.matching_sources, (event_type, f"{event_type}.end"))
    ):
        known_types = sorted(
            {name for source in event_types.KINDS.values() for name in source.types.values()}
        )
        message = f"Unknown event type. Supported types: {', '.join(known_types)}"
        raise invalid("event_type", event_type, message)
    return rule


def _description(kind: str, rule: Row) -> str:
    if kind == EVENT:
        return f"Alarm when {rule['event_type']} event occurred."
    return f"{kind} alarm rule"
