"""First step of reimaging a volume, in the request's transaction.

The new contents go into a separate engine volume, which replaces the old one when it is complete. A
failed reimage therefore leaves the old contents intact.
"""

from __future__ import annotations

from blockd.db import job_queue, volumes
from blockd.operations import create_volume
from blockd.service import Service
from blockd.states import VolumeEvent
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.jobs.queue import LEASE_US, SECOND_US
from core.sql import rows
from core.sql.database import Connection
from imaged.image_api import Image

KIND = "volume.reimage"


async def get_validated_image(
    db: Connection, service: Service, context: RequestContext, row: VolumeRow, image_id: str
) -> Image:
    """Return an image, after checking that it fits in the volume.

    Raises:
        Fault: 400 if the image is unusable or too large, 409 if its name is ambiguous.
    """
    image = await create_volume.get_image(db, service, context, image_id)
    if create_volume.image_gib(image) > row["size"]:
        raise bad_request(f"Image {image.id} is larger than the volume.")
    return image


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: VolumeRow,
    image_id: str,
    *,
    reserved: bool,
    unmarked: bool = False,
) -> str:
    """Queue a reimage job, and return the ID of the engine volume that the job will create.

    If `reserved` is True, the volume may have attachments, provided that none is connected.

    If `unmarked` is True, a failed job returns the volume to its idle status instead of setting an
    error status. This does not apply to a volume that was already in `error`.

    Raises:
        Fault: 400 or 409 if the volume or image is unsuitable.
    """
    image = await get_validated_image(db, service, context, row, image_id)
    attachment_rows = await volumes.get_attachments(db, row["id"])
    if (attachment_rows and not reserved) or any(
        attachment_row["connection"] for attachment_row in attachment_rows
    ):
        raise bad_request(f"Volume {row['id']} is attached.")
    await volumes.begin(db, service, row, VolumeEvent.REIMAGE)
    engine_id = service.new_id()
    await job_queue.add(
        db,
        service,
        context,
        KIND,
        row["id"],
        deadline_s=7200,
        image_id=image.id,
        image_metadata=create_volume.image_metadata(image),
        engine_id=engine_id,
        unmarked=unmarked and row["status"] != "error",
    )
    return engine_id


async def cancel(db: Connection, service: Service, context: RequestContext, engine_id: str) -> None:
    """Cancel a pending reimage, so that the volume keeps its current contents."""
    for job in await rows.filter_by(db, job_queue.TABLE, kind=KIND):
        if job["parameters"]["engine_id"] == engine_id:
            await job_queue.JOBS.end(db, job["id"])
            unmarked = job["parameters"].get("unmarked")
            event = VolumeEvent.FAILED_UNCHANGED if unmarked else VolumeEvent.NOT_REIMAGED
            await volumes.transition(db, service, job["subject_id"], event)
            # A running worker keeps writing the new contents until it detects its lost lease.
            delay_s = 0 if job["owner"] is None else LEASE_US // SECOND_US
            await job_queue.add(db, service, context, "volume.tidy", engine_id, delay_s=delay_s)
