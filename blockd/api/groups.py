"""The `/groups` API (3.13) for volume groups.

A group is created empty or as a point-in-time copy of another group.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated, NotRequired, TypedDict

from blockd.access import caller_project_id, get_authorized_row, get_visible_row
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response, query_flag
from blockd.db import groups, job_queue, quotas, volumes
from blockd.operations import create_volume, delete_volume
from blockd.schemas import Naming, RequiredText, ResetStatus, VolumeFields, naming_changes, stripped
from blockd.service import ZONE
from blockd.states import VolumeEvent
from blockd.tables.group import GroupRow
from blockd.tables.volume import VolumeRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import NOT_EMPTY, UNIQUE, Flag, ShortText, Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, length, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive

TABLE = groups.TABLE
SINCE = (3, 13)


@closed
class NewGroup(Naming):
    """The attributes of a new group."""

    group_type: RequiredText
    volume_types: Annotated[list[RequiredText], length(1, 100), UNIQUE]
    availability_zone: NotRequired[ShortText | None]


CREATE_BODY = wrapped("group", NewGroup)


@closed
class GroupChanges(Naming, total=False):
    """The changes to a group. The volume IDs are separated by commas."""

    add_volumes: Annotated[str, length(0, 10_000)] | None
    remove_volumes: Annotated[str, length(0, 10_000)] | None


UPDATE_BODY = wrapped("group", GroupChanges, NOT_EMPTY)


@closed
class CreateFromSource(Naming, total=False):
    """The arguments of `create-from-src`."""

    group_snapshot_id: Uuid | None
    source_group_id: Uuid | None


Delete = TypedDict("Delete", {"delete-volumes": Flag}, total=False)
closed(Delete)

STATUSES = frozenset(
    {"creating", "available", "deleting", "error", "error_deleting", "updating", "in-use"}
)
LISTING = Listing(
    TABLE,
    by_name(TABLE.c.name, TABLE.c.status, group_type=TABLE.c.group_type_id),
    by_name(
        TABLE.c.id,
        TABLE.c.name,
        TABLE.c.status,
        TABLE.c.group_type_id,
        created_at=TABLE.c.created_us,
    ),
)


def format_summary(row: GroupRow) -> JsonObject:
    """Format a group summary for a list."""
    return {"id": row["id"], "name": row["name"]}


def format_group(call: ApiRequest, row: GroupRow, members: list[VolumeRow] | None) -> JsonObject:
    """Format a group in detail."""
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "status": row["status"],
        "availability_zone": row["availability_zone"],
        "created_at": format_naive(row["created_us"]),
        "group_type": row["group_type_id"],
        "volume_types": row["volume_types"],
    }
    if call.microversion >= (3, 14):
        body["group_snapshot_id"] = row["group_snapshot_id"]
        body["source_group_id"] = row["source_group_id"]
    if call.microversion >= (3, 25) and members is not None:
        body["volumes"] = [member["id"] for member in members]
    if call.microversion >= (3, 38):
        body["replication_status"] = "disabled"
    if call.microversion >= (3, 58) and call.is_allowed("group:group_project_attribute"):
        body["project_id"] = row["project_id"]
    return body


class Groups(Handlers):
    """Handlers for volume groups."""

    def routes(self) -> list[Route]:
        route = partial(Route, since=SINCE)
        collection_path, item_path = "/groups", "/groups/{group_id}"
        replicate = [
            Action(name, f"group:{name}", self.replicate, 202, since=(3, 38))
            for name in (
                "enable_replication",
                "disable_replication",
                "failover_replication",
                "list_replication_targets",
            )
        ]
        actions = [
            Action("delete", "group:delete", self.delete, 202, Delete, SINCE),
            Action("reset_status", "group:reset_status", self.reset, 202, ResetStatus, (3, 20)),
            *replicate,
        ]
        create_from_source = Action(
            "create-from-src",
            "group:create",
            self.create_from_source,
            202,
            CreateFromSource,
            (3, 14),
        )
        return [
            route("GET", collection_path, "group:get_all", self.list),
            route("GET", f"{collection_path}/detail", "group:get_all", self.detail),
            route("POST", collection_path, "group:create", self.create, 202, CREATE_BODY),
            Actions("POST", f"{collection_path}/action", [create_from_source]).route,
            route("GET", item_path, "group:get", self.show),
            route("PUT", item_path, "group:update", self.update, 202, UPDATE_BODY),
            Actions("POST", f"{item_path}/action", actions).route,
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> GroupRow:
        return await get_authorized_row(db, call, TABLE, call.variables["group_id"], "Group")

    async def list(self, call: ApiRequest) -> JsonObject:
        """List groups with their IDs and names."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        return list_response(call, "groups", page, map(format_summary, page.rows))

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List groups in detail."""
        with_volumes = query_flag(call, "list_volume")
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
            bodies = [
                format_group(
                    call, row, await groups.get_volumes(db, row["id"]) if with_volumes else None
                )
                for row in page.rows
            ]
        return list_response(call, "groups", page, bodies)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a group."""
        with_volumes = query_flag(call, "list_volume")
        async with self._database.read() as db:
            row = await self._row(db, call)
            members = await groups.get_volumes(db, row["id"]) if with_volumes else None
        return {"group": format_group(call, row, members)}

    def _new_row(
        self, call: ApiRequest, body: Naming, group_type_id: str, type_ids: Sequence[str]
    ) -> GroupRow:
        return {
            "id": self._service.new_id(),
            "project_id": caller_project_id(call),
            "user_id": call.identity.user_id,
            "name": stripped(body.get("name")),
            "description": stripped(body.get("description")),
            "availability_zone": ZONE,
            "group_snapshot_id": None,
            "source_group_id": None,
            "created_us": self._service.now_us(),
            "updated_us": None,
            "status": "available",
            "group_type_id": group_type_id,
            "volume_types": [*type_ids],
        }

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an empty group, which is available immediately."""
        body = call.body_as(NewGroup)
        call.allow(of={"project_id": caller_project_id(call)})
        zone = body.get("availability_zone") or ZONE
        if zone != ZONE:
            raise bad_request(f"Availability zone '{zone[:80]}' is invalid.")
        async with self._database.write() as db:
            group_type = await groups.get_type(db, call, body["group_type"])
            type_ids = []
            for reference in body["volume_types"]:
                volume_type = await create_volume.resolve_type(
                    db, call, {"volume_type": reference}, create_volume.Source()
                )
                type_ids.append(volume_type["id"])
            await quotas.check(db, caller_project_id(call), {"groups": 1})
            row = self._new_row(call, body, group_type["id"], type_ids)
            await rows.insert(db, TABLE, row)
        return {"group": format_summary(row)}

    async def create_from_source(self, call: ApiRequest) -> JsonObject:
        """Create a group from a group snapshot or from another group."""
        body = call.body_as(CreateFromSource)
        group_snapshot_id, source_id = body.get("group_snapshot_id"), body.get("source_group_id")
        call.allow(of={"project_id": caller_project_id(call)})
        if bool(group_snapshot_id) == bool(source_id):
            raise bad_request("Exactly one of group_snapshot_id and source_group_id must be given.")
        async with self._database.write() as db:
            if group_snapshot_id:
                group_snapshot = await get_visible_row(
                    db, call, groups.SNAPSHOTS, group_snapshot_id, "Group snapshot"
                )
                source = await get_group(db, group_snapshot["group_id"])
                volume_bodies: list[VolumeFields] = [
                    {"snapshot_id": member["id"], "volume_type": member["volume_type_id"]}
                    for member in await groups.get_snapshots(db, group_snapshot_id)
                ]
            else:
                source = await get_visible_row(db, call, TABLE, source_id or "", "Group")
                volume_bodies = [
                    {"source_volid": member["id"], "volume_type": member["volume_type_id"]}
                    for member in await groups.get_volumes(db, source["id"])
                ]
            if not volume_bodies:
                raise bad_request("The source has no volumes.")
            await quotas.check(db, caller_project_id(call), {"groups": 1})
            row: GroupRow = {
                **self._new_row(call, body, source["group_type_id"], source["volume_types"]),
                "status": "creating",
                "group_snapshot_id": group_snapshot_id,
                "source_group_id": source_id,
            }
            await rows.insert(db, TABLE, row)
            for volume_body in volume_bodies:
                await create_volume.begin(db, self._service, call, volume_body, group_id=row["id"])
            await job_queue.add(
                db,
                self._service,
                call,
                "group.await",
                row["id"],
                deadline_s=create_volume.COPY_DEADLINE_S,
            )
        return {"group": format_summary(row)}

    async def update(self, call: ApiRequest) -> None:
        """Update the name, description or member volumes of a group."""
        body = call.body_as(GroupChanges)
        changes = naming_changes(body)
        added_ids = split_ids(body.get("add_volumes"))
        removed_ids = split_ids(body.get("remove_volumes"))
        if set(added_ids) & set(removed_ids):
            raise bad_request("A volume cannot be both added and removed.")
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] != "available":
                raise bad_request(f"Invalid group: {row['id']} is {row['status']}.")
            for name in added_ids:
                await self._add_volume(db, call, row, name)
            for name in removed_ids:
                volume = await get_visible_row(db, call, volumes.TABLE, name, "Volume")
                if volume["group_id"] != row["id"]:
                    raise bad_request(f"Volume {name} is not in group {row['id']}.")
                volumes.check_status(volume, "available", "in-use", "error", "error_deleting")
                await volumes.update(db, self._service, name, group_id=None)
            await groups.update(db, self._service, row["id"], **changes)

    async def _add_volume(self, db: Connection, call: ApiRequest, row: GroupRow, name: str) -> None:
        volume = await get_visible_row(db, call, volumes.TABLE, name, "Volume")
        if volume["group_id"] == row["id"]:
            return
        if volume["group_id"] is not None:
            raise bad_request(f"Volume {name} is in another group.")
        if volume["project_id"] != row["project_id"]:
            raise bad_request(f"Volume {name} belongs to another project.")
        volumes.check_status(volume, "available", "in-use")
        if volume["volume_type_id"] not in row["volume_types"]:
            raise bad_request(f"Group {row['id']} does not support the volume type of {name}.")
        await volumes.update(db, self._service, name, group_id=row["id"])

    async def delete(self, call: ApiRequest) -> None:
        """Delete a group, and its volumes if `delete-volumes` is set."""
        with_volumes = call.body_as(Delete).get("delete-volumes", False)
        async with self._database.write() as db:
            row = await self._row(db, call)
            members = await groups.get_volumes(db, row["id"])
            if members and not with_volumes:
                raise bad_request("Group is not empty: delete-volumes must be set.")
            if row["status"] not in {"available", "error", "error_deleting"}:
                raise bad_request(f"Invalid group: {row['id']} is {row['status']}.")
            if await groups.has_snapshots(db, row["id"]):
                raise bad_request("Cannot delete a group that has group snapshots.")
            for member in members:
                ungrouped: VolumeRow = {**member, "group_id": None}
                await delete_volume.check_deletable(db, self._service, call, ungrouped)
                await volumes.begin(db, self._service, member, VolumeEvent.DELETE)
            await groups.update(db, self._service, row["id"], status="deleting")
            await job_queue.add(
                db,
                self._service,
                call,
                "group.delete",
                row["id"],
                deadline_s=job_queue.DELETE_DEADLINE_S,
            )

    async def reset(self, call: ApiRequest) -> None:
        """Reset the status of a group."""
        status = call.body_as(ResetStatus)["status"].lower()
        if status not in STATUSES:
            raise bad_request(f"Must specify a valid status: {status[:80]}")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await groups.update(db, self._service, row["id"], status=status)

    async def replicate(self, call: ApiRequest) -> None:
        """Reject a group replication action with 501.

        The object store replicates the data, and there is no second site.
        """
        async with self._database.read() as db:
            await self._row(db, call)
        raise Fault(501, "Group replication is not supported: the object store replicates volumes.")


async def get_group(db: Connection, group_id: str) -> GroupRow:
    """Return a group row without an access check, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, group_id)
    if row is None:
        raise Fault(404, f"Group {group_id} could not be found.")
    return row


def split_ids(raw: str | None) -> tuple[str, ...]:
    """Split a comma-separated list of IDs."""
    return tuple(part.strip() for part in (raw or "").split(",") if part.strip())
