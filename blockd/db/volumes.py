"""Database access for volumes, with status transitions (`states.VolumeEvent`)."""

from __future__ import annotations

from typing import Unpack

from blockd.fault import resource_not_found, wrong_status
from blockd.service import Service
from blockd.states import IDLE, VolumeEvent, idle_status
from blockd.tables import attachment, snapshot, volume
from blockd.tables.attachment import AttachmentRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.sql import rows
from core.sql.database import Connection, changed, record_event
from core.sql.table import Partial

TABLE = volume.volume
# Columns that affect usage accounting.
ACCOUNTED_COLUMNS = frozenset({"project_id", "size", "volume_type_id"})
COMPLETION_EVENTS = {VolumeEvent.CREATED: "create", VolumeEvent.EXTENDED: "extend"}


async def get(db: Connection, volume_id: str) -> VolumeRow:
    """Return a volume row without an access check, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, volume_id)
    if row is None:
        raise resource_not_found("Volume", volume_id[:80])
    return row


def _notify_accounting(db: Connection, volume_id: str, changes: Partial[VolumeRow]) -> None:
    if not ACCOUNTED_COLUMNS.isdisjoint(changes):
        changed(db, "volume", volume_id)


async def update(
    db: Connection, service: Service, volume_id: str, **changes: Unpack[Partial[VolumeRow]]
) -> None:
    """Update columns of a volume and set its update time."""
    _notify_accounting(db, volume_id, changes)
    await rows.update(db, TABLE, volume_id, {**changes, "updated_us": service.now_us()})


async def transition(
    db: Connection,
    service: Service,
    volume_id: str,
    event: VolumeEvent,
    **changes: Unpack[Partial[VolumeRow]],
) -> bool:
    """Change a volume's status as `event` defines. Return False if the status forbids it.

    `changes` are column values that are written together with the new status.
    """
    _notify_accounting(db, volume_id, changes)
    step = event.value
    if step.to == IDLE:
        attachment_rows = await get_attachments(db, volume_id)
        step = step._replace(
            to=idle_status(attachment_row["status"] for attachment_row in attachment_rows)
        )
    applied = await rows.transition(
        db, TABLE, volume_id, step, {**changes, "updated_us": service.now_us()}
    )
    if applied and event in COMPLETION_EVENTS:
        record_event(db, "volume", COMPLETION_EVENTS[event], {"id": volume_id})
    return applied


async def begin(
    db: Connection,
    service: Service,
    row: VolumeRow,
    event: VolumeEvent,
    **changes: Unpack[Partial[VolumeRow]],
) -> None:
    """Change a volume's status as `event` defines.

    Raises:
        Fault: 400 if the current status does not allow the event.
    """
    if not await transition(db, service, row["id"], event, **changes):
        allowed = " or ".join(sorted(event.value.sources))
        raise wrong_status("volume", row["id"], row["status"], allowed)


async def remove(db: Connection, row: VolumeRow) -> None:
    """Delete a volume row with its snapshots and notify usage accounting."""
    snapshot_rows = await get_snapshots(db, row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    for snapshot_row in snapshot_rows:
        changed(db, "snapshot", snapshot_row["id"])
        record_event(db, "snapshot", "delete", snapshot_row)
    changed(db, "volume", row["id"])
    record_event(db, "volume", "delete", row)


async def get_snapshots(db: Connection, volume_id: str) -> list[SnapshotRow]:
    """Return the snapshots of a volume, oldest first."""
    return await rows.filter_in(db, snapshot.snapshot, "volume_id", [volume_id], "created_us", "id")


async def get_attachments(db: Connection, *volume_ids: str) -> list[AttachmentRow]:
    """Return the attachments of the given volumes, oldest first."""
    table = attachment.attachment
    return await rows.filter_in(db, table, "volume_id", volume_ids, "created_us", "id")


def check_status(row: VolumeRow, *allowed: str) -> None:
    """Raise a 400 Fault unless the volume has one of the `allowed` statuses."""
    if row["status"] not in allowed:
        raise wrong_status("volume", row["id"], row["status"], " or ".join(allowed))
