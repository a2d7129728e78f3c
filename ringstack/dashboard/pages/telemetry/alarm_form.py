"""Conversion between an alarm and the values of its form. Pure.

The Alarming API replaces a whole alarm. An edit therefore starts from the stored alarm, and changes
only the attributes whose fields the user has changed.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.errors import Refused
from core.telemetry.alarm_text import format_period
from ringstack.dashboard.pages.telemetry.alarm_metrics import METRICS, Choice, Target, rule_for

Alarm = dict[str, Any]
MAILTO = "mailto:"
PERIODS_MAX = 100
STACK_SIGNAL = re.compile(r"trust\+|https?://169\.254\.169\.254(:\d+)?/signal/", re.IGNORECASE)
# Each checkbox copies the recipients to the actions of another state.
CHECKBOX_ACTIONS = {"on_ok": "ok_actions", "on_missing": "insufficient_data_actions"}


class AlarmForm(NamedTuple):
    """The submitted or initial values. A checkbox is "yes" or "", and `url` can repeat."""

    name: str = ""
    resource: str = ""
    metric: str = ""
    query: str = ""
    comparison: str = ""
    threshold: str = ""
    minutes: str = ""
    email: str = ""
    on_ok: str = ""
    on_missing: str = ""
    repeat: str = ""
    severity: str = ""
    description: str = ""
    url: tuple[str, ...] = ()


def rule_of(alarm: Alarm) -> dict[str, Any]:
    """Return the rule of an alarm of any type."""
    return dict(alarm[f"{alarm['type']}_rule"])


def description_of(alarm: Alarm) -> str:
    """Return an alarm's description, or "" if the service has generated it."""
    event_type = rule_of(alarm).get("event_type")
    generated = f"{alarm['type']} alarm rule", f"Alarm when {event_type} event occurred."
    return "" if alarm["description"] in generated else str(alarm["description"])


def _is_email(action: str) -> bool:
    return action.lower().startswith(MAILTO)


def _is_webhook(action: str) -> bool:
    return action.lower().startswith(("http://", "https://")) and not STACK_SIGNAL.match(action)


def describe_action(action: str) -> str:
    """Return an action for display. The URL of a stack signal is omitted, because it is secret."""
    if _is_email(action):
        return f"E-mail to {action[len(MAILTO) :]}"
    if _is_webhook(action):
        return f"Webhook {action}"
    return (
        "Signal to a stack resource" if STACK_SIGNAL.match(action) else "Entry in the cloud's log"
    )


def _recipients(alarm: Alarm) -> list[str]:
    return [url for url in alarm["alarm_actions"] if _is_email(url) or _is_webhook(url)]


def _is_checked(alarm: Alarm, actions_key: str) -> bool:
    recipients = _recipients(alarm)
    return bool(recipients) and set(recipients) <= set(alarm[actions_key])


def hidden_actions(alarm: Alarm) -> list[str]:
    """Return the distinct actions that no field of the form stands for."""
    actions = [
        action
        for key in ("alarm_actions", *CHECKBOX_ACTIONS.values())
        for action in alarm[key]
        if action not in _recipients(alarm) or not _is_checked(alarm, key)
    ]
    return list(dict.fromkeys(actions))


def _as_submitted(text: str, line_break: str) -> str:
    """Return a text as a browser submits it from an input or a text area."""
    return re.sub(r"\r\n?|\n", line_break, text)


def form_of(alarm: Alarm, choice: Choice | None, target_key: str) -> AlarmForm:
    """Return the initial values. Without a `choice`, the threshold has the unit of the API."""
    rule, recipients = rule_of(alarm), _recipients(alarm)
    scale = METRICS[choice.kind][choice.metric].scale if choice else 1
    duration_s = rule.get("granularity", 0) * rule.get("evaluation_periods", 0)
    return AlarmForm(
        name=_as_submitted(alarm["name"], ""),
        resource=target_key,
        metric=choice.metric if choice else "",
        query=_as_submitted(rule["query"], "\r\n") if alarm["type"] == "prometheus" else "",
        comparison=rule.get("comparison_operator", ""),
        threshold=f"{rule['threshold'] / scale:.15g}" if "threshold" in rule else "",
        minutes=f"{duration_s / 60:.10g}" if duration_s else "",
        email=", ".join(url[len(MAILTO) :] for url in recipients if _is_email(url)),
        on_ok="yes" * _is_checked(alarm, CHECKBOX_ACTIONS["on_ok"]),
        on_missing="yes" * _is_checked(alarm, CHECKBOX_ACTIONS["on_missing"]),
        repeat="yes" * alarm["repeat_actions"],
        severity=alarm["severity"],
        description=_as_submitted(description_of(alarm), "\r\n"),
        url=tuple(filter(_is_webhook, recipients)),
    )


def _number(text: str, label: str) -> float:
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not abs(number) < 1e200:
        raise Refused("NoNumber", f"The {label} must be a number, such as 5 or 0.5.")
    return number


def _periods(minutes: str, granularity_s: int) -> int:
    periods, remainder = divmod(round(_number(minutes, "duration") * 60), granularity_s)
    if remainder or not 1 <= periods <= PERIODS_MAX:
        period, longest = format_period(granularity_s), format_period(granularity_s * PERIODS_MAX)
        message = f"For this metric, the duration must be a multiple of {period}, up to {longest}."
        raise Refused("BadDuration", message)
    return periods


def _with_condition(
    alarm: Alarm, old: AlarmForm, new: AlarmForm, kind: str, targets: Mapping[str, Target]
) -> Alarm:
    alarm, rule = dict(alarm), rule_of(alarm)
    is_retargeted = bool(kind) and (new.resource, new.metric) != (old.resource, old.metric)
    if kind and (new.resource not in targets or new.metric not in METRICS[kind]):
        raise Refused("NoTarget", f"Select an existing {kind} and one of its metrics.")
    if is_retargeted:
        del alarm[f"{alarm['type']}_rule"]
        alarm["type"], rule = rule_for(kind, new.metric, targets[new.resource])
        rule["comparison_operator"] = new.comparison
    if is_retargeted or new.query != old.query:
        alarm.pop("state", None)  # The stored state belongs to the previous metric.
    if new.query != old.query:
        rule["query"] = new.query
    if new.comparison != old.comparison:
        rule["comparison_operator"] = new.comparison
    if is_retargeted or new.threshold != old.threshold:
        scale = METRICS[kind][new.metric].scale if kind else 1
        rule["threshold"] = float(f"{_number(new.threshold, 'threshold') * scale:.15g}")
    if "granularity" in rule and (is_retargeted or new.minutes != old.minutes):
        rule["evaluation_periods"] = _periods(new.minutes, rule["granularity"])
    return alarm | {f"{alarm['type']}_rule": rule}


def _actions(alarm: Alarm, old: AlarmForm, new: AlarmForm) -> dict[str, list[str]]:
    before = after = _recipients(alarm)
    if (new.email, new.url) != (old.email, old.url):
        if not all(url.lower().startswith(("http://", "https://")) for url in new.url):
            raise Refused("BadUrl", "A webhook URL must start with https:// or http://.")
        after = [MAILTO + address for address in re.findall(r"[^\s,;]+", new.email)] + [*new.url]
    repeats_nothing = new.repeat and not old.repeat and not hidden_actions(alarm)
    if not after and (new.on_ok or new.on_missing or repeats_nothing):
        message = "Enter an e-mail address or a webhook URL, or clear the notification options."
        raise Refused("NoRecipient", message)

    def replaced(actions: list[str], removed: list[str], added: list[str]) -> list[str]:
        remaining = [action for action in actions if action in added or action not in removed]
        return list(dict.fromkeys([*remaining, *added]))

    actions = {"alarm_actions": replaced(alarm["alarm_actions"], before, after)}
    for field, key in CHECKBOX_ACTIONS.items():
        removed = before if getattr(old, field) else []
        actions[key] = replaced(alarm[key], removed, after if getattr(new, field) else [])
    return actions


def edited(
    alarm: Alarm, old: AlarmForm, new: AlarmForm, kind: str, targets: Mapping[str, Target]
) -> Alarm:
    """Return `alarm` with the differences between the form values `old` and `new`.

    `kind` is a key of `METRICS`, or "" if the form offers neither a resource nor a metric.

    Raises:
        Refused: A value is invalid.
    """
    if not new.name:
        raise Refused("NoName", "Enter a name for the alarm.")
    alarm = alarm | {"description": description_of(alarm), **_actions(alarm, old, new)}
    for field in ("name", "severity", "description"):
        if getattr(new, field) != getattr(old, field):
            alarm[field] = getattr(new, field)
    alarm["repeat_actions"] = bool(new.repeat)
    return _with_condition(alarm, old, new, kind, targets)


def created(form: AlarmForm, kind: str, targets: Mapping[str, Target]) -> Alarm:
    """Return the request body for a new alarm, or raise Refused if a value is invalid."""
    blank: Alarm = {"type": "", "_rule": {}, "description": "", "alarm_actions": []}
    blank |= {key: [] for key in CHECKBOX_ACTIONS.values()}
    return edited(blank, AlarmForm(), form, kind, targets)
