"""Matching of events against event alarm rules. Pure.

Events use Ceilometer's format: `{"message_id", "event_type", "generated", "traits": [[name, type,
value], …]}`.
"""

from __future__ import annotations

import contextlib
import json
from fnmatch import fnmatchcase
from typing import Any

from core.sql.rows import Row
from meterd.alarms.definition import ALARM, convert_typed
from meterd.alarms.evaluation import COMPARISONS, Decision
from meterd.alarms.event_types import TRAIT


def matches(rule: Row, event: Row) -> bool:
    """Return True if the event's type matches and all of the rule's conditions hold."""
    type_matches = fnmatchcase(event["event_type"], rule["event_type"])
    return type_matches and all(_condition_matches(condition, event) for condition in rule["query"])


def _condition_matches(condition: Row, event: Row) -> bool:
    actual, expected = _value(condition["field"], event), condition["value"]
    if actual is None:
        return False
    # Compare numerically, because as strings "2" is greater than "10".
    if not condition["type"] and isinstance(actual, int):
        with contextlib.suppress(ValueError):
            expected = float(expected)
    elif condition["type"] in {"", "string"}:
        actual = str(actual)
    else:
        expected = convert_typed(expected, condition["type"])
    try:
        return COMPARISONS[condition["op"]](actual, expected)
    except TypeError:  # A string cannot be ordered against a number.
        return False


def _value(name: str, event: Row) -> Any:
    if name.startswith(TRAIT):
        return {trait: value for trait, _, value in event["traits"]}.get(name.removeprefix(TRAIT))
    return event.get(name)


def event_decision(alarm: Row, event: Row) -> Decision:
    """Return the "alarm" decision for an event that matches the alarm's rule."""
    query = json.dumps(alarm["rule"]["query"], sort_keys=True)
    kind = event["event_type"]
    reason = f"Event <id={event['message_id']},event_type={kind}> hits the query <query={query}>."
    return Decision(ALARM, reason, {"type": "event", "event": event})
