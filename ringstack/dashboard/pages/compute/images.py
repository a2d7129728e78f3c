"""Image pages: listing, import from a URL, file upload and sharing."""

from __future__ import annotations

import asyncio
import re
from typing import Any
from urllib.parse import quote, unquote, urlencode

from core.errors import NotFound, Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.servers import API_PATH as COMPUTE
from ringstack.dashboard.pages.compute.servers import SERVICE as COMPUTE_SERVICE
from ringstack.dashboard.pages.compute.servers import VERSION as COMPUTE_VERSION
from ringstack.dashboard.pages.compute.servers import State
from ringstack.dashboard.pages.identity.client import IdentityClient
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    delete_each,
    error_message_of,
    page_message,
    raise_for_status,
)

SERVICE = "The image service"
API_PATH = "/image/v2/images"
ROWS_MAX = 100
PATCH_HEADERS = {"content-type": "application/openstack-images-v2.1-json-patch"}
UPLOAD_HEADERS = {"content-type": "application/octet-stream"}
FORMAT_BY_EXTENSION = {  # Disk format by file extension. Distributions use .img for qcow2.
    "img": "qcow2",
    **{name: name for name in ("qcow2", "raw", "iso", "vmdk", "vdi", "vhd", "vhdx")},
}
FORMATS = tuple(dict.fromkeys(FORMAT_BY_EXTENSION.values()))
STATES = {
    "active": State("Active"),
    "queued": State("Queued", "off"),
    "saving": State("Importing", "move", is_transient=True),
    "uploading": State("Importing", "move", is_transient=True),
    "importing": State("Importing", "move", is_transient=True),
    "deactivated": State("Deactivated", "off"),
}
PROGRESS_MESSAGE = re.compile(r"Copied (\d+) of (\d+) MiB")
PROJECT_ID = re.compile(r"[0-9a-f]{32}")


def state_of(image: dict[str, Any]) -> State:
    """Return an image's display state."""
    if image["status"] == "queued" and image.get("os_glance_import_task"):
        return STATES["importing"]  # The import job is queued.
    if image["status"] == "queued" and image.get("os_glance_failed_import"):
        return State("Failed", "bad")
    return STATES.get(image["status"]) or State(str(image["status"]).capitalize(), "bad")


def infer_name_and_format(url: str) -> tuple[str, str]:
    """Infer an image name and disk format from a URL. The format is "" if unknown."""
    path = url.partition("://")[2].partition("?")[0].partition("#")[0].partition("/")[2]
    file = unquote(path).rstrip("/").rpartition("/")[2]
    name, _, extension = file.rpartition(".")
    disk_format = FORMAT_BY_EXTENSION.get(extension.lower(), "")
    return (name if disk_format else file), disk_format


async def _call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    headers = PATCH_HEADERS if method == "PATCH" else None
    return raise_for_status(
        SERVICE, await context.call_api(method, API_PATH + path, body, headers=headers)
    ).body


def image_url(image_id: str) -> str:
    """Return the URL of an image's page."""
    return f"{PREFIX}/image/{quote(image_id, safe='')}"


async def images(context: PageRequest) -> Response:
    """Render the project's images, 100 per page, and pending sharing offers.

    The API returns all projects' images to administrators, so for them the page requests only their
    project's images and public ones.
    """
    project_id, is_admin = context.session.project_id, context.session.is_admin
    params = {"limit": str(ROWS_MAX), "sort": "name:asc", "marker": context.query.get("after", "")}
    params["owner"] = project_id if is_admin else ""
    query = urlencode({name: value for name, value in params.items() if value})
    extra_query = "visibility=public" if is_admin else "visibility=shared&member_status=pending"
    listing, extra_listing = await asyncio.gather(
        _call_api(context, "GET", f"?{query}"),
        _call_api(context, "GET", f"?{extra_query}&limit={ROWS_MAX}"),
    )
    foreign_images = [
        image_info for image_info in extra_listing["images"] if image_info["owner"] != project_id
    ]
    listed = listing["images"] + (foreign_images if is_admin and not params["marker"] else [])
    rows = [(image_info, state_of(image_info)) for image_info in listed]
    return await show(
        context,
        "images.html",
        rows=rows,
        more=listing["images"][-1]["id"] if "next" in listing else "",
        offered=[] if is_admin else foreign_images,
        is_changing=any(state.is_transient for _, state in rows),
    )


async def new_image(context: PageRequest, message: str = "") -> Response:
    """Render the forms that create an image from a URL or a file."""
    form = {name: context.field(name) for name in ("name", "url", "format")}
    status = 400 if message else 200
    return await show(
        context, "new-image.html", status, message=message, formats=FORMATS, form=form
    )


async def create_image(context: PageRequest) -> Response:
    """Create an image and import its data from a URL, if one is given.

    Otherwise the browser uploads the data next, through `upload_file`.
    """
    url = context.field("url").strip()
    name, disk_format = infer_name_and_format(url)
    disk_format = context.field("format") or disk_format
    image_id = ""
    try:
        if disk_format not in FORMATS:
            raise Refused("NoFormat", "Could not detect the format from the URL. Select a format.")
        body = {
            "name": context.field("name") or name,
            "disk_format": disk_format,
            "container_format": "bare",
        }
        image_id = (await _call_api(context, "POST", "", body))["id"]
        if url:
            method = {"name": "web-download", "uri": url}
            await _call_api(context, "POST", f"/{image_id}/import", {"method": method})
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        if image_id:
            await context.call_api("DELETE", f"{API_PATH}/{image_id}")
        return await new_image(context, error.message)
    return login.redirect(image_url(image_id))


async def upload_file(context: PageRequest) -> Response:
    """Stream image data from the browser's upload script to the image service."""
    path = f"{API_PATH}/{quote(context.path_params['image'], safe='')}/file"
    reply = await context.call_api("PUT", path, context.request.body, headers=UPLOAD_HEADERS)
    message = "" if reply.status < 300 else error_message_of(reply.body)
    return Response(reply.status, [("Content-Type", "text/plain; charset=utf-8")], message.encode())


async def image(context: PageRequest, message: str = "") -> Response:
    """Render an image's import progress, or its dependents and members once it is ready."""
    image_id = quote(context.path_params["image"], safe="")
    image_info = await _call_api(context, "GET", f"/{image_id}")
    state, tasks, members, users = state_of(image_info), [], [], {}
    if image_info["status"] in {"active", "deactivated"}:
        members, users = await asyncio.gather(
            _members(context, image_info), _dependents(context, image_id)
        )
    else:
        tasks = (await _call_api(context, "GET", f"/{image_id}/tasks"))["tasks"]
    task_message = tasks[0]["message"] if tasks else ""
    copied = PROGRESS_MESSAGE.fullmatch(task_message)
    return await show(
        context,
        "image.html",
        400 if message else 200,
        image=image_info,
        state=state,
        status_text=task_message,
        share=100 * int(copied[1]) / max(1, int(copied[2])) if copied else None,
        members=members,
        users=users,
        is_own=image_info["owner"] == context.session.project_id,
        resource_url=image_url(image_info["id"]),
        message=message,
    )


async def _members(context: PageRequest, image_info: dict[str, Any]) -> list[dict[str, Any]]:
    if image_info["visibility"] != "shared":
        return []
    members: list[dict[str, Any]] = (
        await _call_api(context, "GET", f"/{image_info['id']}/members")
    )["members"]
    return members


async def _dependents(context: PageRequest, image_id: str) -> dict[str, list[dict[str, Any]]]:
    """Return the project's servers and volumes that were created from an image."""
    volume_query = urlencode({"glance_metadata": str({"image_id": image_id}), "limit": ROWS_MAX})
    servers, volumes = await asyncio.gather(
        context.call_api(
            "GET", f"{COMPUTE}/servers?image={image_id}&limit={ROWS_MAX}", headers=COMPUTE_VERSION
        ),
        context.call_api("GET", f"/volume/v3/{context.session.project_id}/volumes?{volume_query}"),
    )
    return {
        "server": raise_for_status(COMPUTE_SERVICE, servers).body["servers"],
        "volume": raise_for_status("The block storage service", volumes).body["volumes"],
    }


async def act(context: PageRequest) -> Response:
    """Share or unshare an image, change its visibility, or accept a sharing offer."""
    action, image_id = context.path_params["action"], quote(context.path_params["image"], safe="")
    try:
        if action == "share":
            member = await _resolve_project(context, context.field("project").strip())
            await _call_api(context, "POST", f"/{image_id}/members", {"member": member})
        elif action == "unshare":
            members = context.form.get("member", [])
            await delete_each(
                members,
                lambda member_id: _call_api(
                    context, "DELETE", f"/{image_id}/members/{quote(member_id, safe='')}"
                ),
            )
        elif action == "accept":
            path = f"/{image_id}/members/{context.session.project_id}"
            await _call_api(context, "PUT", path, {"status": "accepted"})
        elif action == "open":
            change = {"op": "replace", "path": "/visibility", "value": context.field("visibility")}
            await _call_api(context, "PATCH", f"/{image_id}", [change])
        else:
            raise NotFound("BadAction", "Unknown action.")
    except NotFound:
        raise
    except Refused as error:
        return await image(context, page_message(error))
    return login.redirect(image_url(context.path_params["image"]))


async def _resolve_project(context: PageRequest, name_or_id: str) -> str:
    """Resolve a project name or ID to an ID, or raise Refused.

    Names of other projects resolve only for users with permission to list projects.
    """
    user_projects = await login.list_projects(context, context.session)
    matches = [project["id"] for project in user_projects if project["name"] == name_or_id]
    if matches or PROJECT_ID.fullmatch(name_or_id):
        return str(matches[0]) if matches else name_or_id
    try:
        identity = IdentityClient(context, context.session.token)
        listed = await identity.request("GET", f"/projects?{urlencode({'name': name_or_id})}")
        return str(listed["projects"][0]["id"])
    except (Refused, IndexError):
        text = f"Project {name_or_id} was not found among your projects. Enter its ID instead."
        raise Refused("NoProject", text) from None


async def delete(context: PageRequest) -> Response:
    """Delete images after a confirmation that lists resources created from them."""
    selected = context.form.get("image", [])
    if not selected:
        return login.redirect(f"{PREFIX}/images")
    if context.field("sure") != "yes":
        items, dependents = [], {}
        for image_id in selected:
            image_info = await _call_api(context, "GET", f"/{quote(image_id, safe='')}")
            items.append((image_info["id"], image_info["name"] or image_info["id"]))
            users = await _dependents(context, image_info["id"])
            dependents[image_info["id"]] = [
                f"{kind} {resource['name'] or resource['id']} was created from it and is "
                "not deleted"
                for kind, resources in users.items()
                for resource in resources
            ]
        return await show(
            context,
            "confirm-delete.html",
            kind="image",
            items=items,
            plural="images",
            dependents=dependents,
        )
    await delete_each(
        selected,
        lambda selected_id: _call_api(context, "DELETE", f"/{quote(selected_id, safe='')}"),
    )
    return login.redirect(f"{PREFIX}/images")
