"""The failed resources and firing alarms of a project, for the overview page."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple
from urllib.parse import quote, urlencode

from core.telemetry.alarm_text import reason_text
from dashboard.pages.compute import servers, stacks
from dashboard.pages.storage import volumes
from dashboard.pages.telemetry import alarms
from dashboard.request_context import PREFIX, PageRequest, raise_for_status

LIMIT = 20
"""Maximum number of failures that the overview requests per resource type."""


class Failure(NamedTuple):
    """A resource that needs attention. `link` is the path of its console page."""

    title: str
    reason: str
    link: str


def _link(page: str, resource_id: str) -> str:
    return f"{PREFIX}/{page}/{quote(resource_id, safe='')}"


async def _failed_servers(context: PageRequest) -> list[Failure]:
    path = f"{servers.API_PATH}/servers/detail?status=ERROR&limit={LIMIT}"
    reply = raise_for_status(
        servers.SERVICE, await context.call_api("GET", path, headers=servers.VERSION)
    )
    return [
        Failure(
            f"Server {server['name']} has failed",
            server.get("fault", {}).get("message", "Its status is ERROR."),
            _link("server", server["id"]),
        )
        for server in reply.body["servers"]
    ]


async def _failed_volumes(context: PageRequest) -> list[Failure]:
    # Cinder filters by one status only, and has several error statuses.
    body = await volumes.call_api(context, "GET", "/volumes/detail?sort=updated_at:desc&limit=200")
    return [
        Failure(
            f"Volume {volume['name'] or volume['id']} has failed",
            f"Its status is {volume['status']}.",
            _link("volume", volume["id"]),
        )
        for volume in body["volumes"]
        if volume["status"].startswith("error")
    ][:LIMIT]


async def _failed_stacks(context: PageRequest) -> list[Failure]:
    body = await stacks.call_api(context, "GET", f"/stacks?status=FAILED&limit={LIMIT}")
    return [
        Failure(
            f"Stack {stack['stack_name']} has failed",
            stack["stack_status_reason"] or f"Its status is {stack['stack_status']}.",
            _link("stack", stack["id"]),
        )
        for stack in body["stacks"]
    ]


async def _firing_alarms(context: PageRequest) -> list[Failure]:
    query = urlencode({"q.field": "state", "q.op": "eq", "q.value": "alarm", "limit": LIMIT})
    reply = raise_for_status(
        alarms.SERVICE, await context.call_api("GET", f"{alarms.API_PATH}/alarms?{query}")
    )
    return [
        Failure(
            f"Alarm {alarm['name']} is firing",
            reason_text(alarm["state_reason"], alarm[f"{alarm['type']}_rule"]),
            _link("alarm", alarm["alarm_id"]),
        )
        for alarm in reply.body
    ]


QUERIES: dict[str, Callable[[PageRequest], Awaitable[list[Failure]]]] = {
    "alarms": _firing_alarms,
    "servers": _failed_servers,
    "volumes": _failed_volumes,
    "stacks": _failed_stacks,
}
"""Queries, keyed by the console page that needs the same service. Each makes one API call, and
raises RingstackError if the call fails."""
