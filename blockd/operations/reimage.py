"""A volume begins again with an image: the first step, in the transaction that asks for it.

The new contents are a volume of the library of their own, which takes the old one's place when it is whole. So a volume that cannot be given
another image has what it had.
"""

from __future__ import annotations

from blockd.db import job_queue, volumes
from blockd.operations import create_volume
from blockd.service import Service
from blockd.states import VolumeEvent
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.jobs.queue import LEASE_US, SECOND_US
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.image_api import Image

KIND = "volume.reimage"


async def fitting_image(
    db: Connection, service: Service, context: RequestContext, row: Row, image_id: str
) -> Image:
    """An image for which a volume has room. Raises Fault 400, 409."""
    image = await create_volume.image_of(db, service, context, image_id)
    if create_volume.image_gib(image) > row["size"]:
        raise bad_request(f"Image {image.id} is larger than the volume.")
    return image


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: Row,
    image_id: str,
    *,
    reserved: bool,
    unmarked: bool = False,
) -> str:
    """Write the job; the id that the new contents have in the library. Raises Fault 400, 409.

    `reserved`: a volume that a server holds, but is not told the way to yet, is given one too. `unmarked`: a failure leaves a sound volume at rest.
    """
    image = await fitting_image(db, service, context, row, image_id)
    held = await volumes.attachments_of(db, row["id"])
    if (held and not reserved) or any(one["connection"] for one in held):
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


async def call_off(
    db: Connection, service: Service, context: RequestContext, engine_id: str
) -> None:
    """Nobody waits any more for these new contents: a volume that has not got them yet keeps what it has."""
    for job in await rows.filter_by(db, job_queue.TABLE, kind=KIND):
        if job["parameters"]["engine_id"] == engine_id:
            await job_queue.JOBS.end(db, job["id"])
            unmarked = job["parameters"].get("unmarked")
            event = VolumeEvent.UNCHANGED if unmarked else VolumeEvent.NOT_REIMAGED
            await volumes.move(db, service, job["subject_id"], event)
            # whoever is at it goes on making them until he finds his lease gone
            delay_s = 0 if job["owner"] is None else LEASE_US // SECOND_US
            await job_queue.add(db, service, context, "volume.tidy", engine_id, delay_s=delay_s)
