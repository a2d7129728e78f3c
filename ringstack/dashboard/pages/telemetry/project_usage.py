"""Usage by project: a sortable table of the resources and storage that projects use now."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.telemetry.range_queries import SERVICE
from ringstack.dashboard.render import show, size
from ringstack.dashboard.request_context import PageRequest, raise_for_status

ROWS_MAX = 100
NAME, TOTAL = "project_name", "storage_bytes"


class Column(NamedTuple):
    """A figure of the Metric API's current usage, with its label."""

    field: str
    label: str

    def text(self, usage: dict[str, Any]) -> str:
        """Format this figure with the unit that ends its field name."""
        value = usage[self.field]
        if value is None:
            return "unknown"
        if self.field.endswith("_bytes"):
            return size(value)
        if self.field.endswith("_gib"):
            return f"{value:,} GiB"
        if self.field.endswith("_mib"):
            return f"{value / 1024:,.1f} GiB" if value >= 1024 else f"{value} MiB"
        return f"{value:,}"


COLUMNS = (
    Column(TOTAL, "Total storage"),
    Column("object_bytes", "Object storage"),
    Column("objects", "Objects"),
    Column("volume_gib", "Volumes"),
    Column("snapshot_gib", "Snapshots"),
    Column("image_bytes", "Images"),
    Column("server_disk_gib", "Server disks"),
    Column("servers", "Servers"),
    Column("vcpus", "vCPUs"),
    Column("ram_mib", "Memory"),
)


async def fetch_current_usage(context: PageRequest, project_id: str = "") -> list[dict[str, Any]]:
    """Return the current usage of one project, or of every project that the user may read."""
    query = f"?{urlencode({'project_id': project_id})}" if project_id else ""
    reply = await context.call_api("GET", f"/metric/v1/usage/current{query}")
    projects: list[dict[str, Any]] = raise_for_status(SERVICE, reply).body["projects"]
    return projects


async def project_usage(context: PageRequest) -> Response:
    """Render one page of projects, sorted by the column `sort`, and the totals of all projects."""
    sort, page = context.query.get("sort", TOTAL), context.query.get("page", "1")
    order = context.query.get("order", "asc" if sort == NAME else "desc")
    if sort not in {NAME, *(column.field for column in COLUMNS)} or order not in {"asc", "desc"}:
        raise Refused("BadSort", "Unknown sort order. Select a column heading to sort the table.")
    if not is_number(page) or not int(page):
        raise Refused("BadPage", "The page number must be 1 or more.")
    projects = await fetch_current_usage(context)
    projects.sort(
        key=lambda usage: usage[NAME].casefold() if sort == NAME else usage[sort] or 0,
        reverse=order == "desc",
    )
    start = (int(page) - 1) * ROWS_MAX
    return await show(
        context,
        "project-usage.html",
        columns=COLUMNS,
        rows=projects[start : start + ROWS_MAX],
        count=len(projects),
        totals={field: sum(usage[field] or 0 for usage in projects) for field, _ in COLUMNS},
        is_incomplete=any(usage["object_bytes"] is None for usage in projects),
        sort=sort,
        order=order,
        page=int(page),
        has_more=start + ROWS_MAX < len(projects),
    )
