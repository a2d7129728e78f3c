"""The page of volumes: disks that outlive servers, and their snapshots."""

from __future__ import annotations

import asyncio
import datetime as dt
from typing import Any, NamedTuple
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute.servers import TOP as COMPUTE
from dashboard.pages.compute.servers import VERSION as COMPUTE_VERSION
from dashboard.pages.compute.servers import detaching, leaving_of, server_names
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each, is_number, raise_for_status

SERVICE = "The block storage service"
VERSION = {"OpenStack-API-Version": "volume 3.60"}
ROWS_MAX = 100
PAST_S_MAX = 30 * 86_400  # what the service keeps at most, whatever a type says
PASSING = {
    "creating",
    "reverting",
    "attaching",
    "detaching",
    "deleting",
    "extending",
    "backing-up",
    "reserved",
}


async def ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """One request to the service. Raises as `checked`."""
    target = f"/volume/v3/{visit.session.project_id}{path}"
    return raise_for_status(SERVICE, await visit.ask(method, target, body, headers=VERSION)).body


async def volumes(visit: PageRequest, message: str = "") -> Response:
    """All volumes with the servers that have them, and snapshots."""
    after = visit.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    found, snapshots, servers = await asyncio.gather(
        ask(visit, "GET", f"/volumes/detail?limit={ROWS_MAX}{marker}"),
        ask(visit, "GET", f"/snapshots/detail?limit={ROWS_MAX}"),
        server_names(visit),
    )
    rows = found["volumes"]
    return await show(
        visit,
        "volumes.html",
        400 if message else 200,
        rows=rows,
        names={one["id"]: one["name"] or one["id"] for one in rows},
        more=rows[-1]["id"] if "volumes_links" in found else "",
        snapshots=snapshots["snapshots"],
        servers=servers,
        passing=any(one["status"] in PASSING for one in (*rows, *snapshots["snapshots"])),
        message=message,
    )


async def make_volume(visit: PageRequest) -> Response:
    """A new volume: empty, or what a snapshot holds, under its name and of its size."""
    size, snapshot = visit.field("size"), visit.field("snapshot")
    wanted: dict[str, Any] = {"name": visit.field("name")}
    if snapshot:
        known = await ask(visit, "GET", f"/snapshots/{quote(snapshot, safe='')}")
        wanted = {"name": wanted["name"] or known["snapshot"]["name"], "snapshot_id": snapshot}
    else:
        wanted["size"] = int(size) if is_number(size) else size
    try:
        await ask(visit, "POST", "/volumes", {"volume": wanted})
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await volumes(visit, error.message)
    return login.led(f"{PREFIX}/volumes")


class Past(NamedTuple):
    """How far back a volume can be looked at: from `begin` (ISO 8601, UTC) for so many seconds, until now."""

    begin: str
    span_s: int


def past_of(volume: dict[str, Any], types: list[dict[str, Any]], now_us: int) -> Past | None:
    """What a volume's type keeps of it, for those that began empty: a copy has no past of its own. Pure."""
    kinds = [one.get("extra_specs", {}) for one in types if one["name"] == volume["volume_type"]]
    window = str(kinds[0].get("ringstack:retention_s", "0")) if kinds else "0"
    copied = any(
        volume.get(one) for one in ("snapshot_id", "source_volid", "volume_image_metadata")
    )
    if copied or not window.isdecimal():
        return None
    now = dt.datetime.fromtimestamp(now_us // 1_000_000, dt.UTC).replace(tzinfo=None)
    made = dt.datetime.fromisoformat(volume["created_at"]).replace(microsecond=0)
    begin = max(
        made + dt.timedelta(seconds=1), now - dt.timedelta(seconds=min(int(window), PAST_S_MAX))
    )
    span_s = int((now - begin).total_seconds())
    return Past(begin.isoformat(), span_s) if span_s > 0 else None


async def volume(visit: PageRequest, message: str = "") -> Response:
    """One volume: who has it, its snapshots, and a way back to what it was."""
    name = quote(visit.place["volume"], safe="")
    found, snapshots, types, servers = await asyncio.gather(
        ask(visit, "GET", f"/volumes/{name}"),
        ask(visit, "GET", f"/snapshots/detail?volume_id={name}&limit={ROWS_MAX}"),
        ask(visit, "GET", "/types"),
        server_names(visit),
    )
    shown = found["volume"]
    if shown["status"] == "in-use" and leaving_of(visit) == shown["id"]:
        shown["status"] = "detaching"
    past = past_of(shown, types["volume_types"], visit.site.env.wall_us())
    marks = {}
    if past is not None:
        begin = dt.datetime.fromisoformat(past.begin)
        for one in snapshots["snapshots"]:
            second = int((dt.datetime.fromisoformat(one["created_at"]) - begin).total_seconds())
            if 0 <= second <= past.span_s:
                marks[second] = one["name"] or one["id"]
    return await show(
        visit,
        "volume.html",
        400 if message else 200,
        volume=shown,
        snapshots=sorted(
            snapshots["snapshots"], key=lambda one: str(one["created_at"]), reverse=True
        ),
        servers=servers,
        past=past,
        marks=marks,
        passing=any(one["status"] in PASSING for one in (shown, *snapshots["snapshots"])),
        place=f"{PREFIX}/volume/{name}",
        message=message,
    )


async def act(visit: PageRequest) -> Response:
    """Do something with a volume; what is refused is said on its page."""
    try:
        return login.led(await _done(visit))
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await volume(visit, error.message)


async def _done(visit: PageRequest) -> str:
    """Do what is asked, and tell which page shows it. Raises Refused."""
    action, name = visit.place["action"], quote(visit.place["volume"], safe="")
    own = f"{PREFIX}/volume/{name}"
    if action in {"attach", "detach"}:
        await _plug(visit, name, is_wanted=action == "attach")
        back = login.safe_redirect_target(visit.field("back") or own)
        return back if action == "attach" else f"{back}?{detaching(visit, visit.place['volume'])}"
    if action == "then":
        await ask(visit, "POST", "/volumes", {"volume": _as_it_was(visit)})
        return f"{PREFIX}/volumes"
    size, label = visit.field("size"), visit.field("name")
    bodies: dict[str, tuple[str, Any]] = {
        "grow": ("os-extend", {"new_size": int(size) if is_number(size) else size}),
        "revert": ("revert", {"snapshot_id": visit.field("snapshot")}),
        "snapshot": (
            "snapshot",
            {"volume_id": visit.place["volume"], "name": label, "force": True},
        ),
    }
    if action not in bodies:
        raise Refused("BadAction", "There is no such action.")
    path = "/snapshots" if action == "snapshot" else f"/volumes/{name}/action"
    await ask(visit, "POST", path, dict([bodies[action]]))
    return own


async def _plug(visit: PageRequest, name: str, *, is_wanted: bool) -> None:
    """Give a server a volume, or take it away."""
    top = f"{COMPUTE}/servers/{quote(visit.field('server'), safe='')}/os-volume_attachments"
    method, path, body = "DELETE", f"{top}/{name}", None
    if is_wanted:
        method, path = "POST", top
        body = {"volumeAttachment": {"volumeId": visit.place["volume"]}}
    reply = await visit.ask(method, path, body, headers=COMPUTE_VERSION)
    raise_for_status("The compute service", reply)


def _as_it_was(visit: PageRequest) -> dict[str, Any]:
    """A volume that begins as this one was at the moment that was chosen. Raises Refused."""
    try:
        begin = dt.datetime.fromisoformat(visit.field("begin"))
        at = (begin + dt.timedelta(seconds=int(visit.field("second")))).isoformat()
    except (ValueError, OverflowError):
        raise Refused("BadTime", "Choose a moment on the line.") from None
    return {
        "name": visit.field("name"),
        "source_volid": visit.place["volume"],
        "metadata": {"ringstack:at": at},
    }


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete volumes or snapshots."""
    kind = visit.field("kind")
    if kind not in {"volume", "snapshot"}:
        raise Refused("BadKind", "Volumes and snapshots are deleted here.")
    chosen = visit.form.get(kind, [])
    if chosen and visit.field("sure") != "yes":
        found = [await ask(visit, "GET", f"/{kind}s/{quote(one, safe='')}") for one in chosen]
        items = [(one[kind]["id"], one[kind]["name"] or one[kind]["id"]) for one in found]
        return await show(visit, "sure.html", kind=kind, items=items, plural="volumes")
    await delete_each(chosen, lambda one: ask(visit, "DELETE", f"/{kind}s/{quote(one, safe='')}"))
    return login.led(f"{PREFIX}/volumes")
