"""Job that uploads a volume to an image.

The job pins the volume, and the image service creates its own volume from that pin.

The job ends only when the image is `active`, because an import in progress can still fail.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import sqlalchemy as sa

from blockd.db import job_queue as queue
from blockd.db import messages, volumes
from blockd.jobs.handler import Finish, JobHandler
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import VolumeEvent
from blockd.tables.job import JobRow
from core.api.context import RequestContext
from core.api.fault import conflict
from core.auth.service_token import SERVICE
from core.errors import Conflict, Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection, after_commit
from imaged.image_api import Location

KIND = "volume.upload"
IMAGE_READER_KINDS = (queue.CREATE, queue.COPY, "volume.reimage")  # Job kinds that read images.


async def upload(service: Service, job_row: JobRow) -> Finish:
    """Upload a volume to an image from a temporary backend snapshot, then delete that snapshot.

    Raises:
        Unavailable: The image service is still importing the data.
        Refused: The import ended without the image becoming `active`.
    """
    async with service.database.read() as db:
        row = await volumes.get(db, job_row["subject_id"])
    pin = upload_pin(job_row)
    status = await _image_status(service, job_row)
    if status == "queued":
        await export_placement.flush(service, row["engine_id"])
        with suppress(Conflict):  # An earlier attempt already created the pin.
            await service.volumes.snapshot(row["engine_id"], pin)
        async with service.database.write() as db:
            location = Location(row["engine_id"], pin)
            await service.images.fill(db, job_row["parameters"]["image_id"], location)
        status = await _image_status(service, job_row)
    if status in {"queued", "importing"}:
        raise Unavailable("NotYet", "the image upload is in progress")
    if status != "active":
        raise Refused("NoImage", f"the image is {status}")
    await service.volumes.drop_snapshot(row["engine_id"], pin)

    async def finish(db: Connection) -> None:
        await volumes.transition(db, service, row["id"], VolumeEvent.UPLOADED)

    return finish


def upload_pin(job_row: JobRow) -> str:
    """Return the name of the temporary backend snapshot from which the image is created."""
    return f"upload-{job_row['parameters']['image_id']}"


async def _image_status(service: Service, job_row: JobRow) -> str:
    """Return the status of the image, or raise NotFound if it was deleted."""
    service_context = RequestContext(service.policy, SERVICE)
    async with service.database.read() as db:
        return (
            await service.images.image(db, service_context, job_row["parameters"]["image_id"])
        ).status


async def on_image_changed(service: Service, db: Connection, image_ids: Sequence[str]) -> None:
    """Wake the upload jobs that are waiting for any of these images."""
    table = queue.TABLE
    waiting = sa.select(table).where(table.c.kind == KIND, table.c.owner.is_(None))
    for row in await rows.fetch_all(db, waiting):
        if row["parameters"]["image_id"] in image_ids:
            await queue.release(db, row["id"], service.now_us())
            after_commit(db, "volume", service.wake)


async def check_image_not_in_use(db: Connection, image_ids: Sequence[str]) -> None:
    """Raise a 409 Fault if a volume is being created from any of these images."""
    table = queue.TABLE
    query = sa.select(table.c.parameters).where(table.c.kind.in_(IMAGE_READER_KINDS))
    for parameters in await rows.fetch_values(db, query):
        if parameters.get("image_id") in image_ids:
            raise conflict("A volume is still being created from the image.")


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Restore the volume's status and delete the incomplete image."""
    await volumes.transition(db, service, job_row["subject_id"], VolumeEvent.UPLOADED)
    await service.images.delete_if_incomplete(db, job_row["parameters"]["image_id"])
    row = await rows.by_id(db, volumes.TABLE, job_row["subject_id"])
    if row is not None:
        await queue.add_followup(
            db, service, job_row, "volume.unpin", row["engine_id"], pin=upload_pin(job_row)
        )
    await messages.create_for_job(db, service, job_row, f"copy volume to image:{reason}")


async def remove_image(service: Service, job_row: JobRow) -> Finish:
    """Delete an incomplete image. Only earlier versions of Ringstack queue this job."""

    async def finish(db: Connection) -> None:
        await service.images.delete(db, job_row["subject_id"])

    return finish


HANDLERS = {KIND: JobHandler(upload, on_failure), "image.remove": JobHandler(remove_image)}
