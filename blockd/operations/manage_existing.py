"""Unmanaging and re-managing volumes and snapshots of the volume engine.

Only volumes that this service unmanaged can be managed again, so no caller can take a volume of an
image or of another service.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Required

import sqlalchemy as sa

from blockd.access import caller_project_id
from blockd.db import quotas, references, snapshots, volume_types, volumes
from blockd.operations.create_volume import new_row
from blockd.schemas import CommonFields, Metadata, Naming, RequiredText
from blockd.service import GIB, Service
from blockd.states import USABLE
from blockd.tables import unmanaged
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.unmanaged import UnmanagedRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import Fault, bad_request
from core.api.fields import Flag, ShortText, Uuid
from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, changed, record_event
from volume.contract import SnapshotInfo, VolumeInfo

TABLE = unmanaged.unmanaged
INTERNAL_PIN_PREFIXES = ("copy-", "upload-", "backup-", "restore-")
NAME_KEYS = ("source-name", "source-id")


class ManagedVolume(CommonFields, total=False):
    """The attributes of a volume that is to be managed."""

    host: Required[RequiredText]
    ref: Required[JsonObject]
    volume_type: ShortText | None
    bootable: Flag | None  # python-openstackclient sends null by default.
    availability_zone: ShortText | None
    cluster: ShortText | None


class ManagedSnapshot(Naming, total=False):
    """The attributes of a snapshot that is to be managed."""

    volume_id: Required[Uuid]
    ref: Required[JsonObject]
    metadata: Metadata | None


def parse_reference(reference: JsonObject, kind: str) -> str:
    """Return the ID in a `ref` object, which may use Cinder's `volume-ID` form.

    Raises:
        Fault: 400 if the reference has neither `source-name` nor `source-id`.
    """
    for key in NAME_KEYS:
        if isinstance(reference.get(key), str) and reference[key]:
            return str(reference[key]).removeprefix(f"{kind}-")
    raise bad_request("The reference must have a source-name or a source-id.")


def check_host(service: Service, host: object) -> None:
    """Raise a 400 Fault unless `host` names this service's pool, host or node."""
    if host not in {service.pool, service.host, service.node}:
        raise bad_request(f"Host {str(host)[:80]} could not be found.")


async def unmanage_volume(db: Connection, row: VolumeRow) -> None:
    """Unmanage a volume, or raise a 400 Fault if it is in use."""
    volumes.check_status(row, "available", "error")
    if await volumes.get_snapshots(db, row["id"]):
        raise bad_request("Volume cannot be unmanaged while it has snapshots.")
    if await volumes.get_attachments(db, row["id"]):
        raise bad_request("Volume cannot be unmanaged while it is attached.")
    if row["group_id"] is not None:
        raise bad_request("Volume cannot be unmanaged while it belongs to a group.")
    if row["migration_status"] in {"migrating", "starting"}:
        raise bad_request("Volume cannot be unmanaged while it is being migrated.")
    await references.check_can_leave_project(db, row)
    await rows.delete(db, TABLE, TABLE.c.engine_id == row["engine_id"])
    unmanaged_row: UnmanagedRow = {
        "engine_id": row["engine_id"],
        "volume_id": row["id"],
        "size": row["size"],
        "bootable": row["bootable"],
        "encrypted": row["encrypted"],
        "encryption_key_id": row["encryption_key_id"],
        "created_us": row["created_us"],
    }
    await rows.insert(db, TABLE, unmanaged_row)
    await volumes.remove(db, row)


async def manage_volume(
    db: Connection, service: Service, context: RequestContext, body: ManagedVolume
) -> VolumeRow:
    """Manage an unmanaged engine volume as a new volume, and return its row.

    Raises:
        Fault: 400 for an invalid host or reference, 404 for an unknown type, 413 if a quota would
            be exceeded.
    """
    check_host(service, body["host"])
    name = parse_reference(body["ref"], "volume")
    matches_reference = (TABLE.c.engine_id == name) | (TABLE.c.volume_id == name)
    unmanaged_row = await rows.fetch_one(db, sa.select(TABLE).where(matches_reference))
    if unmanaged_row is None:
        raise bad_request(f"There is no volume {name[:80]} that could be managed.")
    type_reference = body.get("volume_type")
    type_row = (
        await volume_types.get_usable(db, context, type_reference)
        if type_reference
        else await volume_types.default_for(db, caller_project_id(context))
    )
    project_id, size = caller_project_id(context), unmanaged_row["size"]
    await quotas.check(db, project_id, {"volumes": 1, "gigabytes": size}, type_row["name"])
    row = new_row(service, context, body, size=size, kind=type_row)
    row["status"] = "available"
    row["engine_id"] = unmanaged_row["engine_id"]
    bootable = body.get("bootable")
    row["bootable"] = unmanaged_row["bootable"] if bootable is None else bootable
    row["encrypted"] = unmanaged_row["encrypted"]
    row["encryption_key_id"] = unmanaged_row["encryption_key_id"]
    await rows.insert(db, volumes.TABLE, row)
    changed(db, "volume", row["id"])
    record_event(db, "volume", "create", row)
    await rows.delete(db, TABLE, TABLE.c.engine_id == unmanaged_row["engine_id"])
    return row


async def manageable_volumes(db: Connection) -> list[JsonObject]:
    """List the unmanaged and the already managed volumes, sorted by source name."""
    unmanaged_rows = await rows.fetch_all(db, sa.select(TABLE).order_by(TABLE.c.engine_id))
    managed = await rows.fetch_all(db, sa.select(volumes.TABLE).order_by(volumes.TABLE.c.engine_id))
    all_rows: list[UnmanagedRow | VolumeRow] = [*unmanaged_rows, *managed]
    entries: list[JsonObject] = [
        {
            "reference": {"source-name": row["engine_id"]},
            "size": row["size"],
            "safe_to_manage": "id" not in row,
            "reason_not_safe": "already managed" if "id" in row else None,
            "cinder_id": row.get("id"),
            "extra_info": None,
        }
        for row in all_rows
    ]
    return sorted(entries, key=lambda entry: str(entry["reference"]["source-name"]))


async def manage_snapshot(
    db: Connection,
    service: Service,
    context: RequestContext,
    body: ManagedSnapshot,
    info: VolumeInfo | None,
) -> SnapshotRow:
    """Manage a pin of a volume as a new snapshot, and return its row.

    `info` is the volume engine's description of the volume.

    Raises:
        Fault: 400 for an invalid status or reference, 404 for an unknown volume or pin, 413 if a
            quota would be exceeded.
    """
    context.not_found_is_public = True
    volume = await volumes.get(db, body["volume_id"])
    volumes.check_status(volume, *USABLE)
    name = parse_reference(body["ref"], "snapshot")
    candidates = await unmanaged_pins(db, volume, info)
    pin = next((candidate for candidate in candidates if candidate.id == name), None)
    if pin is None:
        raise Fault(404, f"There is no snapshot {name[:80]} that could be managed.")
    size = pin.size // GIB
    type_names = await quotas.type_names(db)
    quota_deltas = {"snapshots": 1, "gigabytes": size}
    type_name = type_names.get(volume["volume_type_id"], "")
    await quotas.check(db, volume["project_id"], quota_deltas, type_name)
    row: SnapshotRow = {
        "id": service.new_id(),
        "volume_id": volume["id"],
        "project_id": volume["project_id"],
        "user_id": context.identity.user_id,
        "name": body.get("name"),
        "description": body.get("description"),
        "size": size,
        "status": "available",
        "progress": "100%",
        "volume_type_id": volume["volume_type_id"],
        "consumes_quota": True,
        "group_snapshot_id": None,
        "engine_id": volume["engine_id"],
        "engine_snapshot_id": name,
        "metadata": body.get("metadata") or {},
        "created_us": service.now_us(),
        "updated_us": None,
    }
    await rows.insert(db, snapshots.TABLE, row)
    changed(db, "snapshot", row["id"])
    record_event(db, "snapshot", "create", row)
    return row


async def describe_volume(service: Service, volume_id: str) -> VolumeInfo | None:
    """Return the volume engine's description of a volume, or None if it is missing."""
    async with service.database.read() as db:
        row = await rows.by_id(db, volumes.TABLE, volume_id)
    with suppress(NotFound):
        return None if row is None else await service.volumes.describe(row["engine_id"])
    return None


async def unmanaged_pins(
    db: Connection, volume: VolumeRow, info: VolumeInfo | None
) -> list[SnapshotInfo]:
    """Return a volume's backend snapshots (pins) that can be managed as Cinder snapshots.

    Pins that a Cinder snapshot already refers to, or that jobs created for their own use, are
    omitted.
    """
    if info is None or info.id != volume["engine_id"]:
        return []
    managed_pins = await references.get_referenced_pins(db, volume["engine_id"])
    return [
        pin
        for pin in info.snapshots
        if pin.id not in managed_pins and not pin.id.startswith(INTERNAL_PIN_PREFIXES)
    ]


async def manageable_snapshots(db: Connection, service: Service) -> list[JsonObject]:
    """List the unmanaged and the already managed snapshots of all volumes."""
    unmanaged_entries: list[JsonObject] = [
        {
            "reference": {"source-name": pin.id},
            "size": pin.size // GIB,
            "safe_to_manage": True,
            "reason_not_safe": None,
            "cinder_id": None,
            "extra_info": None,
            "source_reference": {"source-name": volume["engine_id"]},
        }
        for volume in await rows.fetch_all(
            db, sa.select(volumes.TABLE).order_by(volumes.TABLE.c.id)
        )
        for pin in await unmanaged_pins(db, volume, await describe_volume(service, volume["id"]))
    ]
    managed: list[JsonObject] = [
        {
            "reference": {"source-name": row["engine_snapshot_id"]},
            "size": row["size"],
            "safe_to_manage": False,
            "reason_not_safe": "already managed",
            "cinder_id": row["id"],
            "extra_info": None,
            "source_reference": {"source-name": row["engine_id"]},
        }
        for row in await rows.fetch_all(
            db, sa.select(snapshots.TABLE).order_by(snapshots.TABLE.c.id)
        )
    ]
    return unmanaged_entries + managed
