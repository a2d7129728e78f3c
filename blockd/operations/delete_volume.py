"""Volumes on their way out: what keeps them, and the first step, in the transaction that asks for it.

Force is about a volume's status alone. It never takes along what somebody else has: snapshots go when that is said (`cascade`), and what a
server uses stays with it.
"""

from __future__ import annotations

import logging

from blockd.access import about
from blockd.db import job_queue, references, snapshots, volumes
from blockd.service import Service
from blockd.states import SnapshotEvent, VolumeEvent
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.errors import Refused
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.rows import Row

log = logging.getLogger("ringstack.block")

ASK_AGAIN_S = 5


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: Row,
    *,
    cascade: bool = False,
    force: bool = False,
    event: VolumeEvent = VolumeEvent.DELETE,
) -> None:
    """Mark a volume (and its snapshots) and write the work that removes it. Raises Fault 400, 409, and has changed nothing then.

    One that was never placed has nothing to be removed: it is gone at once, as in Cinder, and so nothing of its type is left.
    """
    pins = await check(db, service, context, row, cascade=cascade, force=force)
    await volumes.begin(db, service, row, VolumeEvent.FORCE_DELETE if force else event)
    for pin in pins:
        await snapshots.move(db, service, pin["id"], SnapshotEvent.FORCE_DELETE)
    await job_queue.end_for(db, row["id"], "volume.unstick", "volume.refuse")
    if not row["placed"]:
        await volumes.remove(db, row)
        return
    await job_queue.add(
        db, service, context, "volume.delete", row["id"], deadline_s=job_queue.REMOVE_S
    )


async def let_go(db: Connection, service: Service, context: RequestContext, volume_id: str) -> None:
    """Another service has no more use for a volume of the caller's: it goes unless anybody names it.

    While jobs are at it, or its last snapshots are going, the same is asked again by a job.
    """
    row = await rows.by_id(db, volumes.TABLE, volume_id)
    asked = context.under(service.policy, "volume:delete")
    if row is None or row["status"] == "deleting":
        return
    if row["project_id"] != asked.identity.project_id:
        log.info("volume %s stays: it is another project's", volume_id)
        return
    try:
        asked.allow(of=about(row))
        own = is_service(asked.identity)  # nobody else can have a snapshot of it
        await begin(db, service, asked, row, cascade=own, force=own, event=VolumeEvent.GIVE_UP)
    except Refused as error:
        if await _only_busy(db, row):
            await job_queue.add(
                db, service, asked, job_queue.LET_GO, volume_id, delay_s=ASK_AGAIN_S
            )
        else:
            log.info("volume %s stays: %s", volume_id, error.message)


async def _only_busy(db: Connection, row: Row) -> bool:
    """Whether what keeps a volume ends by itself."""
    pins = await volumes.snapshots_of(db, row["id"])
    if any(pin["status"] != "deleting" for pin in pins):
        return False
    if await volumes.attachments_of(db, row["id"]):
        return False
    return bool(pins) or await references.worked_on(db, row)


async def check(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: Row,
    *,
    cascade: bool = False,
    force: bool = False,
) -> list[Row]:
    """The snapshots that go with a volume. Raises Fault for what keeps it from going."""
    if row["migration_status"] in {"migrating", "starting"}:
        raise bad_request(f"Volume {row['id']} is being migrated.")
    held = await volumes.attachments_of(db, row["id"])
    # As in Cinder, force overrides the status only, never a completed attachment.
    if any(not force or attachment["status"] == "attached" for attachment in held):
        raise bad_request(f"Volume {row['id']} is still attached, detach volume first.")
    # Compute vetoes the removal of attachments in progress, even for a caller with a service role.
    attachment_ids = [attachment["id"] for attachment in held]
    await service.callbacks.notify(db, "attachment", Event.BEFORE_DELETE, attachment_ids)
    if row["group_id"] is not None:
        raise bad_request(f"Volume {row['id']} belongs to a group.")
    found = await volumes.snapshots_of(db, row["id"])
    if found and not cascade and not service.env.quirk("snapshots-not-asked"):
        raise bad_request(
            f"Volume {row['id']} still has {len(found)} dependent snapshots: delete these first."
        )
    for one in found:
        foreign = one["project_id"] != row["project_id"]
        if foreign and not force and not context.may("context_is_admin"):
            raise bad_request(f"Volume {row['id']} has snapshots that belong to another project.")
        idle = force or one["status"] in {"available", "error", "deleting"}
        if one["group_snapshot_id"] or not idle:
            raise bad_request(
                f"Snapshot {one['id']} is {one['status']} or belongs to a group snapshot."
            )
    return found
