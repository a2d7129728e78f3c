"""The page of one request: where its time went, as a waterfall."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import quote

from core.http.message import Response
from dashboard import login
from dashboard.pages.admin.common import ask
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest


class Bar(NamedTuple):
    """A call of the request; beginning and length in percent of the whole."""

    what: str
    where: str
    begin: float
    length: float
    took_us: int | None  # None: no answer came in time


async def request(visit: PageRequest) -> Response:
    """By its id, which every answer and every refusal has."""
    name = visit.query.get("id", "").strip()
    if not name:
        return login.led(f"{PREFIX}/nodes")
    found, ring = await asyncio.gather(
        ask(visit, "GET", f"/requests/{quote(name, safe='')}"), ask(visit, "GET", "/ring")
    )
    disks = {one["id"]: one["name"] for one in ring["ring"]["devices"]}
    shown = found["request"]
    bars = waterfall(shown, disks)
    longest = max(bars, key=lambda one: one.length, default=None)
    return await show(visit, "request.html", request=shown, bars=bars, longest=longest)


def waterfall(request: dict[str, Any], disks: dict[int, str]) -> list[Bar]:
    """A bar for each call, in the order of their beginnings. What was not answered lasts to the end. Pure."""
    whole = max(
        [
            request["took_us"],
            1,
            *(one["after_us"] + (one["took_us"] or 0) for one in request["calls"]),
        ]
    )
    return [
        Bar(
            one["what"],
            one["where"]
            if one["device"] is None
            else f"disk {disks.get(one['device'], one['device'])}",
            100 * one["after_us"] / whole,
            100 * (whole - one["after_us"] if one["took_us"] is None else one["took_us"]) / whole,
            one["took_us"],
        )
        for one in request["calls"]
    ]
