"""The `/snapshots` API: create, list, show, update, delete and actions."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from blockd.access import caller_project_id, get_authorized_row, policy_target
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.db import job_queue, references, snapshots, volumes
from blockd.schemas import CommonFields, LegacyNaming, RequiredText, legacy_naming_changes
from blockd.states import SNAPSHOT_STATUSES, SnapshotEvent
from blockd.tables.snapshot import SnapshotRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import NOT_EMPTY, Flag, ShortText
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.paging import Page
from core.sql.table import Partial
from core.timestamps import format_naive

TABLE = snapshots.TABLE


@closed
class NewSnapshot(CommonFields):
    """The attributes of a new snapshot."""

    volume_id: ShortText | None
    force: NotRequired[Flag | None]


CREATE_BODY = wrapped("snapshot", NewSnapshot)
UPDATE_BODY = wrapped("snapshot", LegacyNaming, NOT_EMPTY)


class StatusReport(TypedDict):
    """The arguments of `os-update_snapshot_status` and `os-reset_status`."""

    status: RequiredText
    progress: NotRequired[object]


FILTERS = by_name(
    TABLE.c.name, TABLE.c.status, TABLE.c.volume_id, TABLE.c.size, display_name=TABLE.c.name
)
SORTS = by_name(TABLE.c.id, **FILTERS, created_at=TABLE.c.created_us, updated_at=TABLE.c.updated_us)
LISTING = Listing(TABLE, FILTERS, SORTS, counts=True)
# Statuses that an external snapshot driver may report, keyed by the current status.
REPORTABLE_STATUSES = {
    "creating": ("creating", "available", "error"),
    "deleting": ("deleting", "error_deleting"),
}


def format_snapshot(call: ApiRequest, row: SnapshotRow) -> JsonObject:
    """Format a snapshot for an API response."""
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "volume_id": row["volume_id"],
        "status": row["status"],
        "size": row["size"],
        "metadata": row["metadata"],
        "created_at": format_naive(row["created_us"]),
        "updated_at": format_naive(row["updated_us"]),
    }
    if call.microversion >= (3, 14):
        body["group_snapshot_id"] = row["group_snapshot_id"]
    if call.microversion >= (3, 41):
        body["user_id"] = row["user_id"]
    if call.microversion >= (3, 65):
        body["consumes_quota"] = row["consumes_quota"]
    return body


def format_extended(call: ApiRequest, row: SnapshotRow) -> JsonObject:
    """Format a snapshot with the extended attributes of detailed lists and GET."""
    body = format_snapshot(call, row)
    if call.is_allowed("volume_extension:extended_snapshot_attributes", of=policy_target(row)):
        body["os-extended-snapshot-attributes:progress"] = row["progress"]
        body["os-extended-snapshot-attributes:project_id"] = row["project_id"]
    return body


class Snapshots(Handlers):
    """Handlers for snapshots."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/snapshots", "/snapshots/{snapshot_id}"
        admin = "volume_extension:snapshot_admin_actions"
        update = "snapshot_extension:snapshot_actions:update_snapshot_status"
        unmanage = "snapshot_extension:snapshot_unmanage"
        actions = [
            Action("os-reset_status", f"{admin}:reset_status", self.reset, 202, StatusReport),
            Action("os-force_delete", f"{admin}:force_delete", self.force_delete),
            Action("os-update_snapshot_status", update, self.update_status, 202, StatusReport),
            Action("os-unmanage", unmanage, self.unmanage),
        ]
        return [
            Route("GET", collection_path, "volume:get_all_snapshots", self.list),
            Route("GET", f"{collection_path}/detail", "volume:get_all_snapshots", self.detail),
            Route("POST", collection_path, "volume:create_snapshot", self.create, 202, CREATE_BODY),
            Route("GET", item_path, "volume:get_snapshot", self.show),
            Route("PUT", item_path, "volume:update_snapshot", self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, "volume:delete_snapshot", self.delete, 202),
            Actions("POST", f"{item_path}/action", actions).route,
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> SnapshotRow:
        return await get_authorized_row(db, call, TABLE, call.variables["snapshot_id"], "Snapshot")

    async def _page(self, db: Connection, call: ApiRequest) -> Page[SnapshotRow]:
        added = by_name(TABLE.c.consumes_quota) if call.microversion >= (3, 65) else {}
        return await fetch_project_page(db, call, LISTING._replace(filters=FILTERS | added))

    async def list(self, call: ApiRequest) -> JsonObject:
        """List snapshots without the extended attributes."""
        async with self._database.read() as db:
            page = await self._page(db, call)
        return list_response(
            call, "snapshots", page, [format_snapshot(call, row) for row in page.rows]
        )

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List snapshots in detail."""
        async with self._database.read() as db:
            page = await self._page(db, call)
        return list_response(
            call, "snapshots", page, [format_extended(call, row) for row in page.rows]
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Start creating a snapshot."""
        body = call.body_as(NewSnapshot)
        call.allow(of={"project_id": caller_project_id(call)})
        force = body.get("force", False)
        if call.microversion >= (3, 66):
            if "force" in body and not force:
                raise bad_request(
                    "Invalid value for 'force': from microversion 3.66 it can only be true."
                )
            force = True
        async with self._database.write() as db:
            volume_id = body["volume_id"] or "None"
            volume = await get_authorized_row(db, call, volumes.TABLE, volume_id, "Volume")
            if not force and volume["status"] == "in-use":
                raise bad_request(f"Volume {volume['id']} is in-use: use force to snapshot it.")
            row = await snapshots.create(db, self._service, call, volume, body)
        return {"snapshot": format_snapshot(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a snapshot."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        return {
            "snapshot": {**format_extended(call, row), **references.engine_attributes(call, row)}
        }

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name or description of a snapshot."""
        body = call.body_as(LegacyNaming)
        changes = legacy_naming_changes(body)
        async with self._database.write() as db:
            row = await self._row(db, call)
            await snapshots.update(db, self._service, row["id"], **changes)
            row = await snapshots.get(db, row["id"])
        return {"snapshot": format_snapshot(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Start deleting a snapshot."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await snapshots.delete(db, self._service, call, row)

    async def force_delete(self, call: ApiRequest) -> None:
        """Start deleting a snapshot regardless of its status."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await snapshots.delete(db, self._service, call, row, SnapshotEvent.FORCE_DELETE)

    async def reset(self, call: ApiRequest) -> None:
        """Reset the status of a snapshot."""
        status = call.body_as(StatusReport)["status"].lower()
        if status not in SNAPSHOT_STATUSES:
            raise bad_request(f"Must specify a valid status: {status[:80]}")
        async with self._database.write() as db:
            row = await self._row(db, call)
            if status != "deleting":
                await job_queue.cancel_queued(db, row["id"], "snapshot.delete")
            await snapshots.update(db, self._service, row["id"], status=status)

    async def update_status(self, call: ApiRequest) -> None:
        """Record the snapshot status and progress that an external service reports."""
        body = call.body_as(StatusReport)
        progress = body.get("progress")
        async with self._database.write() as db:
            row = await self._row(db, call)
            if body["status"] not in REPORTABLE_STATUSES.get(row["status"], ()):
                raise bad_request(
                    f"Snapshot status cannot change from {row['status']} to {body['status'][:80]}."
                )
            changes: Partial[SnapshotRow] = {"status": body["status"]}
            if progress is not None:
                percent = str(progress).removesuffix("%")
                if not percent.isdecimal() or len(percent) > 3 or int(percent) > 100:
                    raise bad_request("progress must be a percentage")
                changes["progress"] = f"{int(percent)}%"
            await snapshots.update(db, self._service, row["id"], **changes)

    async def unmanage(self, call: ApiRequest) -> None:
        """Unmanage a snapshot: delete its row but keep it in the volume engine."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] not in {"available", "error"}:
                raise Fault(400, f"Invalid snapshot: {row['id']} is {row['status']}.")
            if row["group_snapshot_id"] is not None:
                raise bad_request(f"Invalid snapshot: {row['id']} must not be part of a group.")
            volume = await volumes.get(db, row["volume_id"])
            # Its pin is on the replaced engine volume, so it could never be managed again.
            if volume["engine_id"] != row["engine_id"]:
                raise bad_request("The volume was reimaged after the snapshot was created.")
            await snapshots.remove(db, row)
