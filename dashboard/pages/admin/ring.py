"""Pages of the ring: a picture of where copies lie, with what moves and what is missing; and its changes, planned before they are applied."""

from __future__ import annotations

import asyncio
from itertools import groupby
from typing import Any
from urllib.parse import quote

from core.errors import Refused, RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.charts import ring_chart
from dashboard.pages.admin.common import STATES, ask, fill, headline
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, is_number

SLICES = 256
STEERS: dict[str, tuple[str, str, Any]] = {
    "pause": ("PUT", "/ring/throttle", {"throttle": {"paused": True}}),
    "resume": ("PUT", "/ring/throttle", {"throttle": {"paused": False}}),
    "back": ("POST", "/ring/turn-back", None),
    "forget": ("DELETE", "/ring/plan", None),
}


async def ring(visit: PageRequest) -> Response:
    """How it is now; it follows by itself what moves."""
    found = (await ask(visit, "GET", f"/ring?slices={SLICES}"))["ring"]
    places, devices = found["places"], {one["id"]: one for one in found["devices"]}
    names = ring_chart.circle_names(places["copies"], devices)
    return await show(
        visit,
        "ring.html",
        ring=found,
        headline=headline(found),
        drawing=ring_chart.ring(places),
        circles_named=names,
        zones=grouped(found["devices"]),
        states=STATES,
        fill=fill,
    )


def grouped(devices: list[dict[str, Any]]) -> list[tuple[int, str, list[dict[str, Any]]]]:
    """Devices by zone and node. Pure."""

    def place(one: dict[str, Any]) -> tuple[int, int, str]:
        return one["region"], one["zone"], one["node"]

    ordered = sorted(devices, key=lambda one: (*place(one), one["id"]))
    return [(zone, node, list(some)) for (_, zone, node), some in groupby(ordered, place)]


async def change(visit: PageRequest, message: str = "") -> Response:
    """What is staged, what it would move, and the forms to stage more."""
    found, planned = await asyncio.gather(
        ask(visit, "GET", "/ring"), ask(visit, "GET", "/ring/plan")
    )
    devices, wanted = found["ring"]["devices"], planned["wanted"]
    return await show(
        visit,
        "change-ring.html",
        400 if message else 200,
        ring=found["ring"],
        plan=planned["plan"],
        wanted=wanted,
        states={one["id"]: one["state"] for one in devices},
        names={one["id"]: one["name"] for one in (*devices, *wanted)},
        nodes=sorted({one["node"] for one in devices}),
        form={name: visit.field(name) for name in ("directory", "node", "zone", "weight")},
        message=message,
    )


async def _staged(visit: PageRequest, method: str, path: str, body: Any = None) -> Response:
    """Stage something, and show what comes of it; what is refused is said beside the form."""
    try:
        await ask(visit, method, path, body)
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        return await change(visit, error.message)
    return login.led(f"{PREFIX}/ring/change")


async def add_device(visit: PageRequest) -> Response:
    """Stage a disk."""
    wanted: dict[str, Any] = {"path": visit.field("directory")}
    if visit.field("node"):
        wanted["node"] = visit.field("node")
    if is_number(visit.field("zone")):
        wanted["zone"] = int(visit.field("zone"))
    wanted["weight"] = _number(visit.field("weight") or "100")
    return await _staged(visit, "POST", "/ring/devices", {"device": wanted})


async def change_device(visit: PageRequest) -> Response:
    """Stage another weight for a device, its removal, or an empty one in its place."""
    path, action = f"/ring/devices/{quote(visit.place['device'], safe='')}", visit.place["action"]
    if action == "weigh":
        body = {"device": {"weight": _number(visit.field("weight"))}}
        return await _staged(visit, "PATCH", path, body)
    if action == "remove":
        return await _staged(visit, "DELETE", path)
    if action == "replace":
        return await _staged(visit, "POST", f"{path}/replace", {})
    raise Refused("BadAction", "There is no such action.")


def _number(text: str) -> float | str:
    """A number as a form has it; what is none is for the service to refuse. Pure."""
    try:
        return float(text)
    except ValueError:
        return text


async def steer(visit: PageRequest) -> Response:
    """Apply what was shown, or hold, go on with, or turn back what moves."""
    action = visit.place["action"]
    if action == "apply":
        try:
            await ask(visit, "POST", "/ring/apply", {"staged": visit.form.get("staged", [])})
        except RingstackError as error:
            if error.code == "LogIn":
                raise
            return await change(visit, error.message)
        return login.led(f"{PREFIX}/ring")
    if action not in STEERS:
        raise Refused("BadAction", "There is no such action.")
    await ask(visit, *STEERS[action])
    return login.led(f"{PREFIX}/ring" if action != "forget" else f"{PREFIX}/ring/change")
