"""The `/backups` API: full and incremental backups, restore, export and import."""

from __future__ import annotations

import base64
from typing import Annotated, Required, TypedDict

import msgspec

from blockd.access import caller_project_id, get_authorized_row, get_visible_row, policy_target
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.api.paths import links
from blockd.backup.manifest import VolumeAttributes
from blockd.db import backups, disabled_services, job_queue, quotas, snapshots, volumes
from blockd.operations import create_volume
from blockd.operations.copy_volume import get_last_owner
from blockd.schemas import (
    Metadata,
    Naming,
    RequiredText,
    ResetStatus,
    VolumeFields,
    naming_changes,
    stripped,
)
from blockd.service import ZONE, Service
from blockd.states import BackupEvent, SnapshotEvent, VolumeEvent
from blockd.tables.backup import BackupRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Flag, ShortText, Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, length, matches, validate, wrapped
from core.decoding import DECODE_ERRORS
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive

TABLE = backups.TABLE


@closed
class BackupChanges(Naming, total=False):
    """The attributes of a backup that can be updated."""

    metadata: Metadata | None


@closed
class NewBackup(BackupChanges, total=False):
    """The attributes of a new backup."""

    volume_id: Required[Uuid]
    container: Annotated[str, length(0, 100), matches(r"[A-Za-z0-9._-]*")] | None
    incremental: Flag | None
    force: Flag | None
    snapshot_id: Uuid | None
    availability_zone: ShortText | None


CREATE_BODY = wrapped("backup", NewBackup)


@closed
class UpdateBody(TypedDict):
    """A request that updates a backup."""

    backup: BackupChanges | None


@closed
class RestoreTarget(TypedDict, total=False):
    """The existing volume to restore to, or the name of a new volume."""

    volume_id: Uuid | None
    name: ShortText | None


@closed
class RestoreBody(TypedDict):
    """A request that restores a backup."""

    restore: RestoreTarget | None


@closed
class ExportedRecord(TypedDict):
    """A backup record. `backup_url` is an encoded `Record`."""

    backup_service: RequiredText
    backup_url: Annotated[str, length(1, 4096)]


IMPORT_BODY = wrapped("backup-record", ExportedRecord)
LISTING = Listing(
    TABLE,
    by_name(TABLE.c.name, TABLE.c.status, TABLE.c.volume_id),
    by_name(
        TABLE.c.id,
        TABLE.c.name,
        TABLE.c.status,
        TABLE.c.size,
        TABLE.c.volume_id,
        created_at=TABLE.c.created_us,
        updated_at=TABLE.c.updated_us,
    ),
    counts=True,
)
# Clients expect a Python driver path.
SERVICE = "cinder.backup.drivers.ringstack.RingstackBackupDriver"
ADMIN = "volume_extension:backup_admin_actions"


class Record(msgspec.Struct, frozen=True):
    """Exported backup record, sufficient to restore from the stored objects alone."""

    id: str
    volume_id: str
    size: int
    container: str
    prefix: str
    object_count: int = 0
    display_name: str | None = None
    display_description: str | None = None
    manifest_digest: str | None = None
    created_us: int = 0
    data_us: int = 0
    parent_id: str | None = None


def format_summary(call: ApiRequest, row: BackupRow) -> JsonObject:
    """Format the backup summary used in lists and in create and update responses."""
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "links": links(call, "backups", row["id"]),
    }
    if call.microversion >= (3, 43) and call.route.method in {"POST", "PUT"}:
        body["metadata"] = row["metadata"]
    return body


def format_backup(call: ApiRequest, row: BackupRow, parents: set[str]) -> JsonObject:
    """Format a backup in detail.

    `parents` holds the IDs of the backups that have incremental backups depending on them.
    """
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"],
        "status": row["status"],
        "size": row["size"],
        "object_count": row["object_count"],
        "container": row["container"],
        "availability_zone": row["availability_zone"],
        "created_at": format_naive(row["created_us"]),
        "updated_at": format_naive(row["updated_us"]),
        "data_timestamp": format_naive(row["data_us"]),
        "fail_reason": row["fail_reason"],
        "volume_id": row["volume_id"],
        "snapshot_id": row["snapshot_id"],
        "is_incremental": row["parent_id"] is not None,
        "has_dependent_backups": row["id"] in parents,
        "links": links(call, "backups", row["id"]),
    }
    if call.microversion >= (3, 18) and call.is_allowed(
        "backup:backup_project_attribute", of=policy_target(row)
    ):
        body["os-backup-project-attr:project_id"] = row["project_id"]
    if call.microversion >= (3, 43):
        body["metadata"] = row["metadata"]
    if call.microversion >= (3, 56):
        body["user_id"] = row["user_id"]
    if call.microversion >= (3, 64):
        body["encryption_key_id"] = None
    return body


class Backups(Handlers):
    """Handlers for backups."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/backups", "/backups/{backup_id}"
        actions = [
            Action("os-reset_status", f"{ADMIN}:reset_status", self.reset, 202, ResetStatus),
            Action("os-force_delete", f"{ADMIN}:force_delete", self.force_delete),
        ]
        update, import_rule = "backup:update", "backup:backup-import"
        return [
            Route("GET", collection_path, "backup:get_all", self.list),
            Route("GET", f"{collection_path}/detail", "backup:get_all", self.detail),
            Route("POST", collection_path, "backup:create", self.create, 202, CREATE_BODY),
            Route(
                "POST", "/backups/import_record", import_rule, self.import_record, 201, IMPORT_BODY
            ),
            Route("GET", item_path, "backup:get", self.show),
            Route("PUT", item_path, update, self.update, 200, UpdateBody, since=(3, 9)),
            Route("DELETE", item_path, "backup:delete", self.delete, 202),
            Route("POST", f"{item_path}/restore", "backup:restore", self.restore, 202, RestoreBody),
            Route("GET", f"{item_path}/export_record", "backup:export-import", self.export_record),
            Actions("POST", f"{item_path}/action", actions).route,
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> BackupRow:
        return await get_authorized_row(db, call, TABLE, call.variables["backup_id"], "Backup")

    async def list(self, call: ApiRequest) -> JsonObject:
        """List backups with their names and links."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
        return list_response(
            call, "backups", page, [format_summary(call, row) for row in page.rows]
        )

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List backups in detail."""
        async with self._database.read() as db:
            page = await fetch_project_page(db, call, LISTING)
            parents = await backups.with_dependents(db, *(row["id"] for row in page.rows))
        return list_response(
            call, "backups", page, [format_backup(call, row, parents) for row in page.rows]
        )

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a backup."""
        async with self._database.read() as db:
            row = await self._row(db, call)
            parents = await backups.with_dependents(db, row["id"])
        return {"backup": format_backup(call, row, parents)}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Start a backup of a volume or of one of its snapshots."""
        body = call.body_as(NewBackup)
        project_id = caller_project_id(call)
        call.allow(of={"project_id": project_id})
        async with self._database.write() as db:
            if await disabled_services.is_disabled(db, disabled_services.BACKUP):
                raise Fault(503, "The backup service is disabled.")
            volume = await get_authorized_row(db, call, volumes.TABLE, body["volume_id"], "Volume")
            snapshot_row = await self._snapshot(db, call, body, volume)
            if snapshot_row is None:
                volumes.check_status(
                    volume, "available", *(["in-use"] if body.get("force") else [])
                )
            parent = await self._parent(db, call, body, volume)
            quota_deltas = {"backups": 1, "backup_gigabytes": volume["size"]}
            await quotas.check(db, project_id, quota_deltas)
            row = self._new_row(call, body, volume, parent)
            await rows.insert(db, TABLE, row)
            if snapshot_row is None:
                await volumes.begin(db, self._service, volume, VolumeEvent.BACK_UP)
            else:
                await snapshots.begin(db, self._service, snapshot_row, SnapshotEvent.BACK_UP)
            await job_queue.add(
                db,
                self._service,
                call,
                "backup.create",
                row["id"],
                deadline_s=backups.DEADLINE_S,
                volume_id=volume["id"],
                snapshot_id=body.get("snapshot_id"),
                about={name: volume.get(name) for name in VolumeAttributes.__struct_fields__},
            )
        return {"backup": format_summary(call, row)}

    async def _snapshot(
        self, db: Connection, call: ApiRequest, body: NewBackup, volume: VolumeRow
    ) -> SnapshotRow | None:
        if not (snapshot_id := body.get("snapshot_id")):
            return None
        row = await get_visible_row(db, call, snapshots.TABLE, snapshot_id, "Snapshot")
        if row["volume_id"] != volume["id"]:
            raise bad_request(f"Snapshot {row['id']} does not belong to volume {volume['id']}.")
        if row["status"] != "available":
            raise bad_request(f"Invalid snapshot: {row['id']} is {row['status']}.")
        return row

    async def _parent(
        self, db: Connection, call: ApiRequest, body: NewBackup, volume: VolumeRow
    ) -> BackupRow | None:
        if not body.get("incremental", False):
            return None
        parent = await backups.get_latest(db, volume["id"], caller_project_id(call))
        if parent is None:
            raise bad_request("No backups available to do an incremental backup.")
        return parent

    def _new_row(
        self, call: ApiRequest, body: NewBackup, volume: VolumeRow, parent: BackupRow | None
    ) -> BackupRow:
        backup_id, now_us = self._service.new_id(), self._service.now_us()
        container = body.get("container") or backups.DEFAULT_CONTAINER
        if parent is not None:
            container = parent["container"]
        return {
            "id": backup_id,
            "project_id": caller_project_id(call),
            "user_id": call.identity.user_id,
            "volume_id": volume["id"],
            "snapshot_id": body.get("snapshot_id"),
            "parent_id": None if parent is None else parent["id"],
            "name": stripped(body.get("name")),
            "description": stripped(body.get("description")),
            "status": "creating",
            "fail_reason": None,
            "size": volume["size"],
            "object_count": 0,
            "container": container,
            "prefix": f"{volume['id']}/{backup_id}",
            "manifest_digest": None,
            "availability_zone": ZONE,
            "engine_id": None,
            "engine_snapshot_id": None,
            "restore_volume_id": None,
            "metadata": body.get("metadata") or {},
            "created_us": now_us,
            "updated_us": None,
            "data_us": now_us,
        }

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the name, description or metadata of a backup."""
        body = call.body_as(UpdateBody)["backup"] or {}
        if not body:
            raise bad_request("Missing required argument in the request body.")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await backups.update(db, self._service, row["id"], **naming_changes(body))
            if (metadata := body.get("metadata")) is not None and call.microversion >= (3, 43):
                await backups.update(db, self._service, row["id"], metadata=metadata)
            row = await backups.get(db, row["id"])
        return {"backup": format_summary(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Start deleting a backup."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._begin_delete(db, call, row, BackupEvent.DELETE)

    async def _begin_delete(
        self, db: Connection, call: ApiRequest, row: BackupRow, event: BackupEvent
    ) -> None:
        if await backups.with_dependents(db, row["id"]):
            raise bad_request("Incremental backups exist for this backup.")
        await backups.begin(db, self._service, row, event)
        await job_queue.add(
            db, self._service, call, "backup.delete", row["id"], deadline_s=backups.DEADLINE_S
        )

    async def force_delete(self, call: ApiRequest) -> None:
        """Start deleting a backup regardless of its status."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await self._begin_delete(db, call, row, BackupEvent.FORCE_DELETE)

    async def reset(self, call: ApiRequest) -> None:
        """Reset the status of a backup to `available` or `error`."""
        status = call.body_as(ResetStatus)["status"]
        if status not in {"available", "error"}:
            raise bad_request("Must specify a valid status: available or error")
        async with self._database.write() as db:
            row = await self._row(db, call)
            await job_queue.cancel_queued(db, row["id"], "backup.delete")
            await backups.update(db, self._service, row["id"], status=status)

    async def restore(self, call: ApiRequest) -> JsonObject:
        """Restore a backup to an existing volume or to a new volume."""
        body = call.body_as(RestoreBody)["restore"] or {}
        owner = ""
        if volume_id := body.get("volume_id"):
            async with self._database.read() as db:
                volume = await self._get_restore_target(
                    db, call, volume_id, await self._row(db, call)
                )
            owner = await get_last_owner(self._service.volumes, volume["engine_id"])
        async with self._database.write() as db:
            row = await self._row(db, call)
            if row["status"] != "available":
                raise bad_request(f"Invalid backup: {row['id']} is {row['status']}.")
            if volume_id := body.get("volume_id"):
                volume = await self._get_restore_target(db, call, volume_id, row)
                await backups.begin_restore(
                    db, self._service, call, row["id"], volume, fresh=False, owner=owner
                )
            else:
                call.allow("volume:create", of={"project_id": caller_project_id(call)})
                name = body.get("name") or f"restore_backup_{row['id']}"
                volume_spec: VolumeFields = {
                    "name": name,
                    "backup_id": row["id"],
                    "size": row["size"],
                }
                volume = await create_volume.begin(db, self._service, call, volume_spec)
        return {
            "restore": {
                "backup_id": row["id"],
                "volume_id": volume["id"],
                "volume_name": volume["name"] or "",
            }
        }

    async def _get_restore_target(
        self, db: Connection, call: ApiRequest, volume_id: str, row: BackupRow
    ) -> VolumeRow:
        volume = await get_authorized_row(db, call, volumes.TABLE, volume_id, "Volume")
        volumes.check_status(volume, "available")
        if volume["size"] < row["size"]:
            raise bad_request(
                f"Volume size {volume['size']} is too small to restore backup of size "
                f"{row['size']}."
            )
        return volume

    async def export_record(self, call: ApiRequest) -> JsonObject:
        """Export a backup record that another deployment can import."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        if row["status"] != "available":
            raise bad_request(f"Invalid backup: {row['id']} is {row['status']}.")
        record = Record(
            id=row["id"],
            volume_id=row["volume_id"],
            size=row["size"],
            container=row["container"],
            prefix=row["prefix"],
            object_count=row["object_count"],
            display_name=row["name"],
            display_description=row["description"],
            manifest_digest=row["manifest_digest"],
            created_us=row["created_us"],
            data_us=row["data_us"] or row["created_us"],
            parent_id=row["parent_id"],
        )
        url = base64.b64encode(msgspec.json.encode(record)).decode()
        return {"backup-record": {"backup_service": SERVICE, "backup_url": url}}

    async def import_record(self, call: ApiRequest) -> JsonObject:
        """Import an exported backup record."""
        project_id = caller_project_id(call)
        call.allow(of={"project_id": project_id})
        body = call.body_as(ExportedRecord)
        record = decode_record(body["backup_url"])
        if body["backup_service"] != SERVICE:
            raise bad_request(f"Backup service {body['backup_service'][:80]} could not be found.")
        validate(record.id, Uuid, "id")
        async with self._database.write() as db:
            if await rows.by_id(db, TABLE, record.id) is not None:
                raise bad_request(f"Backup {record.id} already exists.")
            quota_deltas = {"backups": 1, "backup_gigabytes": record.size}
            await quotas.check(db, project_id, quota_deltas)
            row = imported_backup_row(self._service, call, record)
            await rows.insert(db, TABLE, row)
        return {"backup": format_summary(call, row)}


def decode_record(url: str) -> Record:
    """Decode and validate the record in a `backup_url`.

    Raises:
        Fault: 400 if the record is malformed or has invalid values.
    """
    try:
        record = msgspec.json.decode(base64.b64decode(url, validate=True), type=Record)
    except (ValueError, *DECODE_ERRORS):
        raise bad_request("The backup record cannot be read.") from None
    texts = (record.id, record.volume_id, record.container, record.prefix)
    is_valid = (
        all(0 < len(value) <= 255 for value in texts) and 0 < record.size <= create_volume.GIB_MAX
    )
    numbers = (record.object_count, record.created_us, record.data_us)
    optional_texts = (
        *(record.display_name, record.display_description),
        *(record.manifest_digest, record.parent_id),
    )
    all_text = "".join((*texts, *(value or "" for value in optional_texts)))
    if not is_valid or not all(0 <= number < 2**62 for number in numbers) or "\0" in all_text:
        raise bad_request("The backup record contains invalid values.")
    return record


def imported_backup_row(service: Service, call: ApiRequest, record: Record) -> BackupRow:
    """Build the row for an imported backup, whose objects are read in place.

    Some of the objects belong to the parent backup, which may be imported later.
    """
    return {
        "id": record.id,
        "project_id": caller_project_id(call),
        "user_id": call.identity.user_id,
        "volume_id": record.volume_id[:64],
        "snapshot_id": None,
        "parent_id": (record.parent_id or "")[:64] or None,
        "name": (record.display_name or "")[:255] or None,
        "description": (record.display_description or "")[:255] or None,
        "status": "available",
        "fail_reason": None,
        "size": record.size,
        "object_count": record.object_count,
        "container": record.container,
        "prefix": record.prefix,
        "manifest_digest": record.manifest_digest and record.manifest_digest[:128],
        "availability_zone": ZONE,
        "engine_id": None,
        "engine_snapshot_id": None,
        "restore_volume_id": None,
        "metadata": {},
        "created_us": service.now_us(),
        "updated_us": None,
        "data_us": record.data_us,
    }
