"""The `/manageable_volumes` and `/manageable_snapshots` APIs.

They are also served at the legacy paths `/os-volume-manage` and `/os-snapshot-manage`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import itemgetter
from typing import Any

from blockd.access import caller_project_id
from blockd.api.handlers import Handlers
from blockd.api.snapshots import format_snapshot
from blockd.api.volume_view import format_detail, load_context
from blockd.operations import manage_existing
from blockd.schemas import stripped
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.paging import Dialect
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql.paging import slice_page

SUMMARY_FIELDS = ("reference", "size", "safe_to_manage", "source_reference")
DIALECT = Dialect(
    number_max=10**6,
    has_offset=True,
    unknown_marker=lambda marker: bad_request(f"marker [{marker}] not found"),
)
SORTS: dict[str, Callable[[JsonObject], Any]] = {
    "size": itemgetter("size"),
    "reference": lambda row: str(row["reference"]["source-name"]),
}
VOLUME_BODY = wrapped("volume", manage_existing.ManagedVolume)
SNAPSHOT_BODY = wrapped("snapshot", manage_existing.ManagedSnapshot)


class Management(Handlers):
    """Admin handlers for managing existing volumes and snapshots."""

    def routes(self) -> list[Route]:
        manage_rule = "volume_extension:volume_manage"
        list_rule = "volume_extension:list_manageable"
        snapshot_rule = "snapshot_extension:snapshot_manage"
        list_snapshots_rule = "snapshot_extension:list_manageable"
        route_list = []
        for path, since in (("/os-volume-manage", (3, 0)), ("/manageable_volumes", (3, 8))):
            route = partial(Route, since=since)
            route_list += [
                route("POST", path, manage_rule, self.manage_volume, 202, VOLUME_BODY),
                route("GET", path, list_rule, self.volumes),
                route("GET", f"{path}/detail", list_rule, self.volumes_detail),
            ]
        for path, since in (("/os-snapshot-manage", (3, 0)), ("/manageable_snapshots", (3, 8))):
            route = partial(Route, since=since)
            route_list += [
                route("POST", path, snapshot_rule, self.manage_snapshot, 202, SNAPSHOT_BODY),
                route("GET", path, list_snapshots_rule, self.snapshots),
                route("GET", f"{path}/detail", list_snapshots_rule, self.snapshots_detail),
            ]
        return route_list

    async def manage_volume(self, call: ApiRequest) -> JsonObject:
        """Register an existing volume of the storage backend as a new Cinder volume."""
        call.allow(of={"project_id": caller_project_id(call)})
        body = call.body_as(manage_existing.ManagedVolume)
        body["name"] = stripped(body.get("name"))
        async with self._database.write() as db:
            row = await manage_existing.manage_volume(db, self._service, call, body)
            context = await load_context(db, self._service, [row])
        # As in Cinder, the response reports the transitional status `creating`.
        return {"volume": format_detail(call, {**row, "status": "creating"}, context)}

    async def manage_snapshot(self, call: ApiRequest) -> JsonObject:
        """Register an existing snapshot of the storage backend as a new Cinder snapshot."""
        call.allow(of={"project_id": caller_project_id(call)})
        body = call.body_as(manage_existing.ManagedSnapshot)
        info = await manage_existing.describe_volume(self._service, body["volume_id"])
        async with self._database.write() as db:
            row = await manage_existing.manage_snapshot(db, self._service, call, body, info)
        return {"snapshot": format_snapshot(call, row)}

    def _page(self, call: ApiRequest, entries: list[JsonObject]) -> list[JsonObject]:
        call.allow()
        host = call.query.get("host")
        if host is None:
            raise bad_request("Invalid host: a host must be specified.")
        manage_existing.check_host(self._service, host)
        request = DIALECT.page(call.query)
        entries = sort_entries(entries, call.query.get("sort") or "reference:asc")
        if (marker := request.marker) is not None:
            # The marker is the displayed reference of the previous page's last entry.
            names = (entry["reference"]["source-name"] for entry in entries)
            request = request._replace(marker=next((n for n in names if n in marker), marker))
        return slice_page(entries, request, lambda entry: entry["reference"]["source-name"]).rows

    async def volumes(self, call: ApiRequest) -> JsonObject:
        """List summaries of the manageable volumes."""
        return summarize(await self.volumes_detail(call))

    async def volumes_detail(self, call: ApiRequest) -> JsonObject:
        """List the manageable volumes in detail."""
        async with self._database.read() as db:
            entries = await manage_existing.manageable_volumes(db)
        return {"manageable-volumes": self._page(call, entries)}

    async def snapshots(self, call: ApiRequest) -> JsonObject:
        """List summaries of the manageable snapshots."""
        return summarize(await self.snapshots_detail(call))

    async def snapshots_detail(self, call: ApiRequest) -> JsonObject:
        """List the manageable snapshots in detail."""
        call.allow()
        async with self._database.read() as db:
            entries = await manage_existing.manageable_snapshots(db, self._service)
        return {"manageable-snapshots": self._page(call, entries)}


def sort_entries(entries: list[JsonObject], sort: str) -> list[JsonObject]:
    """Sort entries by a `sort` query value such as `size:desc,reference`.

    Raises:
        Fault: 400 if a sort key or direction is invalid.
    """
    for part in reversed(sort.split(",")):
        key, _, direction = part.strip().partition(":")
        if key not in SORTS or direction not in {"", "asc", "desc"}:
            raise bad_request(f"Invalid sort keys passed: {part[:80]}")
        entries = sorted(entries, key=SORTS[key], reverse=direction != "asc")
    return entries


def summarize(body: JsonObject) -> JsonObject:
    """Reduce the entries of a detailed list response to their summary fields."""
    return {
        key: [{name: entry[name] for name in SUMMARY_FIELDS if name in entry} for entry in entries]
        for key, entries in body.items()
    }
