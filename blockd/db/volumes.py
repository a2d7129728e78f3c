"""Volumes in SQL: look up, change of status (`states.VolumeEvent`), and what hangs on a volume."""

from __future__ import annotations

from collections.abc import Mapping

import sqlalchemy as sa

from blockd.fault import absent, wrong_status
from blockd.service import Service
from blockd.states import AT_REST, VolumeEvent, resting
from blockd.tables import attachment, snapshot, transfer, volume
from core.sql import rows
from core.sql.database import Connection, changed, happened
from core.sql.rows import Row

TABLE = volume.volume
ACCOUNTED = frozenset({"project_id", "size", "volume_type_id"})  # who pays for what
ENDS = {VolumeEvent.CREATED: "create", VolumeEvent.EXTENDED: "extend"}


async def get(db: Connection, volume_id: str) -> Row:
    """A volume, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, volume_id)
    if row is None:
        raise absent("Volume", volume_id[:80])
    return row


def _tell(db: Connection, volume_id: str, changes: Mapping[str, object]) -> None:
    if not ACCOUNTED.isdisjoint(changes):
        changed(db, "volume", volume_id)


async def change(db: Connection, service: Service, volume_id: str, **changes: object) -> None:
    """Change columns; the time of the change is kept."""
    _tell(db, volume_id, changes)
    await rows.update(db, TABLE, volume_id, {**changes, "updated_us": service.now_us()})


async def move(
    db: Connection, service: Service, volume_id: str, event: VolumeEvent, **changes: object
) -> bool:
    """Let something happen to a volume whose status allows it; whether it does. `changes` come with the new status."""
    _tell(db, volume_id, changes)
    to = event.value
    if to.to == AT_REST:
        held = await attachments_of(db, volume_id)
        to = to._replace(to=resting(one["status"] for one in held))
    moved = await rows.transition(
        db, TABLE, volume_id, to, {**changes, "updated_us": service.now_us()}
    )
    if moved and event in ENDS:
        happened(db, "volume", ENDS[event], {"id": volume_id})
    return moved


async def begin(
    db: Connection, service: Service, row: Row, event: VolumeEvent, **changes: object
) -> None:
    """The same for what a client asks. Raises Fault 400."""
    if not await move(db, service, row["id"], event, **changes):
        allowed = " or ".join(sorted(event.value.sources))
        raise wrong_status("volume", row["id"], row["status"], allowed)


async def remove(db: Connection, row: Row) -> None:
    """It is gone, and its snapshots with it; whoever keeps account is told."""
    pins = await snapshots_of(db, row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    for kind, one in (*(("snapshot", pin) for pin in pins), ("volume", row)):
        changed(db, kind, one["id"])
        happened(db, kind, "delete", one)


async def snapshots_of(db: Connection, volume_id: str) -> list[Row]:
    """Its snapshots, oldest first."""
    return await rows.filter_in(db, snapshot.snapshot, "volume_id", [volume_id], "created_us", "id")


async def attachments_of(db: Connection, *volume_ids: str) -> list[Row]:
    """The attachments of some volumes, oldest first."""
    table = attachment.attachment
    return await rows.filter_in(db, table, "volume_id", volume_ids, "created_us", "id")


async def offered(db: Connection, volume_id: str) -> bool:
    """Whether it is offered to another project."""
    table = transfer.transfer
    open_ones = (table.c.volume_id == volume_id, table.c.accepted == sa.false())
    return await rows.count(db, table, *open_ones) > 0


def check_status(row: Row, *allowed: str) -> None:
    """Raise Fault 400 unless a volume is in one of these statuses."""
    if row["status"] not in allowed:
        raise wrong_status("volume", row["id"], row["status"], " or ".join(allowed))
