"""Whether an event is one that an alarm waits for. Pure.

An event is as Ceilometer has it: `{"message_id", "event_type", "generated", "traits": [[name, type, value], …]}`.
"""

from __future__ import annotations

import contextlib
import json
from fnmatch import fnmatchcase
from typing import Any

from core.sql.rows import Row
from meterd.alarms.definition import ALARM, typed
from meterd.alarms.evaluation import COMPARISONS, Decision
from meterd.alarms.event_types import TRAIT


def matches(rule: Row, event: Row) -> bool:
    """Whether the type is right, and all conditions hold."""
    is_wanted = fnmatchcase(event["event_type"], rule["event_type"])
    return is_wanted and all(_holds(condition, event) for condition in rule["query"])


def _holds(condition: Row, event: Row) -> bool:
    found, wanted = _value(condition["field"], event), condition["value"]
    if found is None:
        return False
    if not condition["type"] and isinstance(found, int):  # as texts, 2 is more than 10
        with contextlib.suppress(ValueError):
            wanted = float(wanted)
    elif condition["type"] in {"", "string"}:
        found = str(found)
    else:
        wanted = typed(wanted, condition["type"])
    try:
        return COMPARISONS[condition["op"]](found, wanted)
    except TypeError:  # a text is neither less nor greater than a number
        return False


def _value(name: str, event: Row) -> Any:
    if name.startswith(TRAIT):
        return {trait: value for trait, _, value in event["traits"]}.get(name.removeprefix(TRAIT))
    return event.get(name)


def decided(alarm: Row, event: Row) -> Decision:
    """What such an event makes of an alarm."""
    query = json.dumps(alarm["rule"]["query"], sort_keys=True)
    kind = event["event_type"]
    reason = f"Event <id={event['message_id']},event_type={kind}> hits the query <query={query}>."
    return Decision(ALARM, reason, {"type": "event", "event": event})
