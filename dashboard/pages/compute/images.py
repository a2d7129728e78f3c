"""Pages of images: disks that servers begin from, from an address or a file, and with whom they are shared."""

from __future__ import annotations

import asyncio
import re
from typing import Any
from urllib.parse import quote, unquote, urlencode

from core.errors import NotFound, Refused, RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute.servers import SERVICE as COMPUTE_SERVICE
from dashboard.pages.compute.servers import TOP as COMPUTE
from dashboard.pages.compute.servers import VERSION as COMPUTE_VERSION
from dashboard.pages.compute.servers import State
from dashboard.pages.identity.client import Directory
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status, reason_of

SERVICE = "The image service"
TOP = "/image/v2/images"
ROWS_MAX = 100
PATCH = {"content-type": "application/openstack-images-v2.1-json-patch"}
OCTETS = {"content-type": "application/octet-stream"}
ENDINGS = {  # of names, and the format that is in such files; distributions call qcow2 .img
    "img": "qcow2",
    **{name: name for name in ("qcow2", "raw", "iso", "vmdk", "vdi", "vhd", "vhdx")},
}
FORMATS = tuple(dict.fromkeys(ENDINGS.values()))
STATES = {
    "active": State("Ready"),
    "queued": State("Empty", "off"),
    "saving": State("Coming", "move", passing=True),
    "uploading": State("Coming", "move", passing=True),
    "importing": State("Coming", "move", passing=True),
    "deactivated": State("Withdrawn", "off"),
}
COPIED = re.compile(r"Copied (\d+) of (\d+) MiB")
PROJECT = re.compile(r"[0-9a-f]{32}")


def state_of(image: dict[str, Any]) -> State:
    """An image's state. Pure."""
    if image["status"] == "queued" and image.get("os_glance_import_task"):
        return STATES["importing"]  # whose turn comes
    if image["status"] == "queued" and image.get("os_glance_failed_import"):
        return State("Failed", "bad")
    return STATES.get(image["status"]) or State(str(image["status"]).capitalize(), "bad")


def described(url: str) -> tuple[str, str]:
    """Name and format that the end of an address suggests; "" for a format that it does not tell. Pure."""
    path = url.partition("://")[2].partition("?")[0].partition("#")[0].partition("/")[2]
    file = unquote(path).rstrip("/").rpartition("/")[2]
    name, _, ending = file.rpartition(".")
    kind = ENDINGS.get(ending.lower(), "")
    return (name if kind else file), kind


async def _ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    headers = PATCH if method == "PATCH" else None
    return raise_for_status(
        SERVICE, await visit.ask(method, TOP + path, body, headers=headers)
    ).body


def image_url(image_id: str) -> str:
    """The page of an image."""
    return f"{PREFIX}/image/{quote(image_id, safe='')}"


async def images(visit: PageRequest) -> Response:
    """Images that the project can use, a hundred at a time, and what others offer to it.

    Administrators are told of all projects' images, of whatever name, so they ask for their own and the public ones.
    """
    own, is_admin = visit.session.project_id, visit.session.is_admin
    wanted = {"limit": str(ROWS_MAX), "sort": "name:asc", "marker": visit.query.get("after", "")}
    wanted["owner"] = own if is_admin else ""
    query = urlencode({name: value for name, value in wanted.items() if value})
    others = "visibility=public" if is_admin else "visibility=shared&member_status=pending"
    found, more = await asyncio.gather(
        _ask(visit, "GET", f"?{query}"), _ask(visit, "GET", f"?{others}&limit={ROWS_MAX}")
    )
    strange = [one for one in more["images"] if one["owner"] != own]
    listed = found["images"] + (strange if is_admin and not wanted["marker"] else [])
    rows = [(one, state_of(one)) for one in listed]
    return await show(
        visit,
        "images.html",
        rows=rows,
        more=found["images"][-1]["id"] if "next" in found else "",
        offered=[] if is_admin else strange,
        passing=any(state.passing for _, state in rows),
    )


async def new_image(visit: PageRequest, message: str = "") -> Response:
    """The forms, for an address and for a file."""
    form = {name: visit.field(name) for name in ("name", "url", "format")}
    status = 400 if message else 200
    return await show(visit, "new-image.html", status, message=message, formats=FORMATS, form=form)


async def make_image(visit: PageRequest) -> Response:
    """An image whose bytes are fetched from an address, or come next from the browser (`take_file`)."""
    url = visit.field("url").strip()
    name, kind = described(url)
    kind = visit.field("format") or kind
    made = ""
    try:
        if kind not in FORMATS:
            raise Refused("NoFormat", "The address does not tell the format: choose it.")
        wanted = {
            "name": visit.field("name") or name,
            "disk_format": kind,
            "container_format": "bare",
        }
        made = (await _ask(visit, "POST", "", wanted))["id"]
        if url:
            method = {"name": "web-download", "uri": url}
            await _ask(visit, "POST", f"/{made}/import", {"method": method})
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        if made:
            await visit.ask("DELETE", f"{TOP}/{made}")
        return await new_image(visit, error.message)
    return login.led(image_url(made))


async def take_file(visit: PageRequest) -> Response:
    """The bytes of an image, from the page's script to the image service as they come."""
    path = f"{TOP}/{quote(visit.place['image'], safe='')}/file"
    reply = await visit.ask("PUT", path, visit.request.body, headers=OCTETS)
    told = "" if reply.status < 300 else reason_of(reply.body)
    return Response(reply.status, [("Content-Type", "text/plain; charset=utf-8")], told.encode())


async def image(visit: PageRequest, message: str = "") -> Response:
    """One image: how far it has come, or who uses it and with whom it is shared."""
    image_id = quote(visit.place["image"], safe="")
    found = await _ask(visit, "GET", f"/{image_id}")
    state, tasks, members, users = state_of(found), [], [], {}
    if found["status"] in {"active", "deactivated"}:
        members, users = await asyncio.gather(_members(visit, found), _users(visit, image_id))
    else:
        tasks = (await _ask(visit, "GET", f"/{image_id}/tasks"))["tasks"]
    told = tasks[0]["message"] if tasks else ""
    copied = COPIED.fullmatch(told)
    return await show(
        visit,
        "image.html",
        400 if message else 200,
        image=found,
        state=state,
        told=told,
        share=100 * int(copied[1]) / max(1, int(copied[2])) if copied else None,
        members=members,
        users=users,
        is_own=found["owner"] == visit.session.project_id,
        place=image_url(found["id"]),
        message=message,
    )


async def _members(visit: PageRequest, found: dict[str, Any]) -> list[dict[str, Any]]:
    if found["visibility"] != "shared":
        return []
    members: list[dict[str, Any]] = (await _ask(visit, "GET", f"/{found['id']}/members"))["members"]
    return members


async def _users(visit: PageRequest, image_id: str) -> dict[str, list[dict[str, Any]]]:
    """Servers and volumes of the project that began from an image."""
    holding = urlencode({"glance_metadata": str({"image_id": image_id}), "limit": ROWS_MAX})
    servers, volumes = await asyncio.gather(
        visit.ask(
            "GET", f"{COMPUTE}/servers?image={image_id}&limit={ROWS_MAX}", headers=COMPUTE_VERSION
        ),
        visit.ask("GET", f"/volume/v3/{visit.session.project_id}/volumes?{holding}"),
    )
    return {
        "server": raise_for_status(COMPUTE_SERVICE, servers).body["servers"],
        "volume": raise_for_status("The block storage service", volumes).body["volumes"],
    }


async def act(visit: PageRequest) -> Response:
    """Share an image with a project or no longer, open it to all, or take what another project offers."""
    action, image_id = visit.place["action"], quote(visit.place["image"], safe="")
    try:
        if action == "share":
            member = await _project(visit, visit.field("project").strip())
            await _ask(visit, "POST", f"/{image_id}/members", {"member": member})
        elif action == "unshare":
            members = visit.form.get("member", [])
            await delete_each(
                members,
                lambda one: _ask(visit, "DELETE", f"/{image_id}/members/{quote(one, safe='')}"),
            )
        elif action == "accept":
            path = f"/{image_id}/members/{visit.session.project_id}"
            await _ask(visit, "PUT", path, {"status": "accepted"})
        elif action == "open":
            change = {"op": "replace", "path": "/visibility", "value": visit.field("visibility")}
            await _ask(visit, "PATCH", f"/{image_id}", [change])
        else:
            raise NotFound("BadAction", "There is no such action.")
    except NotFound:
        raise
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await image(visit, error.message)
    return login.led(image_url(visit.place["image"]))


async def _project(visit: PageRequest, told: str) -> str:
    """The id of a project: of the visitor's own by name, of others for who may look them up. Raises Refused."""
    own = await login.projects_of(visit, visit.session)
    found = [one["id"] for one in own if one["name"] == told]
    if found or PROJECT.fullmatch(told):
        return str(found[0]) if found else told
    try:
        directory = Directory(visit, visit.session.token)
        listed = await directory.ask("GET", f"/projects?{urlencode({'name': told})}")
        return str(listed["projects"][0]["id"])
    except (Refused, IndexError):
        text = f"No project named {told} is known to you: ask its members for its id."
        raise Refused("NoProject", text) from None


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant and what began from it; then delete images."""
    chosen = visit.form.get("image", [])
    if not chosen:
        return login.led(f"{PREFIX}/images")
    if visit.field("sure") != "yes":
        items, hanging = [], {}
        for one in chosen:
            found = await _ask(visit, "GET", f"/{quote(one, safe='')}")
            items.append((found["id"], found["name"] or found["id"]))
            users = await _users(visit, found["id"])
            hanging[found["id"]] = [
                f"{kind} {one['name'] or one['id']} began from it, and stays"
                for kind, some in users.items()
                for one in some
            ]
        return await show(
            visit, "sure.html", kind="image", items=items, plural="images", hanging=hanging
        )
    await delete_each(chosen, lambda one: _ask(visit, "DELETE", f"/{quote(one, safe='')}"))
    return login.led(f"{PREFIX}/images")
