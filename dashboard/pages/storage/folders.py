"""Listing of the objects and subfolders in a folder of a bucket."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import unquote

from core.http.message import Response
from dashboard.pages.storage.bucket_paths import breadcrumbs, bucket_url
from dashboard.render import show
from dashboard.request_context import PageRequest

ROWS_MAX = 100
COUNTED_MAX = 1000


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
    query = {"format": "json", "delimiter": "/", "limit": str(ROWS_MAX + 1)}
    query |= {"prefix": prefix + name_filter, "marker": after}
    reply = await context.objects("GET", name, query=query)
    rows = [_row(entry, prefix) for entry in reply.body or []]
    return await show(
        context,
        "bucket.html",
        bucket=name,
        keeps_versions=reply.headers.get("x-versions-enabled") == "True",
        prefix_in=prefix,
        begins=name_filter,
        site=context.object_site,
        rows=rows[:ROWS_MAX],
        more=rows[ROWS_MAX - 1].name if len(rows) > ROWS_MAX else "",
        path=breadcrumbs(name, prefix),
        resource_url=bucket_url(name),
    )


def _row(entry: dict[str, Any], prefix: str) -> Row:
    if "subdir" in entry:
        return Row(entry["subdir"], entry["subdir"].removeprefix(prefix))
    # A folder marker object is labelled with its full name.
    label = entry["name"].removeprefix(prefix) or entry["name"]
    return Row(entry["name"], label, entry["bytes"], entry["last_modified"])


async def describe_count(context: PageRequest, bucket: str, prefix: str) -> str:
    """Describe the number of objects under a prefix, counting at most 1,000.

    An empty prefix gives the bucket's full count.
    """
    if not prefix:
        count = int((await context.objects("HEAD", bucket)).headers["x-container-object-count"])
    else:
        query = {"format": "json", "prefix": prefix, "limit": str(COUNTED_MAX)}
        count = len((await context.objects("GET", bucket, query=query)).body or [])
        if count == COUNTED_MAX:
            return f"more than {COUNTED_MAX - 1:,} objects"
    return f"{count:,} object{'s' * (count != 1)}"
