"""Preconditions and first step of volume deletion, in the request's transaction.

`force` overrides only the volume's status. Snapshots are deleted only with `cascade`, and a volume
that a server uses is never deleted.
"""

from __future__ import annotations

import logging

from blockd.access import policy_target
from blockd.db import job_queue, references, snapshots, volumes
from blockd.service import Service
from blockd.states import SnapshotEvent, VolumeEvent
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.errors import Refused
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection

log = logging.getLogger("ringstack.block")

RETRY_S = 5


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: VolumeRow,
    *,
    cascade: bool = False,
    force: bool = False,
    event: VolumeEvent = VolumeEvent.DELETE,
) -> None:
    """Mark a volume and its snapshots as deleting, and queue the deletion job.

    A volume that the backend rejected at creation (`placed` is false) has no data. As in Cinder,
    its row is deleted immediately without a job, so that its volume type is no longer in use.

    Raises:
        Fault: 400 or 409 if the volume cannot be deleted. Nothing has changed in that case.
    """
    snapshot_rows = await check_deletable(db, service, context, row, cascade=cascade, force=force)
    await volumes.begin(db, service, row, VolumeEvent.FORCE_DELETE if force else event)
    for snapshot_row in snapshot_rows:
        await snapshots.transition(db, service, snapshot_row["id"], SnapshotEvent.FORCE_DELETE)
    await job_queue.end_for(db, row["id"], "volume.unstick", "volume.refuse")
    if not row["placed"]:
        await volumes.remove(db, row)
        return
    await job_queue.add(
        db, service, context, "volume.delete", row["id"], deadline_s=job_queue.DELETE_DEADLINE_S
    )


async def delete_if_unreferenced(
    db: Connection, service: Service, context: RequestContext, volume_id: str
) -> None:
    """Delete a volume that another service no longer needs, unless it is referenced.

    The volume must belong to the caller's project. If jobs still use it or its last snapshots are
    being deleted, a job retries later.
    """
    row = await rows.by_id(db, volumes.TABLE, volume_id)
    delete_context = context.with_policy(service.policy, "volume:delete")
    if row is None or row["status"] == "deleting":
        return
    if row["project_id"] != delete_context.identity.project_id:
        log.info("volume %s was not deleted: it belongs to another project", volume_id)
        return
    try:
        delete_context.allow(of=policy_target(row))
        # Only the service can have snapshots of its own volume.
        service_owned = is_service(delete_context.identity)
        await begin(
            db,
            service,
            delete_context,
            row,
            cascade=service_owned,
            force=service_owned,
            event=VolumeEvent.DELETE_BY_SERVICE,
        )
    except Refused as error:
        if await _is_only_busy(db, row):
            await job_queue.add(
                db, service, delete_context, job_queue.DEFERRED_DELETE, volume_id, delay_s=RETRY_S
            )
        else:
            log.info("volume %s was not deleted: %s", volume_id, error.message)


async def _is_only_busy(db: Connection, row: VolumeRow) -> bool:
    """Return True if a volume's deletion should be retried after jobs or snapshot deletions end.

    The result is False if the volume has an attachment or a snapshot that is not being deleted.
    """
    snapshot_rows = await volumes.get_snapshots(db, row["id"])
    if any(snapshot_row["status"] != "deleting" for snapshot_row in snapshot_rows):
        return False
    if await volumes.get_attachments(db, row["id"]):
        return False
    return bool(snapshot_rows) or await references.has_pending_job(db, row)


def _snapshots_block_delete(snapshot_count: int, *, cascade: bool) -> bool:
    return snapshot_count > 0 and not cascade


async def check_deletable(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: VolumeRow,
    *,
    cascade: bool = False,
    force: bool = False,
) -> list[SnapshotRow]:
    """Check that a volume can be deleted, and return the snapshots deleted with it.

    Raises:
        Fault: A migration, attachment, group or snapshot blocks the deletion.
    """
    if row["migration_status"] in {"migrating", "starting"}:
        raise bad_request(f"Volume {row['id']} is being migrated.")
    attachment_rows = await volumes.get_attachments(db, row["id"])
    # As in Cinder, force overrides the status only, never a completed attachment.
    if any(not force or attachment["status"] == "attached" for attachment in attachment_rows):
        raise bad_request(f"Volume {row['id']} is still attached, detach volume first.")
    # Compute vetoes the removal of attachments in progress, even for a caller with a service role.
    attachment_ids = [attachment["id"] for attachment in attachment_rows]
    await service.callbacks.notify(db, "attachment", Event.BEFORE_DELETE, attachment_ids)
    if row["group_id"] is not None:
        raise bad_request(f"Volume {row['id']} belongs to a group.")
    snapshot_rows = await volumes.get_snapshots(db, row["id"])
    if _snapshots_block_delete(len(snapshot_rows), cascade=cascade):
        raise bad_request(
            f"Volume {row['id']} still has {len(snapshot_rows)} dependent snapshots: delete "
            "the snapshots first."
        )
    for snapshot_row in snapshot_rows:
        foreign = snapshot_row["project_id"] != row["project_id"]
        if foreign and not force and not context.is_allowed("context_is_admin"):
            raise bad_request(f"Volume {row['id']} has snapshots that belong to another project.")
        idle = force or snapshot_row["status"] in {"available", "error", "deleting"}
        if snapshot_row["group_snapshot_id"] or not idle:
            raise bad_request(
                f"Snapshot {snapshot_row['id']} is {snapshot_row['status']} or belongs to a "
                "group snapshot."
            )
    return snapshot_rows
