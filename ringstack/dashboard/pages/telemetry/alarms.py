"""Alarm pages: the list, an alarm with its history, enabling, disabling and deletion."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote, urlencode

from core.errors import NotFound
from core.http.message import Response
from core.telemetry.alarm_text import STATE_LABELS, format_period, reason_text, sentence
from ringstack.dashboard import login
from ringstack.dashboard.pages.telemetry import alarm_charts, alarm_history
from ringstack.dashboard.pages.telemetry.alarm_form import (
    Alarm,
    describe_action,
    description_of,
    rule_of,
)
from ringstack.dashboard.pages.telemetry.alarm_history import STATE_CLASSES
from ringstack.dashboard.pages.telemetry.alarm_metrics import choice_of
from ringstack.dashboard.pages.telemetry.alarm_resources import resource_names
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The alarming service"
API_PATH = "/alarming/v2"
ROWS_MAX = 100
HISTORY_MAX = 50
ACTION_LABELS = {
    "alarm_actions": "On alarm",
    "ok_actions": "On OK",
    "insufficient_data_actions": "On insufficient data",
}


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Alarming API and return the body, or raise RingstackError."""
    return raise_for_status(SERVICE, await context.call_api(method, API_PATH + path, body)).body


def api_path(alarm_id: str) -> str:
    """Return an alarm's path below `API_PATH`."""
    return f"/alarms/{quote(alarm_id, safe='')}"


def page_url(alarm_id: str) -> str:
    """Return the URL of an alarm's page."""
    return f"{PREFIX}/alarm/{quote(alarm_id, safe='')}"


def _status(alarm_info: Alarm) -> tuple[str, str]:
    """Return the label and the CSS class of an alarm's state."""
    state = alarm_info["state"]
    return (
        (STATE_LABELS[state], STATE_CLASSES[state])
        if alarm_info["enabled"]
        else ("Disabled", "off")
    )


async def alarms(context: PageRequest) -> Response:
    """Render the project's alarms with their conditions."""
    after = context.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows = await call_api(context, "GET", f"/alarms?{query}")
    names = await resource_names(context, [rule_of(row) for row in rows])
    return await show(
        context,
        "alarms.html",
        rows=[(row, sentence(row["type"], rule_of(row), names), _status(row)) for row in rows],
        more=rows[-1]["alarm_id"] if len(rows) == ROWS_MAX else "",
    )


def _resource_link(alarm_info: Alarm, names: dict[str, str]) -> tuple[str, str, str] | None:
    """Return the kind, name and key of the watched resource, if it has a page."""
    choice = choice_of(alarm_info["type"], rule_of(alarm_info))
    if choice is None or not (key := choice.target_key({})):
        return None
    name = key if choice.kind == "bucket" else names.get(key, "")
    return (choice.kind, name, key) if name and not name.endswith(" (deleted)") else None


async def alarm(context: PageRequest) -> Response:
    """Render an alarm's condition, state, metric, notifications and history."""
    path, after = api_path(context.path_params["alarm"]), context.query.get("after", "")
    query = urlencode({"limit": HISTORY_MAX, **({"marker": after} if after else {})})
    alarm_info, history = await asyncio.gather(
        call_api(context, "GET", path), call_api(context, "GET", f"{path}/history?{query}")
    )
    rule = rule_of(alarm_info)
    names = await resource_names(context, [rule, *alarm_history.rules_in(history)])
    entries = alarm_history.entries_of(history, {} if after else rule, names)
    return await show(
        context,
        "alarm.html",
        alarm=alarm_info,
        status_label=_status(alarm_info),
        condition=sentence(alarm_info["type"], rule, names),
        reason=reason_text(alarm_info["state_reason"], rule),
        description=description_of(alarm_info),
        resource=_resource_link(alarm_info, names),
        has_metric=any(alarm_charts.threshold_rules(rule)),
        charts=await alarm_charts.charts_of(context, rule, names),
        actions={
            label: [describe_action(action) for action in alarm_info[key]]
            for key, label in ACTION_LABELS.items()
            if alarm_info[key]
        },
        schedule=[
            (window["start"], window["timezone"] or "UTC", format_period(window["duration"]))
            for window in alarm_info["time_constraints"]
        ],
        history=entries,
        failures=[] if after else alarm_history.latest_failures(entries),
        more=history[-1]["event_id"] if len(history) == HISTORY_MAX else "",
    )


async def act(context: PageRequest) -> Response:
    """Enable or disable an alarm."""
    alarm_id, action = context.path_params["alarm"], context.path_params["action"]
    if action not in {"enable", "disable"}:
        raise NotFound("NoPage", "Page not found.")
    alarm_info = await call_api(context, "GET", api_path(alarm_id))
    await call_api(context, "PUT", api_path(alarm_id), alarm_info | {"enabled": action == "enable"})
    return login.redirect(page_url(alarm_id))


async def delete(context: PageRequest) -> Response:
    """Delete the selected alarms after a confirmation."""
    selected = context.form.get("alarm", [])
    if selected and context.field("sure") != "yes":
        selected_alarms = [
            await call_api(context, "GET", api_path(alarm_id)) for alarm_id in selected
        ]
        items = [(alarm_info["alarm_id"], alarm_info["name"]) for alarm_info in selected_alarms]
        return await show(
            context, "confirm-delete.html", kind="alarm", items=items, plural="alarms"
        )
    await delete_each(selected, lambda alarm_id: call_api(context, "DELETE", api_path(alarm_id)))
    return login.redirect(f"{PREFIX}/alarms")
