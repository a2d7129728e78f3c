"""Request trace page, which shows a request's calls as a waterfall."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import quote

from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.admin.common import call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest


class Bar(NamedTuple):
    """One call in a trace. `begin` and `length` are percentages of the total time."""

    operation: str
    location: str
    begin: float
    length: float
    took_us: int | None  # None if the call was still pending when the request ended.
    is_abandoned: bool = False  # The request stopped waiting after `took_us`.


async def request(context: PageRequest) -> Response:
    """Render the trace of a request ID, which every response and error includes."""
    request_id = context.query.get("id", "").strip()
    if not request_id:
        return login.redirect(f"{PREFIX}/nodes")
    body, ring = await asyncio.gather(
        call_api(context, "GET", f"/requests/{quote(request_id, safe='')}"),
        call_api(context, "GET", "/ring"),
    )
    disks = {device["id"]: device["name"] for device in ring["ring"]["devices"]}
    trace = body["request"]
    bars = waterfall(trace, disks)
    # A successful request did not need the calls that were still pending at its end.
    awaited = (bar for bar in bars if bar.took_us is not None or trace["status"] >= 500)
    longest = max(awaited, key=lambda bar: bar.length, default=None)
    return await show(context, "request.html", request=trace, bars=bars, longest=longest)


def waterfall(request: dict[str, Any], disks: dict[int, str]) -> list[Bar]:
    """Return a timeline bar for each internal call in a request's trace, in start order.

    The bar of a call that got no response extends to the end of the timeline. `disks` maps device
    IDs to names.
    """
    total_us = max(
        [
            request["took_us"],
            1,
            *(call["after_us"] + (call["took_us"] or 0) for call in request["calls"]),
        ]
    )
    return [
        Bar(
            call["what"],
            call["where"]
            if call["device"] is None
            else f"disk {disks.get(call['device'], call['device'])}",
            100 * call["after_us"] / total_us,
            100
            * (total_us - call["after_us"] if call["took_us"] is None else call["took_us"])
            / total_us,
            call["took_us"],
            call["abandoned"],
        )
        for call in request["calls"]
    ]
