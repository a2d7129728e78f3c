"""Pages of alarms: what the cloud watches for somebody, and whom it tells."""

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
TOP = "/alarming/v2"
ROWS_MAX = 100
HISTORY_MAX = 20
TYPE = "gnocchi_resources_threshold"
FIELDS = ("name", "server", "meter", "side", "threshold", "minutes", "url")
METERS = {"cpu_util": "Processor, %", "memory.usage": "Memory in use, MB"}
SIDES = {"gt": "above", "lt": "below"}
SIGNS = {"ok": "ink", "alarm": "bad", "insufficient data": "off"}
WORDS = {"ok": "Fine", "alarm": "Alarm", "insufficient data": "Not known"}


async def _ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    return raise_for_status(SERVICE, await visit.ask(method, TOP + path, body)).body


def _path(name: str) -> str:
    return f"/alarms/{quote(name, safe='')}"


def alarm_from_form(given: dict[str, str]) -> dict[str, Any]:
    """The alarm that a form asks for. Raises Refused for what is no number."""
    try:
        threshold, minutes = float(given["threshold"]), int(given["minutes"])
        if not math.isfinite(threshold):
            raise ValueError(threshold)
    except ValueError:
        raise Refused("NoNumber", "The limit and the minutes are numbers.") from None
    rule = {
        "resource_type": "instance",
        "resource_id": given["server"],
        "metric": given["meter"],
        "aggregation_method": "mean",
        "granularity": 60,
        "evaluation_periods": minutes,
        "comparison_operator": given["side"],
        "threshold": threshold,
    }
    body = {"name": given["name"], "type": TYPE, f"{TYPE}_rule": rule}
    return body | ({"alarm_actions": [given["url"]]} if given["url"] else {})


async def alarms(visit: PageRequest, message: str = "") -> Response:
    """All alarms of the project, and a form for another."""
    after = visit.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows, names = await asyncio.gather(
        _ask(visit, "GET", f"/alarms?{query}"), servers.server_names(visit)
    )
    given = {name: visit.field(name) or visit.query.get(name, "") for name in FIELDS}
    return await show(
        visit,
        "alarms.html",
        400 if message else 200,
        rows=rows,
        more=rows[-1]["alarm_id"] if len(rows) == ROWS_MAX else "",
        servers=names,
        meters=METERS,
        sides=SIDES,
        signs=SIGNS,
        words=WORDS,
        given=given,
        message=message,
    )


async def make_alarm(visit: PageRequest) -> Response:
    """Watch a server."""
    try:
        await _ask(
            visit, "POST", "/alarms", alarm_from_form({name: visit.field(name) for name in FIELDS})
        )
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await alarms(visit, error.message)
    return login.led(f"{PREFIX}/alarms")


def _happened(row: dict[str, Any]) -> str:
    """What a line of an alarm's history says."""
    detail = row["detail"]
    told = msgspec.json.decode(detail) if isinstance(detail, str) and detail else detail
    if row["type"] == "creation":
        return "made"
    if row["type"] == "action failed":
        return f"{told['action']} was not told: {told['reason']}"
    if isinstance(told, dict) and "state" in told:
        reason = str(told.get("transition_reason") or "")
        return f"{WORDS.get(str(told['state']), told['state'])}: {reason}".rstrip(": ")
    return "changed"


async def alarm(visit: PageRequest) -> Response:
    """One alarm: what it is about, how it is, and how it was."""
    path = _path(visit.place["alarm"])
    one, history = await asyncio.gather(
        _ask(visit, "GET", path), _ask(visit, "GET", f"{path}/history?limit={HISTORY_MAX}")
    )
    return await show(
        visit,
        "alarm.html",
        one=one,
        rule=one.get(f"{one['type']}_rule", {}),
        history=[(row["timestamp"], _happened(row)) for row in history],
        meters=METERS,
        sides=SIDES,
        signs=SIGNS,
        words=WORDS,
    )


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then watch no more."""
    chosen = visit.form.get("alarm", [])
    if chosen and visit.field("sure") != "yes":
        found = [await _ask(visit, "GET", _path(one)) for one in chosen]
        items = [(one["alarm_id"], one["name"]) for one in found]
        return await show(visit, "sure.html", kind="alarm", items=items, plural="alarms")
    await delete_each(chosen, lambda one: _ask(visit, "DELETE", _path(one)))
    return login.led(f"{PREFIX}/alarms")
