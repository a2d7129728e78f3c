"""Backups page. A backup is a copy of a volume that outlives the volume."""

from __future__ import annotations

import asyncio
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.storage.volumes import ROWS_MAX, call_api
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

TRANSIENT_STATES = {"creating", "restoring", "deleting"}


async def backups(visit: PageRequest, message: str = "") -> Response:
    """Render the backups and the volumes that can be backed up."""
    params = {"limit": str(ROWS_MAX), "marker": visit.query.get("after", "")}
    query = urlencode({name: value for name, value in params.items() if value})
    listing, volumes = await asyncio.gather(
        call_api(visit, "GET", f"/backups/detail?{query}"),
        call_api(visit, "GET", "/volumes?limit=1000"),
    )
    rows = listing["backups"]
    return await show(
        visit,
        "backups.html",
        400 if message else 200,
        rows=rows,
        volumes={volume["id"]: volume["name"] or volume["id"] for volume in volumes["volumes"]},
        more=rows[-1]["id"] if "backups_links" in listing else "",
        is_changing=any(backup["status"] in TRANSIENT_STATES for backup in rows),
        message=message,
    )


async def create_backup(visit: PageRequest) -> Response:
    """Create a full or incremental backup of a volume, even if it is in use."""
    backup_spec = {
        "volume_id": visit.field("volume"),
        "name": visit.field("name"),
        "incremental": bool(visit.field("incremental")),
        "force": True,
    }
    return await _call_or_show_error(visit, "/backups", {"backup": backup_spec})


async def restore(visit: PageRequest) -> Response:
    """Restore a backup to a new volume."""
    path = f"/backups/{quote(visit.path_params['backup'], safe='')}/restore"
    return await _call_or_show_error(
        visit, path, {"restore": {"name": visit.field("name") or None}}
    )


async def _call_or_show_error(
    visit: PageRequest, path: str, body: dict[str, dict[str, object]]
) -> Response:
    try:
        await call_api(visit, "POST", path, body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await backups(visit, error.message)
    return login.redirect(f"{PREFIX}/backups")


async def delete(visit: PageRequest) -> Response:
    """Delete the selected backups after a confirmation."""
    chosen = visit.form.get("backup", [])
    if chosen and visit.field("sure") != "yes":
        bodies = [
            await call_api(visit, "GET", f"/backups/{quote(backup_id, safe='')}")
            for backup_id in chosen
        ]
        items = [
            (body["backup"]["id"], body["backup"]["name"] or body["backup"]["id"])
            for body in bodies
        ]
        return await show(
            visit, "confirm-delete.html", kind="backup", items=items, plural="backups"
        )
    await delete_each(
        chosen, lambda backup_id: call_api(visit, "DELETE", f"/backups/{quote(backup_id, safe='')}")
    )
    return login.redirect(f"{PREFIX}/backups")
