"""Repairs of the inconsistencies that `ringstack check cloud` finds in this service."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import Enum
from typing import NamedTuple

from blockd.db import attachments, backups, job_queue, snapshots, volumes
from blockd.db.references import is_referenced_by_volume
from blockd.service import GIB, Service
from blockd.states import BackupEvent, SnapshotEvent, VolumeEvent
from blockd.tables.backup import BackupRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.unmanaged import UnmanagedRow, unmanaged
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import Conflict
from core.service.finding import Finding
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from volume.contract import VolumeInfo

JOBS = job_queue.JOBS
DELETE_S = 3600


def _context(service: Service) -> RequestContext:
    return RequestContext(service.policy, SERVICE)


async def recompute_status(db: Connection, service: Service, finding: Finding) -> None:
    """Recompute a volume's status from its attachments."""
    await attachments.recompute_status(db, service, finding["id"])


class ResourceType(NamedTuple):
    """A block storage resource type, described for `end_transitional_status`.

    `move` is the function that applies a state machine event to a resource. `ends` lists the events
    that take a resource out of a transitional status, such as `creating`.
    """

    name: str
    table: Table[VolumeRow] | Table[SnapshotRow] | Table[BackupRow]
    move: Callable[..., Awaitable[bool]]
    ends: Sequence[Enum]


VOLUME = ResourceType(
    "volume",
    volumes.TABLE,
    volumes.transition,
    (
        VolumeEvent.NOT_CREATED,
        VolumeEvent.NOT_EXTENDED,
        VolumeEvent.NOT_REVERTED,
        VolumeEvent.NOT_REIMAGED,
        VolumeEvent.NOT_RESTORED,
        VolumeEvent.UPLOADED,
        VolumeEvent.BACKED_UP,
    ),
)
SNAPSHOT = ResourceType(
    "snapshot",
    snapshots.TABLE,
    snapshots.transition,
    (SnapshotEvent.NOT_CREATED, SnapshotEvent.BACKED_UP, SnapshotEvent.REVERTED),
)
BACKUP = ResourceType(
    "backup", backups.TABLE, backups.transition, (BackupEvent.NOT_CREATED, BackupEvent.RESTORED)
)


async def end_transitional_status(
    resource_type: ResourceType, db: Connection, service: Service, finding: Finding
) -> None:
    """Repair a resource that is stuck in a status such as `creating` and has no job.

    If the status is `deleting`, queue a new deletion job. Otherwise apply the first event in
    `resource_type.ends` that the status allows.
    """
    resource_id = finding["id"]
    table = resource_type.table
    if await rows.count(db, table, table.c.id == resource_id, table.c.status == "deleting"):
        job = f"{resource_type.name}.delete"
        await job_queue.add(db, service, _context(service), job, resource_id, deadline_s=DELETE_S)
        return
    for event in resource_type.ends:
        if await resource_type.move(db, service, resource_id, event):
            return


async def remove_data(db: Connection, service: Service, finding: Finding) -> None:
    """Queue a job that deletes a volume's data from the storage cluster.

    The job leaves the data in place if a block storage resource still refers to it.
    """
    await job_queue.add(db, service, _context(service), "volume.tidy", finding["id"])


async def remove_pin(db: Connection, service: Service, finding: Finding) -> None:
    """Queue a job that deletes a leftover pin of the block storage service.

    A pin keeps one position in a volume's write log readable, as a snapshot requires.
    """
    await job_queue.add(
        db, service, _context(service), "volume.unpin", finding["volume_id"], pin=finding["pin"]
    )


async def register_unmanaged(db: Connection, volume: VolumeInfo, key_id: str) -> None:
    """Record stored data as an unmanaged volume. Raise Conflict if it already has a record."""
    row: UnmanagedRow = {
        "engine_id": volume.id,
        "volume_id": volume.id,
        "size": -(-volume.size // GIB),
        "bootable": False,
        "encrypted": volume.encrypted,
        # The API only displays this ID. The volume's state names the real key.
        "encryption_key_id": key_id if volume.encrypted else None,
        "created_us": volume.created_us,
    }
    if await is_referenced_by_volume(db, volume.id):
        raise Conflict("NotOrphaned", f"volume {volume.id} already has a record")
    await rows.insert(db, unmanaged, row)
