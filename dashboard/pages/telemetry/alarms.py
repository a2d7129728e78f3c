"""Alarm pages: listing, creation, history and deletion."""

from __future__ import annotations

import asyncio
import math
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute import servers
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The alarming service"
API_PATH = "/alarming/v2"
ROWS_MAX = 100
HISTORY_MAX = 20
TYPE = "gnocchi_resources_threshold"
FIELDS = ("name", "server", "meter", "side", "threshold", "minutes", "url")
METERS = {"cpu_util": "CPU utilization, %", "memory.usage": "Memory in use, MB"}
COMPARISON_LABELS = {"gt": "above", "lt": "below"}
SEVERITIES = {"ok": "ink", "alarm": "bad", "insufficient data": "off"}
STATE_LABELS = {"ok": "OK", "alarm": "Alarm", "insufficient data": "Insufficient data"}


async def _call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    return raise_for_status(SERVICE, await context.call_api(method, API_PATH + path, body)).body


def _path(name: str) -> str:
    return f"/alarms/{quote(name, safe='')}"


def alarm_from_form(form: dict[str, str]) -> dict[str, Any]:
    """Build an alarm request from the form, or raise Refused for an invalid number."""
    try:
        threshold, minutes = float(form["threshold"]), int(form["minutes"])
        if not math.isfinite(threshold):
            raise ValueError(threshold)
    except ValueError:
        raise Refused("NoNumber", "The threshold and the minutes must be numbers.") from None
    rule = {
        "resource_type": "instance",
        "resource_id": form["server"],
        "metric": form["meter"],
        "aggregation_method": "mean",
        "granularity": 60,
        "evaluation_periods": minutes,
        "comparison_operator": form["side"],
        "threshold": threshold,
    }
    body = {"name": form["name"], "type": TYPE, f"{TYPE}_rule": rule}
    return body | ({"alarm_actions": [form["url"]]} if form["url"] else {})


async def alarms(context: PageRequest, message: str = "") -> Response:
    """Render the project's alarms and the form to create one."""
    after = context.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows, names = await asyncio.gather(
        _call_api(context, "GET", f"/alarms?{query}"), servers.server_names(context)
    )
    form_values = {name: context.field(name) or context.query.get(name, "") for name in FIELDS}
    return await show(
        context,
        "alarms.html",
        400 if message else 200,
        rows=rows,
        more=rows[-1]["alarm_id"] if len(rows) == ROWS_MAX else "",
        servers=names,
        meters=METERS,
        sides=COMPARISON_LABELS,
        severities=SEVERITIES,
        state_labels=STATE_LABELS,
        submitted=form_values,
        message=message,
    )


async def create_alarm(context: PageRequest) -> Response:
    """Create a threshold alarm on a server's metric."""
    try:
        await _call_api(
            context,
            "POST",
            "/alarms",
            alarm_from_form({name: context.field(name) for name in FIELDS}),
        )
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await alarms(context, error.message)
    return login.redirect(f"{PREFIX}/alarms")


def _describe_change(row: dict[str, Any]) -> str:
    """Describe an entry of an alarm's history."""
    detail = row["detail"]
    decoded = msgspec.json.decode(detail) if isinstance(detail, str) and detail else detail
    if row["type"] == "creation":
        return "Created"
    if row["type"] == "action failed":
        return f"Could not notify {decoded['action']}: {decoded['reason']}"
    if isinstance(decoded, dict) and "state" in decoded:
        reason = str(decoded.get("transition_reason") or "")
        return f"{STATE_LABELS.get(str(decoded['state']), decoded['state'])}: {reason}".rstrip(": ")
    return "Updated"


async def alarm(context: PageRequest) -> Response:
    """Render an alarm's rule, state and history."""
    path = _path(context.path_params["alarm"])
    alarm_info, history = await asyncio.gather(
        _call_api(context, "GET", path),
        _call_api(context, "GET", f"{path}/history?limit={HISTORY_MAX}"),
    )
    return await show(
        context,
        "alarm.html",
        alarm=alarm_info,
        rule=alarm_info.get(f"{alarm_info['type']}_rule", {}),
        history=[(row["timestamp"], _describe_change(row)) for row in history],
        meters=METERS,
        sides=COMPARISON_LABELS,
        severities=SEVERITIES,
        state_labels=STATE_LABELS,
    )


async def delete(context: PageRequest) -> Response:
    """Delete the selected alarms after a confirmation."""
    selected = context.form.get("alarm", [])
    if selected and context.field("sure") != "yes":
        selected_alarms = [
            await _call_api(context, "GET", _path(alarm_id)) for alarm_id in selected
        ]
        items = [(alarm_info["alarm_id"], alarm_info["name"]) for alarm_info in selected_alarms]
        return await show(
            context, "confirm-delete.html", kind="alarm", items=items, plural="alarms"
        )
    await delete_each(selected, lambda alarm_id: _call_api(context, "DELETE", _path(alarm_id)))
    return login.redirect(f"{PREFIX}/alarms")
