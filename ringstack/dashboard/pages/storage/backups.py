"""Backups page. A backup is a copy of a volume that outlives the volume."""

from __future__ import annotations

import asyncio
from functools import partial
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.volumes import ROWS_MAX, call_api
from ringstack.dashboard.render import delete_selected, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message

TRANSIENT_STATES = {"creating", "restoring", "deleting"}


async def backups(context: PageRequest, message: str = "") -> Response:
    """Render the backups and the volumes that can be backed up."""
    params = {"limit": str(ROWS_MAX), "marker": context.query.get("after", "")}
    query = urlencode({name: value for name, value in params.items() if value})
    listing, volumes = await asyncio.gather(
        call_api(context, "GET", f"/backups/detail?{query}"),
        call_api(context, "GET", "/volumes?limit=1000"),
    )
    rows = listing["backups"]
    return await show(
        context,
        "backups.html",
        400 if message else 200,
        rows=rows,
        volumes={volume["id"]: volume["name"] or volume["id"] for volume in volumes["volumes"]},
        more=rows[-1]["id"] if "backups_links" in listing else "",
        is_changing=any(backup["status"] in TRANSIENT_STATES for backup in rows),
        message=message,
    )


async def create_backup(context: PageRequest) -> Response:
    """Create a full or incremental backup of a volume, even if it is in use."""
    backup_spec = {
        "volume_id": context.field("volume"),
        "name": context.field("name"),
        "incremental": bool(context.field("incremental")),
        "force": True,
    }
    return await _call_or_show_error(context, "/backups", {"backup": backup_spec})


async def restore(context: PageRequest) -> Response:
    """Restore a backup to a new volume."""
    path = f"/backups/{quote(context.path_params['backup'], safe='')}/restore"
    return await _call_or_show_error(
        context, path, {"restore": {"name": context.field("name") or None}}
    )


async def _call_or_show_error(
    context: PageRequest, path: str, body: dict[str, dict[str, object]]
) -> Response:
    try:
        await call_api(context, "POST", path, body)
    except Refused as error:
        return await backups(context, page_message(error))
    return login.redirect(f"{PREFIX}/backups")


async def delete(context: PageRequest) -> Response:
    """Delete the selected backups after a confirmation."""
    return await delete_selected(
        context,
        partial(call_api, context),
        "backup",
        "backups",
        lambda item: item["name"] or item["id"],
    )
