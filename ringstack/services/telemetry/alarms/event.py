"""Matching of events against event alarm rules. Pure."""

from __future__ import annotations

import contextlib
import json
from fnmatch import fnmatchcase
from typing import Any

from ringstack.services.telemetry.alarms.definition import ALARM, convert_typed
from ringstack.services.telemetry.alarms.evaluation import COMPARISONS, Decision
from ringstack.services.telemetry.alarms.event_types import TRAIT, conditions_of
from ringstack.services.telemetry.tables.alarm import AlarmRow, AlarmRule, Event, EventCondition


def matches(rule: AlarmRule, event: Event) -> bool:
    """Return True if the event's type matches and all of the rule's conditions hold."""
    if not fnmatchcase(event["event_type"], rule["event_type"]):
        return False
    return all(_condition_matches(condition, event) for condition in conditions_of(rule))


def _condition_matches(condition: EventCondition, event: Event) -> bool:
    actual = _value(condition["field"], event)
    expected: str | float = condition["value"]
    if actual is None:
        return False
    # Compare numerically, because as strings "2" is greater than "10".
    if not condition["type"] and isinstance(actual, int):
        with contextlib.suppress(ValueError):
            expected = float(expected)
    elif condition["type"] in {"", "string"}:
        actual = str(actual)
    else:
        expected = convert_typed(condition["value"], condition["type"])
    try:
        return COMPARISONS[condition["op"]](actual, expected)
    except TypeError:  # A string cannot be ordered against a number.
        return False


def _value(name: str, event: Event) -> Any:
    if name.startswith(TRAIT):
        return {trait: value for trait, _, value in event["traits"]}.get(name.removeprefix(TRAIT))
    return event.get(name)


def event_decision(alarm: AlarmRow, event: Event) -> Decision:
    """Return the "alarm" decision for an event that matches the alarm's rule."""
    query = json.dumps(alarm["rule"]["query"], sort_keys=True)
    kind = event["event_type"]
    reason = f"Event <id={event['message_id']},event_type={kind}> hits the query <query={query}>."
    return Decision(ALARM, reason, {"type": "event", "event": event})
