"""An alarm's history as readable entries. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from core.telemetry.alarm_query import Rule
from core.telemetry.alarm_text import STATE_LABELS, Names, reason_text, sentence
from ringstack.dashboard.pages.telemetry.alarm_form import describe_action

STATE_CLASSES = {"ok": "ink", "alarm": "bad", "insufficient data": "off"}
FAILED = "Notification failed"
ATTRIBUTE_LABELS = {
    "name": "name",
    "description": "description",
    "severity": "severity",
    "time_constraints": "schedule",
    "user_id": "owner",
    "project_id": "project",
    **dict.fromkeys(
        ("alarm_actions", "ok_actions", "insufficient_data_actions", "repeat_actions"),
        "notifications",
    ),
}


class Entry(NamedTuple):
    """A row of the history. `css_class` is empty for a change by a user."""

    time: str
    title: str
    css_class: str
    text: str


def rules_in(history: Sequence[dict[str, Any]]) -> list[Rule]:
    """Return the rules that an alarm had in its history."""
    details = (json.loads(change["detail"]) for change in history)
    return [detail["rule"] for detail in details if "rule" in detail]


def _sentence(rule: Rule, names: Names) -> str:
    """Describe a rule from the history, which records the type only if that has changed too."""
    types_by_key = {"event_type": "event", "pool_id": "loadbalancer_member_health"}
    types_by_key |= dict.fromkeys(("and", "or"), "composite")
    alarm_type = next((types_by_key[key] for key in rule if key in types_by_key), "threshold")
    return f"{sentence(alarm_type, rule, names)}."


def _edit(time: str, detail: dict[str, Any], names: Names) -> Entry:
    changed = {ATTRIBUTE_LABELS[key] for key in detail if key in ATTRIBUTE_LABELS}
    if "type" in detail and detail.get("description") == f"{detail['type']} alarm rule":
        changed.remove("description")
    parts = [f"Changed: {', '.join(sorted(changed))}."] if changed else []
    if "rule" in detail:
        parts.append(_sentence(detail["rule"], names))
    elif "state" in detail:
        parts.append(f"The state was set to {STATE_LABELS[detail['state']]}.")
    title = "Edited" if "enabled" not in detail else "Enabled" if detail["enabled"] else "Disabled"
    return Entry(time, title, "", " ".join(parts))


def entries_of(history: Sequence[dict[str, Any]], current_rule: Rule, names: Names) -> list[Entry]:
    """Describe history entries, newest first. A value has the unit of the rule at its time."""
    entries, rule = [], ({} if rules_in(history) else current_rule)
    for change in reversed(history):
        time, detail = change["timestamp"], json.loads(change["detail"])
        rule = detail.get("rule", rule)
        if change["type"] == "creation":
            entries.append(Entry(time, "Created", "", _sentence(rule, names)))
        elif change["type"] == "action failed":
            text = f"{describe_action(detail['action'])}: {detail['reason']}."
            entries.append(Entry(time, FAILED, "warn", text))
        elif change["type"] == "state transition":
            state = detail["state"]
            reason = reason_text(detail.get("transition_reason") or detail["state_reason"], rule)
            entries.append(Entry(time, STATE_LABELS[state], STATE_CLASSES[state], reason))
        else:
            entries.append(_edit(time, detail, names))
    return entries[::-1]


def latest_failures(entries: Sequence[Entry]) -> list[str]:
    """Return the failed notifications since the alarm last fired or was edited."""
    failures = []
    for entry in entries:
        if entry.title in {"Edited", STATE_LABELS["alarm"]}:
            break
        if entry.title == FAILED:
            failures.append(entry.text)
    return list(dict.fromkeys(failures))
