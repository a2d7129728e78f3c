"""Validation of alarm definitions, with Aodh's defaults. Pure."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, NotRequired, TypedDict

from core.api.body import decode_json
from core.api.fault import bad_request
from core.api.validation import between, check, length
from ringstack.services.telemetry.alarms import attribute, event_types, time_constraints
from ringstack.services.telemetry.alarms.fault import invalid
from ringstack.services.telemetry.metrics.archive_policy import METHODS, SIMPLE
from ringstack.services.telemetry.tables.alarm import AlarmRule, EventCondition, TimeConstraint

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


def _check_aggregation(method: str) -> None:
    if method not in METHODS:
        message = (
            f"aggregation_method should be one of {', '.join(SIMPLE)}, 1pct to 99pct, "
            "optionally prefixed with rate:"
        )
        raise invalid("aggregation_method", method, message)


def _check_search(query: str) -> None:
    with contextlib.suppress(ValueError):
        if isinstance(decode_json(query.encode()), dict):
            return
    raise ValueError("is not a JSON object")


_Name = Annotated[str, length(1, 255)]
_Text = Annotated[str, length(0, 1024)]
_Operator = Annotated[str, attribute.one_of("lt", "le", "eq", "ne", "ge", "gt")]
_Urls = list[Annotated[str, length(1, ACTION_CHARS_MAX)]]
Duration = Annotated[attribute.WholeNumber, between(0, YEAR_S)]  # In seconds.


class _Comparison(TypedDict):
    comparison_operator: _Operator
    threshold: attribute.Number


class _PrometheusRule(_Comparison):
    query: Annotated[str, length(1, QUERY_CHARS_MAX)]


class _MetricRule(_Comparison):
    aggregation_method: Annotated[str, check(_check_aggregation)]
    evaluation_periods: Annotated[attribute.WholeNumber, between(1, 100)]
    granularity: Annotated[attribute.WholeNumber, between(1, YEAR_S)]


class _ResourceRule(_MetricRule):
    metric: _Name
    resource_id: _Name
    resource_type: _Name


class _ByMetricsRule(_MetricRule):
    metrics: Annotated[list[Annotated[str, length(1, 64)]], length(0, METRICS_MAX)]


class _ByResourcesRule(_MetricRule):
    metric: _Name
    query: Annotated[str, length(0, QUERY_CHARS_MAX), check(_check_search)]
    resource_type: _Name


class _PoolRule(TypedDict):
    pool_id: _Name
    stack_id: _Name
    autoscaling_group_id: _Name


class _EventRule(TypedDict):
    event_type: Annotated[str, length(0, 255)]
    query: Annotated[list[object], length(0, EVENT_CONDITIONS_MAX)]


class _Condition(TypedDict):
    field: _Name
    op: _Operator
    value: _Text
    type: Annotated[str, attribute.one_of("string", "integer", "float", "boolean", "")]


class _Constraint(TypedDict):
    name: _Name
    description: _Text
    start: _Name
    duration: Duration
    timezone: Annotated[str, length(0, 64)]


class _UnparsedAttributes(TypedDict, total=False):
    # Read-only attributes, which clients may echo from a response.
    alarm_id: object
    timestamp: object
    state_timestamp: object
    state_reason: object
    evaluate_timestamp: object
    # A rule is parsed once the alarm's type is known.
    gnocchi_resources_threshold_rule: object
    gnocchi_aggregation_by_metrics_threshold_rule: object
    gnocchi_aggregation_by_resources_threshold_rule: object
    prometheus_rule: object
    event_rule: object
    composite_rule: object
    loadbalancer_member_health_rule: object


class _AlarmBody(_UnparsedAttributes):
    name: _Name
    type: Annotated[str, attribute.one_of(*TYPES)]
    description: NotRequired[_Text]
    enabled: NotRequired[attribute.Boolean]
    ok_actions: NotRequired[_Urls]
    alarm_actions: NotRequired[_Urls]
    insufficient_data_actions: NotRequired[_Urls]
    repeat_actions: NotRequired[attribute.Boolean]
    time_constraints: NotRequired[Annotated[list[object], length(0, CONSTRAINTS_MAX)]]
    project_id: NotRequired[Annotated[str, length(0, 64)]]
    user_id: NotRequired[Annotated[str, length(0, 64)]]
    state: NotRequired[Annotated[str, attribute.one_of(*STATES)]]
    severity: NotRequired[Annotated[str, attribute.one_of(*SEVERITIES)]]


class AlarmDefinition(TypedDict):
    """The columns of an alarm that a client sets."""

    name: str
    description: str
    type: str
    enabled: bool
    repeat_actions: bool
    project_id: str
    user_id: str
    state: str
    severity: str
    actions: dict[str, list[str]]
    rule: AlarmRule
    time_constraints: list[TimeConstraint]


_METRIC_DEFAULTS = {"comparison_operator": "eq", "evaluation_periods": 1, "granularity": 60}
THRESHOLDS: Mapping[str, tuple[type, Mapping[str, object]]] = {  # Body type and defaults.
    RESOURCES: (_ResourceRule, _METRIC_DEFAULTS),
    BY_METRICS: (_ByMetricsRule, _METRIC_DEFAULTS),
    BY_RESOURCES: (_ByResourcesRule, _METRIC_DEFAULTS),
    PROMETHEUS: (_PrometheusRule, {"comparison_operator": "eq"}),
}


def _condition(value: object) -> EventCondition:
    """Parse one condition of an event rule's query, or raise Fault 400."""
    parsed = attribute.parse_attributes(_Condition, value, "query", op="eq", type="")
    if not re.fullmatch(r"[a-zA-Z0-9.',_-]*", parsed["field"]):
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
        return (
            attribute.parse_value(attribute.Boolean, "value", value) if kind == "boolean" else value
        )
    except ValueError:
        message = f"Unable to convert the value {value[:80]} to the expected data type {kind}."
        raise bad_request(message) from None


def _composite(value: object) -> AlarmRule:
    """Parse a composite rule: `{"and" or "or": [rule, …]}`.

    Each element is a threshold rule with a `type`, or another composite rule.
    """
    parsed = _parse_subrule(value, 1)
    if sum(1 for _ in basic_rules(parsed)) > BASIC_RULES_MAX:
        raise bad_request(f"A composite rule can have at most {BASIC_RULES_MAX} threshold rules")
    return parsed


def _parse_subrule(value: object, depth: int) -> AlarmRule:
    if not isinstance(value, dict) or depth > DEPTH_MAX:
        message = "It should be an object nested at most five levels deep"
        raise bad_request(f"Invalid input composite rule: {str(value)[:80]}. {message}")
    if len(value) != 1:
        kind = value.get("type")
        if not kind:
            raise bad_request("type must be set in every rule")
        if not isinstance(kind, str) or kind not in THRESHOLDS:
            subject = f"Unsupported sub-rule type :{str(kind)[:80]} in composite rule"
            raise bad_request(f"{subject}, should be one of: {', '.join(sorted(THRESHOLDS))}")
        rest = {key: item for key, item in value.items() if key != "type"}
        return _parse_rule(kind, rest) | {"type": kind}
    operator, parts = next(iter(value.items()))
    if operator not in {"and", "or"}:
        raise bad_request('Threshold rules should be combined with "and" or "or"')
    if not isinstance(parts, list) or not 1 <= len(parts) <= BASIC_RULES_MAX:
        message = f'"{operator}" takes a list of 1 to {BASIC_RULES_MAX} rules'
        raise bad_request(f"Invalid input composite rule: {message}")
    rules = [_parse_subrule(part, depth + 1) for part in parts]
    return {"and": rules} if operator == "and" else {"or": rules}


def junction_of(rule: AlarmRule) -> tuple[str, list[AlarmRule]]:
    """Return the operator ("and" or "or") and the parts of a composite rule."""
    return ("and", rule["and"]) if "and" in rule else ("or", rule["or"])


def basic_rules(rule: AlarmRule) -> Iterator[AlarmRule]:
    """Yield the threshold rules of a composite rule, in order."""
    if "type" in rule:
        yield rule
        return
    for part in junction_of(rule)[1]:
        yield from basic_rules(part)


def _constraint(value: object) -> TimeConstraint:
    """Parse a time constraint, validating its cron schedule and time zone."""
    parsed = attribute.parse_attributes(
        _Constraint, value, "time_constraints", description="", timezone=""
    )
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


def _actions(state: str, urls: list[str]) -> list[str]:
    """Return a state's distinct action URLs in order, or raise Fault 400 if there are too many."""
    if len(urls) > ACTIONS_MAX:
        name = ACTIONS[state]
        reason = f"{name} count exceeds maximum value {ACTIONS_MAX}"
        raise invalid(name, f"{len(urls)} items", reason)
    return list(dict.fromkeys(urls))


def parse_alarm(raw_body: object) -> AlarmDefinition:
    """Parse an alarm definition into table columns, or raise Fault 400.

    `project_id` and `user_id` are empty if they are not given.
    """
    body = attribute.parse_attributes(_AlarmBody, raw_body)
    urls = {
        OK: body.get("ok_actions", []),
        ALARM: body.get("alarm_actions", []),
        UNKNOWN: body.get("insufficient_data_actions", []),
    }
    actions = {state: _actions(state, urls[state]) for state in STATES}
    constraints = [_constraint(value) for value in body.get("time_constraints", [])]
    kind = body["type"]
    if f"{kind}_rule" not in body:
        raise bad_request(f"{kind}_rule must be set for {kind} type alarm")
    if others := [other for other in TYPES if other != kind and f"{other}_rule" in body]:
        raise bad_request(f"{kind}_rule and {others[0]}_rule cannot be set at the same time")
    if len({constraint["name"] for constraint in constraints}) < len(constraints):
        raise bad_request("Time constraint names must be unique for a given alarm.")
    rule = _parse_rule(kind, body.get(f"{kind}_rule"))
    return {
        "name": body["name"],
        "description": body.get("description") or _description(kind, rule),
        "type": kind,
        "enabled": body.get("enabled", True),
        "repeat_actions": body.get("repeat_actions", False),
        "project_id": body.get("project_id", ""),
        "user_id": body.get("user_id", ""),
        "state": body.get("state", UNKNOWN),
        "severity": body.get("severity", "low"),
        "actions": actions,
        "rule": rule,
        "time_constraints": constraints,
    }


def _parse_rule(kind: str, raw_rule: object) -> AlarmRule:
    if kind == COMPOSITE:
        return _composite(raw_rule)
    if kind == EVENT:
        return _event_rule(raw_rule)
    body_type, defaults = (_PoolRule, {}) if kind == MEMBER_HEALTH else THRESHOLDS[kind]
    rule: AlarmRule = attribute.parse_attributes(body_type, raw_rule, f"{kind}_rule", **defaults)
    return rule


def _event_rule(raw_rule: object) -> AlarmRule:
    """Parse an event rule, raising Fault 400 if its event type is unknown.

    Aodh's tests require three kinds of rule to be accepted even if they can never match: a type
    without a dot, a known type without its `.end` suffix, and an unknown trait. The alarm's state
    reason later explains why it cannot fire.
    """
    rule = attribute.parse_attributes(_EventRule, raw_rule, "event_rule", event_type="*", query=[])
    conditions = [_condition(value) for value in rule["query"]]
    event_type = rule["event_type"]
    patterns = event_type, f"{event_type}.end"
    if "." in event_type and not any(map(event_types.matching_sources, patterns)):
        sources = event_types.KINDS.values()
        known_types = sorted({name for source in sources for name in source.types.values()})
        message = f"Unknown event type. Supported types: {', '.join(known_types)}"
        raise invalid("event_type", event_type, message)
    return {"event_type": event_type, "query": conditions}


def _description(kind: str, rule: AlarmRule) -> str:
    if kind == EVENT:
        return f"Alarm when {rule['event_type']} event occurred."
    return f"{kind} alarm rule"
