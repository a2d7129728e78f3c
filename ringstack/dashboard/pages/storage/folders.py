"""Folders of a bucket: listing and creation.

A folder is a name prefix that ends with a slash. An empty folder needs a folder marker, which is an
empty object with the name of the folder.
"""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import unquote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.storage import bucket_paths
from ringstack.dashboard.pages.storage.storage_policies import list_storage_policies
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message

ROWS_MAX = 100
COUNTED_MAX = 1000
MARKER_TYPE = "application/directory"  # Swift clients recognize a folder marker by this type.


class Row(NamedTuple):
    """Object or folder in a listing. A folder's name ends with "/" and it has no size or date."""

    name: str
    label: str
    size: int = 0
    changed: str = ""


async def bucket(context: PageRequest) -> Response:
    """Render a folder, 100 rows per page. The `name_filter` parameter filters by prefix."""
    name = context.path_params["bucket"]
    prefix = context.query.get("prefix") or unquote(context.query.get("in", ""))
    name_filter, after = context.query.get("begins", ""), context.query.get("after", "")
    query = {"format": "json", "delimiter": "/", "limit": str(ROWS_MAX + 2)}
    query |= {"prefix": prefix + name_filter, "marker": after}
    reply, policies = await asyncio.gather(
        context.objects("GET", name, query=query), list_storage_policies(context)
    )
    entries = reply.body or []
    rows = [_row(entry, prefix) for entry in entries if not _is_marker_of(entry, prefix)]
    moved = context.query.get("moved", "")
    return await show(
        context,
        "bucket.html",
        bucket=name,
        keeps_versions=reply.headers.get("x-versions-enabled") == "True",
        policy=policies.get(reply.headers.get("x-storage-policy", "")),
        parent=bucket_paths.parent_folder(prefix),
        has_marker=len(rows) < len(entries),
        moved=int(moved) if is_number(moved) else 0,
        prefix_in=prefix,
        begins=name_filter,
        site=context.object_site,
        rows=rows[:ROWS_MAX],
        more=rows[ROWS_MAX - 1].name if len(rows) > ROWS_MAX else "",
        path=bucket_paths.breadcrumbs(name, prefix),
        resource_url=bucket_paths.bucket_url(name),
    )


def _is_marker_of(entry: dict[str, Any], folder: str) -> bool:
    return folder.endswith("/") and entry.get("name") == folder and not entry["bytes"]


def _row(entry: dict[str, Any], prefix: str) -> Row:
    if "subdir" in entry:
        return Row(entry["subdir"], entry["subdir"].removeprefix(prefix))
    # An object that has data and the name of its folder is labelled with its full name.
    label = entry["name"].removeprefix(prefix) or entry["name"]
    return Row(entry["name"], label, entry["bytes"], entry["last_modified"])


async def new_folder(context: PageRequest, message: str = "") -> Response:
    """Render the form that creates a folder."""
    bucket = context.path_params["bucket"]
    prefix = "".join(context.names("prefix")) or context.query.get("prefix", "")
    return await show(
        context,
        "new-folder.html",
        400 if message else 200,
        bucket=bucket,
        prefix_in=prefix,
        path=bucket_paths.breadcrumbs(bucket, prefix),
        resource_url=bucket_paths.bucket_url(bucket),
        name=context.field("name"),
        message=message,
    )


async def create_folder(context: PageRequest) -> Response:
    """Create a folder marker and open the folder, or show the form again with the error message."""
    bucket, name = context.path_params["bucket"], context.field("name").strip().strip("/")
    folder = f"{''.join(context.names('prefix'))}{name}/"
    if not name:
        return await new_folder(context, "Enter a folder name.")
    try:
        bucket_paths.check_new_name(name)
        if await folder_exists(context, bucket, folder):
            return await new_folder(context, f"The folder {folder} already exists.")
        headers = {"Content-Type": MARKER_TYPE, "If-None-Match": "*"}
        await context.objects("PUT", bucket, folder, headers=headers)
    except Refused as error:
        return await new_folder(context, page_message(error))
    return login.redirect(bucket_paths.bucket_url(bucket, folder))


async def list_names(
    context: PageRequest, bucket: str, prefix: str, limit: int, after: str = ""
) -> list[str]:
    """Return up to `limit` object names under a prefix, including those in subfolders."""
    query = {"format": "json", "prefix": prefix, "limit": str(limit), "marker": after}
    reply = await context.objects("GET", bucket, query=query)
    return [entry["name"] for entry in reply.body or []]


async def folder_exists(context: PageRequest, bucket: str, folder: str) -> bool:
    """Return True if a folder has a marker or contains an object."""
    return bool(await list_names(context, bucket, folder, 1))


class Batch(NamedTuple):
    """Object names to process, and the folders that remain.

    The listing of the first remaining folder continues after the name `after`.
    """

    names: list[str]
    folders: list[str]
    after: str


async def next_batch(context: PageRequest, size: int) -> Batch:
    """Return the form's objects, followed by objects of its folders up to a total of `size`.

    The form has the fields `object`, `folder` and `after`.
    """
    bucket, names = context.path_params["bucket"], context.names("object")
    folders, after = context.names("folder"), "".join(context.names("after"))
    while folders and (limit := size - len(names)) > 0:
        listed = await list_names(context, bucket, folders[0], limit, after)
        names += listed
        folders, after = (folders, names[-1]) if len(listed) == limit else (folders[1:], "")
    return Batch(names, folders, after)


async def describe_count(context: PageRequest, bucket: str, prefix: str) -> str:
    """Describe the number of objects under a prefix, counting at most 1,000.

    An empty prefix gives the bucket's full count.
    """
    if not prefix:
        count = int((await context.objects("HEAD", bucket)).headers["x-container-object-count"])
    else:
        count = len(await list_names(context, bucket, prefix, COUNTED_MAX))
        if count == COUNTED_MAX:
            return f"more than {COUNTED_MAX - 1:,} objects"
    return f"{count:,} object{'s' * (count != 1)}"
