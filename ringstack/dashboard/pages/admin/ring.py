"""Ring pages: a replica placement chart, and staging and applying ring changes."""

from __future__ import annotations

import asyncio
from itertools import groupby
from typing import Any
from urllib.parse import quote

from core.errors import Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.charts import ring_chart
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.admin.common import STATES, call_api, headline, usage_percent
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message

SLICES = 256
RING_ACTIONS: dict[str, tuple[str, str, Any]] = {
    "pause": ("PUT", "/ring/throttle", {"throttle": {"paused": True}}),
    "resume": ("PUT", "/ring/throttle", {"throttle": {"paused": False}}),
    "back": ("POST", "/ring/abort", None),
    "forget": ("DELETE", "/ring/plan", None),
}


async def ring(context: PageRequest) -> Response:
    """Render the ring's current state. The page refreshes while replicas move."""
    ring_state = (await call_api(context, "GET", f"/ring?slices={SLICES}"))["ring"]
    placement, devices = (
        ring_state["places"],
        {device["id"]: device for device in ring_state["devices"]},
    )
    names = ring_chart.circle_names(placement["copies"], devices)
    return await show(
        context,
        "ring.html",
        ring=ring_state,
        headline=headline(ring_state),
        drawing=ring_chart.ring(placement),
        circles_named=names,
        zones=group_by_node(ring_state["devices"]),
        states=STATES,
        fill=usage_percent,
    )


def group_by_node(devices: list[dict[str, Any]]) -> list[tuple[int, str, list[dict[str, Any]]]]:
    """Group devices by zone and node."""

    def location_key(device: dict[str, Any]) -> tuple[int, int, str]:
        return device["region"], device["zone"], device["node"]

    ordered = sorted(devices, key=lambda device: (*location_key(device), device["id"]))
    return [
        (zone, node, list(node_devices))
        for (_, zone, node), node_devices in groupby(ordered, location_key)
    ]


async def change(context: PageRequest, message: str = "") -> Response:
    """Render the staged changes, their rebalance plan and forms to stage more."""
    body, planned = await asyncio.gather(
        call_api(context, "GET", "/ring"), call_api(context, "GET", "/ring/plan")
    )
    devices, desired_devices = body["ring"]["devices"], planned["wanted"]
    return await show(
        context,
        "change-ring.html",
        400 if message else 200,
        ring=body["ring"],
        plan=planned["plan"],
        requested=desired_devices,
        states={device["id"]: device["state"] for device in devices},
        names={device["id"]: device["name"] for device in (*devices, *desired_devices)},
        nodes=sorted({device["node"] for device in devices}),
        form={name: context.field(name) for name in ("directory", "node", "zone", "weight")},
        message=message,
    )


async def _stage_change(context: PageRequest, method: str, path: str, body: Any = None) -> Response:
    """Stage a change and redirect to the plan, or show the error next to the form."""
    try:
        await call_api(context, method, path, body)
    except RingstackError as error:
        return await change(context, page_message(error))
    return login.redirect(f"{PREFIX}/ring/change")


async def add_device(context: PageRequest) -> Response:
    """Stage the addition of a device."""
    device: dict[str, Any] = {"path": context.field("directory")}
    if context.field("node"):
        device["node"] = context.field("node")
    if is_number(context.field("zone")):
        device["zone"] = int(context.field("zone"))
    device["weight"] = _number(context.field("weight") or "100")
    return await _stage_change(context, "POST", "/ring/devices", {"device": device})


async def change_device(context: PageRequest) -> Response:
    """Stage a weight change, removal or replacement of a device."""
    path, action = (
        f"/ring/devices/{quote(context.path_params['device'], safe='')}",
        context.path_params["action"],
    )
    if action == "weigh":
        body = {"device": {"weight": _number(context.field("weight"))}}
        return await _stage_change(context, "PATCH", path, body)
    if action == "remove":
        return await _stage_change(context, "DELETE", path)
    if action == "replace":
        return await _stage_change(context, "POST", f"{path}/replace", {})
    raise Refused("BadAction", "Unknown action.")


def _number(text: str) -> float | str:
    """Parse a form value as a float, leaving invalid input for the API to reject."""
    try:
        return float(text)
    except ValueError:
        return text


async def ring_action(context: PageRequest) -> Response:
    """Apply or discard the staged changes, or pause, resume or revert a rebalance."""
    action = context.path_params["action"]
    if action == "apply":
        try:
            await call_api(
                context, "POST", "/ring/apply", {"staged": context.form.get("staged", [])}
            )
        except RingstackError as error:
            return await change(context, page_message(error))
        return login.redirect(f"{PREFIX}/ring")
    if action not in RING_ACTIONS:
        raise Refused("BadAction", "Unknown action.")
    await call_api(context, *RING_ACTIONS[action])
    return login.redirect(f"{PREFIX}/ring" if action != "forget" else f"{PREFIX}/ring/change")
