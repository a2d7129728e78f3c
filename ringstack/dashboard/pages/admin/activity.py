"""Activity page: the audit log's events for the whole cloud, or for a member's own project."""

from __future__ import annotations

import datetime as dt
from typing import Any
from urllib.parse import urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.pages.admin.common import API_PATH, call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

FILTERS = ("user", "project", "result", "from", "to", "logins")
RESULTS = {
    "success": "Succeeded",
    "denied": "Denied",
    "error": "Failed",
    "interrupted": "Interrupted",
}


async def activity(context: PageRequest) -> Response:
    """Render one page of events. Invalid filters are shown again with the reason."""
    session = context.session
    filters = {name: context.query.get(name, "").strip() for name in FILTERS}
    listing: dict[str, Any] = {"events": [], "next": None, "is_clustered": False}
    listing["unreachable_nodes"] = []
    path, message = "/activity", ""
    try:
        if not session.is_admin and filters["project"]:
            raise Refused("BadFilter", "Switch to a project to see its activity.")
        query = _api_query(filters) | ({} if session.is_admin else {"project": session.project_id})
        path += f"?{urlencode(query)}" if query else ""
        query["marker"] = context.query.get("after", "")
        listing = await call_api(context, "GET", f"/activity?{urlencode(query)}")
    except Refused as error:
        if error.code not in {"BadFilter", "400"}:
            raise
        message = error.message
    return await show(
        context,
        "activity.html",
        400 if message else 200,
        listing=listing,
        filters=filters,
        active_filters={name: value for name, value in filters.items() if value},
        results=RESULTS,
        api_path=API_PATH + path,
        message=message,
    )


def _api_query(filters: dict[str, str]) -> dict[str, str]:
    """Convert the form's fields to API parameters, or raise Refused. Both dates are inclusive."""
    query = {name: filters[name] for name in ("user", "project", "result", "logins")}
    try:
        for field, parameter, days in (("from", "since", 0), ("to", "until", 1)):
            if filters[field]:
                query[parameter] = str(dt.date.fromisoformat(filters[field]) + dt.timedelta(days))
    except (ValueError, OverflowError):
        raise Refused("BadFilter", "Enter dates as YYYY-MM-DD, such as 2026-12-24.") from None
    if filters["to"] and query.get("since", "") >= query["until"]:
        raise Refused("BadFilter", "The first date must not be after the last date.")
    return {name: value for name, value in query.items() if value}
