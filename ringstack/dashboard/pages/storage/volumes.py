"""Pages for volumes and their snapshots."""

from __future__ import annotations

import asyncio
import datetime as dt
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute.servers import API_PATH as COMPUTE
from ringstack.dashboard.pages.compute.servers import VERSION as COMPUTE_VERSION
from ringstack.dashboard.pages.compute.servers import (
    detach_query,
    detaching_volume_id,
    server_names,
)
from ringstack.dashboard.render import confirm, delete_selected, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message, raise_for_status

SERVICE = "The block storage service"
VERSION = {"OpenStack-API-Version": "volume 3.60"}
ROWS_MAX = 100
DEFAULT_TYPE = "__DEFAULT__"
# The service's maximum history retention, regardless of the volume type.
RECOVERY_WINDOW_S_MAX = 30 * 86_400
TRANSIENT_STATES = {
    "creating",
    "reverting",
    "attaching",
    "detaching",
    "deleting",
    "extending",
    "backing-up",
    "reserved",
}


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Block Storage API and return the body, or raise RingstackError."""
    target = f"/volume/v3/{context.session.project_id}{path}"
    return raise_for_status(
        SERVICE, await context.call_api(method, target, body, headers=VERSION)
    ).body


async def volumes(context: PageRequest, message: str = "") -> Response:
    """Render the volumes with their servers, and the snapshots."""
    after = context.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    listing, snapshots, types, servers = await asyncio.gather(
        call_api(context, "GET", f"/volumes/detail?limit={ROWS_MAX}{marker}"),
        call_api(context, "GET", f"/snapshots/detail?limit={ROWS_MAX}"),
        call_api(context, "GET", "/types"),
        server_names(context),
    )
    rows = listing["volumes"]
    return await show(
        context,
        "volumes.html",
        400 if message else 200,
        rows=rows,
        names={row["id"]: row["name"] or row["id"] for row in rows},
        more=rows[-1]["id"] if "volumes_links" in listing else "",
        snapshots=snapshots["snapshots"],
        types=[entry for entry in types["volume_types"] if entry["name"] != DEFAULT_TYPE],
        servers=servers,
        is_changing=any(
            item["status"] in TRANSIENT_STATES for item in (*rows, *snapshots["snapshots"])
        ),
        message=message,
    )


async def create_volume(context: PageRequest) -> Response:
    """Create an empty volume, or a volume from a snapshot.

    A volume from a snapshot has the snapshot's size. If the form gives no name, it also has the
    snapshot's name.
    """
    size, snapshot = context.field("size"), context.field("snapshot")
    volume_spec: dict[str, Any] = {"name": context.field("name")}
    if snapshot:
        snapshot_body = await call_api(context, "GET", f"/snapshots/{quote(snapshot, safe='')}")
        volume_spec = {
            "name": volume_spec["name"] or snapshot_body["snapshot"]["name"],
            "snapshot_id": snapshot,
        }
    else:
        volume_spec["size"] = int(size) if is_number(size) else size
    if context.field("type"):
        volume_spec["volume_type"] = context.field("type")
    try:
        await call_api(context, "POST", "/volumes", {"volume": volume_spec})
    except Refused as error:
        return await volumes(context, page_message(error))
    return login.redirect(f"{PREFIX}/volumes")


class RecoveryWindow(NamedTuple):
    """Point-in-time recovery window from `begin` (ISO 8601, UTC) until now.

    `span_s` is its length in seconds.
    """

    begin: str
    span_s: int


def recovery_window(
    volume: dict[str, Any], types: list[dict[str, Any]], now_us: int
) -> RecoveryWindow | None:
    """Return the recovery window that a volume's type provides, or None.

    Volumes created from a snapshot, volume or image have no history.
    """
    extra_specs = [
        volume_type.get("extra_specs", {})
        for volume_type in types
        if volume_type["name"] == volume["volume_type"]
    ]
    window = str(extra_specs[0].get("ringstack:retention_s", "0")) if extra_specs else "0"
    copied = any(
        volume.get(source_field)
        for source_field in ("snapshot_id", "source_volid", "volume_image_metadata")
    )
    if copied or not window.isdecimal():
        return None
    now = dt.datetime.fromtimestamp(now_us // 1_000_000, dt.UTC).replace(tzinfo=None)
    created_at = dt.datetime.fromisoformat(volume["created_at"]).replace(microsecond=0)
    begin = max(
        created_at + dt.timedelta(seconds=1),
        now - dt.timedelta(seconds=min(int(window), RECOVERY_WINDOW_S_MAX)),
    )
    span_s = int((now - begin).total_seconds())
    return RecoveryWindow(begin.isoformat(), span_s) if span_s > 0 else None


async def volume(context: PageRequest, message: str = "") -> Response:
    """Render a volume's attachments, snapshots and point-in-time recovery form."""
    volume_id = quote(context.path_params["volume"], safe="")
    body, snapshots, types, servers = await asyncio.gather(
        call_api(context, "GET", f"/volumes/{volume_id}"),
        call_api(context, "GET", f"/snapshots/detail?volume_id={volume_id}&limit={ROWS_MAX}"),
        call_api(context, "GET", "/types"),
        server_names(context),
    )
    volume_info = body["volume"]
    if volume_info["status"] == "in-use" and detaching_volume_id(context) == volume_info["id"]:
        volume_info["status"] = "detaching"
    window = recovery_window(volume_info, types["volume_types"], context.console.env.wall_us())
    marks = {}
    if window is not None:
        begin = dt.datetime.fromisoformat(window.begin)
        for snapshot in snapshots["snapshots"]:
            second = int(
                (dt.datetime.fromisoformat(snapshot["created_at"]) - begin).total_seconds()
            )
            if 0 <= second <= window.span_s:
                marks[second] = snapshot["name"] or snapshot["id"]
    return await show(
        context,
        "volume.html",
        400 if message else 200,
        volume=volume_info,
        snapshots=sorted(
            snapshots["snapshots"], key=lambda snapshot: str(snapshot["created_at"]), reverse=True
        ),
        servers=servers,
        past=window,
        marks=marks,
        is_changing=any(
            item["status"] in TRANSIENT_STATES for item in (volume_info, *snapshots["snapshots"])
        ),
        resource_url=f"{PREFIX}/volume/{volume_id}",
        message=message,
    )


async def act(context: PageRequest) -> Response:
    """Perform a volume action, showing any rejection on the volume's page."""
    try:
        if context.path_params["action"] == "detach" and context.field("sure") != "yes":
            return await _confirm_detach(context)
        return login.redirect(await _perform_action(context))
    except Refused as error:
        return await volume(context, page_message(error))


async def _confirm_detach(context: PageRequest) -> Response:
    volume_id = quote(context.path_params["volume"], safe="")
    body, servers = await asyncio.gather(
        call_api(context, "GET", f"/volumes/{volume_id}"), server_names(context)
    )
    name = body["volume"]["name"] or body["volume"]["id"]
    title = f"Detach {name} from {servers.get(context.field('server'), 'its server')}?"
    warning = "Unmount the volume in the server first, or recently written data may be lost."
    back = login.safe_redirect_target(context.field("back") or f"{PREFIX}/volume/{volume_id}")
    return await confirm(context, title, warning, "Detach", back)


async def _perform_action(context: PageRequest) -> str:
    """Perform the requested action and return the redirect URL, or raise Refused."""
    action, volume_id = context.path_params["action"], quote(context.path_params["volume"], safe="")
    volume_url = f"{PREFIX}/volume/{volume_id}"
    if action in {"attach", "detach"}:
        await _attach_or_detach(context, volume_id, is_wanted=action == "attach")
        back = login.safe_redirect_target(context.field("back") or volume_url)
        return (
            back
            if action == "attach"
            else f"{back}?{detach_query(context, context.path_params['volume'])}"
        )
    if action == "rename":
        change = {"name": context.field("new_name").strip()}
        await call_api(context, "PUT", f"/volumes/{volume_id}", {"volume": change})
        return volume_url
    if action == "then":
        await call_api(context, "POST", "/volumes", {"volume": _clone_request(context)})
        return f"{PREFIX}/volumes"
    size, label = context.field("size"), context.field("name")
    bodies: dict[str, tuple[str, Any]] = {
        "grow": ("os-extend", {"new_size": int(size) if is_number(size) else size}),
        "revert": ("revert", {"snapshot_id": context.field("snapshot")}),
        "snapshot": (
            "snapshot",
            {"volume_id": context.path_params["volume"], "name": label, "force": True},
        ),
    }
    if action not in bodies:
        raise Refused("BadAction", "Unknown action.")
    path = "/snapshots" if action == "snapshot" else f"/volumes/{volume_id}/action"
    await call_api(context, "POST", path, dict([bodies[action]]))
    return volume_url


async def _attach_or_detach(context: PageRequest, volume_id: str, *, is_wanted: bool) -> None:
    """Attach a volume to a server, or detach it."""
    attachments_path = (
        f"{COMPUTE}/servers/{quote(context.field('server'), safe='')}/os-volume_attachments"
    )
    method, path, body = "DELETE", f"{attachments_path}/{volume_id}", None
    if is_wanted:
        method, path = "POST", attachments_path
        body = {"volumeAttachment": {"volumeId": context.path_params["volume"]}}
    reply = await context.call_api(method, path, body, headers=COMPUTE_VERSION)
    raise_for_status("The compute service", reply)


def _clone_request(context: PageRequest) -> dict[str, Any]:
    """Return the request for a clone at the selected time, or raise Refused."""
    try:
        begin = dt.datetime.fromisoformat(context.field("begin"))
        at = (begin + dt.timedelta(seconds=int(context.field("second")))).isoformat()
    except (ValueError, OverflowError):
        raise Refused("BadTime", "Select a restore time on the timeline.") from None
    return {
        "name": context.field("name"),
        "source_volid": context.path_params["volume"],
        "metadata": {"ringstack:at": at},
    }


async def delete(context: PageRequest) -> Response:
    """Delete the selected volumes or snapshots after a confirmation."""
    kind = context.field("kind")
    if kind not in {"volume", "snapshot"}:
        raise Refused("BadKind", "Only volumes and snapshots can be deleted here.")
    return await delete_selected(
        context,
        partial(call_api, context),
        kind,
        "volumes",
        lambda item: item["name"] or item["id"],
    )
