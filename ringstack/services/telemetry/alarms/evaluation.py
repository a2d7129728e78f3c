"""Alarm evaluation: the state, Aodh-style reason and data for given statistics. Pure."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from core.json_types import JsonObject
from ringstack.services.telemetry.alarms.definition import (
    ALARM,
    COMPOSITE,
    OK,
    UNKNOWN,
    basic_rules,
    junction_of,
)
from ringstack.services.telemetry.tables.alarm import AlarmRow, AlarmRule

COMPARISONS: Mapping[str, Callable[[Any, Any], bool]] = {
    name: getattr(operator, name) for name in ("lt", "le", "eq", "ne", "ge", "gt")
}
OUTCOMES = {
    ALARM: "outside their threshold.",
    OK: "inside their threshold.",
    UNKNOWN: "state evaluated to unknown.",
}


class Statistics(NamedTuple):
    """Values of the latest periods, oldest first. `missing` explains absent data."""

    values: Sequence[float]
    missing: str = ""


class ThresholdResult(NamedTuple):
    """Result of one threshold rule.

    If values lie on both sides of the threshold, `state` is None and `trend` is the side of the
    latest value.
    """

    state: str | None
    trend: str | None
    values: Sequence[float]
    outside: int
    missing: str = ""


class Decision(NamedTuple):
    """Evaluated state (possibly unchanged), with its reason as text and as data."""

    state: str
    reason: str
    data: JsonObject


def compare_to_threshold(rule: AlarmRule, stats: Statistics) -> ThresholdResult:
    """Compare statistics with a rule's threshold."""
    periods = rule.get("evaluation_periods")
    missing = stats.missing
    if not missing and len(stats.values) < (periods or 1):
        missing = f"{periods} datapoints are unknown" if periods else "datapoints are unknown"
    if missing:
        return ThresholdResult(UNKNOWN, None, stats.values, 0, missing)
    compare, limit = COMPARISONS[rule["comparison_operator"]], rule["threshold"]
    compared = [compare(value, limit) for value in stats.values]
    last = ALARM if compared[-1] else OK
    outside = sum(compared)
    if outside in {0, len(compared)}:
        return ThresholdResult(last, None, stats.values, outside)
    return ThresholdResult(None, last, stats.values, outside)


def decide(alarm: AlarmRow, rule_stats: Sequence[Statistics]) -> Decision | None:
    """Decide an alarm's state from the statistics of each of its threshold rules.

    Return None if the state is unchanged, unless the alarm has `repeat_actions` or the state is
    "insufficient data".
    """
    if alarm["type"] == COMPOSITE:
        decision = _decide_composite(alarm, rule_stats)
    else:
        decision = _decide_threshold(alarm, compare_to_threshold(alarm["rule"], rule_stats[0]))
    is_unchanged = decision.state == alarm["state"]
    if is_unchanged and decision.state != UNKNOWN and not alarm["repeat_actions"]:
        return None
    return decision


def _decide_threshold(alarm: AlarmRow, result: ThresholdResult) -> Decision:
    state, values = result.state, result.values
    last = values[-1] if values else None
    if state == UNKNOWN:
        count = alarm["rule"].get("evaluation_periods", len(values))
        return Decision(UNKNOWN, result.missing, _reason_data("unknown", count, last))
    if state is None:
        state = result.trend if alarm["state"] == UNKNOWN else alarm["state"]
    assert state is not None
    side = "inside" if state == OK else "outside"
    count = len(values) - result.outside if state == OK else result.outside
    prefix = "Transition to" if alarm["state"] != state else "Remaining as"
    reason = f"{prefix} {state} due to {count} samples {side} threshold, most recent: {last}"
    return Decision(state, reason, _reason_data(side, count, last))


def _reason_data(disposition: str, count: int, last: float | None) -> JsonObject:
    return {"type": "threshold", "disposition": disposition, "count": count, "most_recent": last}


def _decide_composite(alarm: AlarmRow, rule_stats: Sequence[Statistics]) -> Decision:
    """Decide a composite alarm's state by combining the states of its threshold rules.

    A rule with values on both sides of its threshold has no definite state. If the combined state
    is unknown, such a rule is assumed to be still on the side opposite its latest value. If the
    alarm currently has insufficient data, the side of the latest value is used instead.
    """
    rules = list(basic_rules(alarm["rule"]))
    results = [compare_to_threshold(*pair) for pair in zip(rules, rule_stats, strict=True)]
    rule_states = [result.state for result in results]
    state = _combine_states(alarm["rule"], iter(rule_states))
    if state == UNKNOWN:
        opposite = {ALARM: OK, OK: ALARM}
        rule_states = [
            result.state
            or (result.trend if alarm["state"] == UNKNOWN else opposite[str(result.trend)])
            for result in results
        ]
        state = _combine_states(alarm["rule"], iter(rule_states))
    names = (f"rule{number + 1}" for number in range(len(rules)))
    form = _composition_form(alarm["rule"], names)
    causes = {f"rule{at + 1}": rule for at, rule in enumerate(rules) if rule_states[at] == state}
    prefix = "transition to" if alarm["state"] != state else "remaining as"
    reason = (
        f"Composite rule alarm with composition form: {form} {prefix} {state}, due to rules: "
        f"{', '.join(sorted(causes))} {OUTCOMES[state]}"
    )
    data = {"type": COMPOSITE, "composition_form": form, "causative_rules": causes}
    return Decision(state, reason, data)


def _combine_states(rule: AlarmRule, states: Iterator[str | None]) -> str:
    """Combine the threshold rules' `states`, given in order, with and/or."""
    if "type" in rule:
        return next(states) or UNKNOWN
    junction, parts = junction_of(rule)
    part_states = [_combine_states(part, states) for part in parts]
    dominant_state, unanimous_state = (OK, ALARM) if junction == "and" else (ALARM, OK)
    if dominant_state in part_states:
        return dominant_state
    return unanimous_state if set(part_states) == {unanimous_state} else UNKNOWN


def _composition_form(rule: AlarmRule, names: Iterator[str]) -> str:
    if "type" in rule:
        return next(names)
    junction, parts = junction_of(rule)
    return f"({f' {junction} '.join([_composition_form(part, names) for part in parts])})"
