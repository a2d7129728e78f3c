"""The page of backups: whole copies of volumes that outlive them."""

from __future__ import annotations

import asyncio
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.storage.volumes import ROWS_MAX, ask
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

PASSING = {"creating", "restoring", "deleting"}


async def backups(visit: PageRequest, message: str = "") -> Response:
    """All backups, and the volumes that there could be one of."""
    wanted = {"limit": str(ROWS_MAX), "marker": visit.query.get("after", "")}
    query = urlencode({name: value for name, value in wanted.items() if value})
    found, volumes = await asyncio.gather(
        ask(visit, "GET", f"/backups/detail?{query}"), ask(visit, "GET", "/volumes?limit=1000")
    )
    rows = found["backups"]
    return await show(
        visit,
        "backups.html",
        400 if message else 200,
        rows=rows,
        volumes={one["id"]: one["name"] or one["id"] for one in volumes["volumes"]},
        more=rows[-1]["id"] if "backups_links" in found else "",
        passing=any(one["status"] in PASSING for one in rows),
        message=message,
    )


async def make_backup(visit: PageRequest) -> Response:
    """Copy a volume, or what has changed since its last backup; servers go on writing meanwhile."""
    wanted = {
        "volume_id": visit.field("volume"),
        "name": visit.field("name"),
        "incremental": bool(visit.field("incremental")),
        "force": True,
    }
    return await _or_say(visit, "/backups", {"backup": wanted})


async def restore(visit: PageRequest) -> Response:
    """Make a new volume of a backup."""
    path = f"/backups/{quote(visit.place['backup'], safe='')}/restore"
    return await _or_say(visit, path, {"restore": {"name": visit.field("name") or None}})


async def _or_say(visit: PageRequest, path: str, body: dict[str, dict[str, object]]) -> Response:
    try:
        await ask(visit, "POST", path, body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await backups(visit, error.message)
    return login.led(f"{PREFIX}/backups")


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete backups."""
    chosen = visit.form.get("backup", [])
    if chosen and visit.field("sure") != "yes":
        found = [await ask(visit, "GET", f"/backups/{quote(one, safe='')}") for one in chosen]
        items = [
            (one["backup"]["id"], one["backup"]["name"] or one["backup"]["id"]) for one in found
        ]
        return await show(visit, "sure.html", kind="backup", items=items, plural="backups")
    await delete_each(chosen, lambda one: ask(visit, "DELETE", f"/backups/{quote(one, safe='')}"))
    return login.led(f"{PREFIX}/backups")
