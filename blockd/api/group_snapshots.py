"""The `/group_snapshots` API (3.14): point-in-time snapshots of a volume group."""

from __future__ import annotations

from functools import partial

from blockd.access import caller_project_id, get_authorized_row
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.db import groups, job_queue, snapshots, volumes
from blockd.schemas import CommonFields, Naming, ResetStatus, naming_changes, stripped
from blockd.states import SnapshotEvent
from blockd.tables.group import GroupSnapshotRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import NOT_EMPTY, Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive

TABLE = groups.SNAPSHOTS
SINCE = (3, 14)


@closed
class NewGroupSnapshot(Naming):
    """The attributes of a new group snapshot."""

    group_id: Uuid


CREATE_BODY = wrapped("group_snapshot", NewGroupSnapshot)
UPDATE_BODY = wrapped("group_snapshot", Naming, NOT_EMPTY)
STATUSES = frozenset({"creating", "available", "deleting", "error", "error_deleting", "updating"})
LISTING = Listing(
    TABLE,
    by_name(TABLE.c.name, TABLE.c.status, TABLE.c.group_id),
    by_name(
        TABLE.c.id, TABLE.c.name, TABLE.c.status, TABLE.c.group_id, created_at=TABLE.c.created_us
    ),
)


def format_summary(row: GroupSnapshotRow) -> JsonObject:
    """Format a group snapshot summary for a list."""
    return {"id": row["id"], "name": row["name"]}


def format_group_snapshot(call: ApiRequest, row: GroupSnapshotRow) -> JsonObject:
    """Format a group snapshot in detail."""
    body = {
        "id": row["id"],
        "group_id": row["group_id"],
        "group_type_id": row["group_type_id"],
        "name": row["name"],
        "description": row["description"],
        "status": row["status"],
        "created_at": format_naive(row["created_us"]),
    }
    if call.microversion >= (3, 58) and call.is_allowed("group:group_project_attribute"):
        body["project_id"] = row["project_id"]
    return body


class GroupSnapshots(Handlers):
    """Handlers for group snapshots."""

    def routes(self) -> list[Route]:
        route = partial(Route, since=SINCE)
        collection_path, item_path = "/group_snapshots", "/group_snapshots/{group_snapshot_id}"
        get_all = "group:get_all_group_snapshots"
        create, delete = "group:create_group_snapshot", "group:delete_group_snapshot"
        update = "group:update_group_snapshot"
        reset_rule = "group:reset_group_snapshot_status"
        reset = Action("reset_status", reset_rule, self.reset, 202, ResetStatus, (3, 19))
        return [
            route("GET", collection_path, get_all, self.list),
            route("GET", f"{collection_path}/detail", get_all, self.detail),
            route("POST", collection_path, create, self.create, 202, CREATE_BODY),
            route("GET", item_path, "group:get_group_snapshot", self.show),
            route("PUT", item_path, update, self.update, 200, UPDATE_BODY),
            route("DELETE", item_path, delete, self.delete, 202),
            Actions("POST", f"{item_path}/action", [reset]).route,
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> GroupSnapshotRow:
        name = call.variables["group_snapshot_id"]
        return await get_authorized_row(db, call, TABLE, name, "Group snapshot")

    async def list(self, call: ApiRequest) -> JsonObject:
        """List group snapshots with their IDs and names."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        return list_response(call, "group_snapshots", page, map(format_summary, page.rows))

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List group snapshots in detail."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        bodies = [format_group_snapshot(call, row) for row in page.rows]
        return list_response(call, "group_snapshots", page, bodies)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a group snapshot."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        return {"group_snapshot": format_group_snapshot(call, row)}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Start a snapshot of every volume in a group, at the same point in time."""
        body = call.body_as(NewGroupSnapshot)
        call.allow(of={"project_id": caller_project_id(call)})
        async with self._database.write() as db:
            group = await get_authorized_row(db, call, groups.TABLE, body["group_id"], "Group")
            members = await groups.get_volumes(db, group["id"])
            if not members:
                raise bad_request(f"Group {group['id']} has no volumes.")
            if group["status"] != "available":
                raise bad_request(f"Invalid group: {group['id']} is {group['status']}.")
            row: GroupSnapshotRow = {
                "id": self._service.new_id(),
                "group_id": group["id"],
                "project_id": group["project_id"],
                "user_id": call.identity.user_id,
                "name": stripped(body.get("name")),
                "description": stripped(body.get("description")),
                "status": "creating",
                "group_type_id": group["group_type_id"],
                "created_us": self._service.now_us(),
                "updated_us": None,
            }
            await rows.insert(db, TABLE, row)
            for volume in members:
                volumes.check_status(volume, "available", "in-use")
                snapshot_body: CommonFields = {
                    "name": row["name"],
                    "description": row["description"],
                }
                await snapshots.add(
                    db, self._service, call, volume, snapshot_body, group_snapshot_id=row["id"]
                )
            await job_queue.add(db, self._service, call, "group_snapshot.create", row["id"])
        return {"group_snapshot": {**format_summary(row), "group_type_id": row["group_type_id"]}}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name or description of a group snapshot."""
        body = call.body_as(Naming)
        async with self._database.write() as db:
            row = await self._row(db, call)
            row = {**row, **naming_changes(body), "updated_us": self._service.now_us()}
            await rows.update(db, TABLE, row["id"], row)
        return {"group_snapshot": format_group_snapshot(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Start deleting a group snapshot and all its volume snapshots."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] not in {"available", "error", "error_deleting"}:
                raise bad_request(f"Invalid group snapshot: {row['id']} is {row['status']}.")
            for snapshot_row in await groups.get_snapshots(db, row["id"]):
                await snapshots.transition(
                    db, self._service, snapshot_row["id"], SnapshotEvent.FORCE_DELETE
                )
            await rows.update(db, TABLE, row["id"], {"status": "deleting"})
            await job_queue.add(
                db,
                self._service,
                call,
                "group_snapshot.delete",
                row["id"],
                deadline_s=job_queue.DELETE_DEADLINE_S,
            )

    async def reset(self, call: ApiRequest) -> None:
        """Reset the status of a group snapshot."""
        status = call.body_as(ResetStatus)["status"].lower()
        if status not in STATUSES:
            raise bad_request(f"Must specify a valid status: {status[:80]}")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await rows.update(db, TABLE, row["id"], {"status": status})
