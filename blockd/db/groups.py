"""Database access for volume groups, group types and group snapshots."""

from __future__ import annotations

from typing import Unpack

from blockd.db import snapshots, volume_types, volumes
from blockd.fault import resource_not_found
from blockd.service import Service
from blockd.tables import group
from blockd.tables.group import GroupRow, GroupTypeRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request, conflict
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = group.group
TYPES = group.group_type
SNAPSHOTS = group.group_snapshot
DEFAULT_TYPE = "default_cgsnapshot_type"


async def ensure_default(db: Connection, service: Service) -> None:
    """Create the default group type if it does not exist."""
    if await get_type_by_name(db, DEFAULT_TYPE) is None:
        row: GroupTypeRow = {
            "id": service.new_id(),
            "name": DEFAULT_TYPE,
            "description": "Groups with crash-consistent group snapshots",
            "is_public": True,
            "group_specs": {"consistent_group_snapshot_enabled": "<is> True"},
            "created_us": service.now_us(),
            "updated_us": None,
        }
        await rows.insert(db, TYPES, row)


async def get_type_by_name(db: Connection, name: str) -> GroupTypeRow | None:
    """Return the group type with this name, or None."""
    return await rows.first_by(db, TYPES, name=name)


async def get_type(db: Connection, context: RequestContext, reference: str) -> GroupTypeRow:
    """Return a visible group type by ID or name, or raise a 404 Fault."""
    row = await rows.by_id(db, TYPES, reference) or await get_type_by_name(db, reference)
    if row is None or not (row["is_public"] or context.is_allowed("context_is_admin")):
        context.not_found_is_public = True
        raise resource_not_found("Group type", reference[:80])
    return row


async def check_type_name_free(db: Connection, name: str, exclude_id: str = "") -> None:
    """Raise a 409 Fault if another group type has this name."""
    row = await get_type_by_name(db, name)
    if row is not None and row["id"] != exclude_id:
        raise conflict(f"Group Type {name[:80]} already exists.")


async def type_in_use(db: Connection, type_id: str) -> bool:
    """Return True if any group uses the group type."""
    return await rows.count(db, TABLE, TABLE.c.group_type_id == type_id) > 0


async def update(
    db: Connection, service: Service, group_id: str, **changes: Unpack[Partial[GroupRow]]
) -> None:
    """Update columns of a group and set its update time."""
    await rows.update(db, TABLE, group_id, {**changes, "updated_us": service.now_us()})


async def check_type(db: Connection, row: GroupRow, reference: str) -> None:
    """Raise a 400 Fault unless the group accepts the given volume type."""
    type_row = await volume_types.find(db, reference)
    if type_row is None or type_row["id"] not in row["volume_types"]:
        raise bad_request(f"Group {row['id']} does not support volumes of type {reference[:80]}.")


async def get_volumes(db: Connection, group_id: str) -> list[VolumeRow]:
    """Return the volumes in a group, oldest first."""
    return await rows.filter_in(db, volumes.TABLE, "group_id", [group_id], "created_us", "id")


async def get_snapshots(db: Connection, group_snapshot_id: str) -> list[SnapshotRow]:
    """Return the volume snapshots that belong to a group snapshot."""
    table = snapshots.TABLE
    return await rows.filter_in(
        db, table, "group_snapshot_id", [group_snapshot_id], "created_us", "id"
    )


async def has_snapshots(db: Connection, group_id: str) -> bool:
    """Return True if a group has group snapshots."""
    return await rows.count(db, SNAPSHOTS, SNAPSHOTS.c.group_id == group_id) > 0
