"""An image filled from a volume: the image service is told of a frozen position, and begins a volume of its own there.

The work ends when the image is `active`, and with nothing less: an image that is being filled may still come to nothing.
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
from core.api.context import RequestContext
from core.api.fault import conflict
from core.auth.service_token import SERVICE
from core.errors import Conflict, Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.rows import Row
from imaged.image_api import Location

KIND = "volume.upload"
READERS = (queue.CREATE, queue.COPY, "volume.reimage")  # of images


async def upload(service: Service, work: Row) -> Finish:
    """Freeze, have the image filled from there, and let go of the position when it is."""
    async with service.database.read() as db:
        row = await volumes.get(db, work["subject_id"])
    pin = pin_of(work)
    status = await _status(service, work)
    if status == "queued":
        await export_placement.flush(service, row["engine_id"])
        with suppress(Conflict):  # an earlier attempt has made it
            await service.volumes.snapshot(row["engine_id"], pin)
        async with service.database.write() as db:
            place = Location(row["engine_id"], pin)
            await service.images.fill(db, work["parameters"]["image_id"], place)
        status = await _status(service, work)
    if status in {"queued", "importing"}:
        raise Unavailable("NotYet", "the image is being filled")
    if status != "active":
        raise Refused("NoImage", f"the image is {status}")
    await service.volumes.drop_snapshot(row["engine_id"], pin)

    async def finish(db: Connection) -> None:
        await volumes.move(db, service, row["id"], VolumeEvent.UPLOADED)

    return finish


def pin_of(work: Row) -> str:
    """The position that the image begins at. Pure."""
    return f"upload-{work['parameters']['image_id']}"


async def _status(service: Service, work: Row) -> str:
    """Of the image. Raises NotFound when it was deleted."""
    own = RequestContext(service.policy, SERVICE)
    async with service.database.read() as db:
        return (await service.images.image(db, own, work["parameters"]["image_id"])).status


async def image_changed(service: Service, db: Connection, image_ids: Sequence[str]) -> None:
    """Whoever waits for one of these images looks at once."""
    table = queue.TABLE
    waiting = sa.select(table).where(table.c.kind == KIND, table.c.owner.is_(None))
    for row in await rows.fetch_all(db, waiting):
        if row["parameters"]["image_id"] in image_ids:
            await queue.release(db, row["id"], service.now_us())
            after_commit(db, "volume", service.wake)


async def check_image_unread(db: Connection, image_ids: Sequence[str]) -> None:
    """The contents of an image stay while a volume is made of them. Raises Fault 409."""
    table = queue.TABLE
    making = sa.select(table.c.parameters).where(table.c.kind.in_(READERS))
    for row in await rows.fetch_all(db, making):
        if row["parameters"].get("image_id") in image_ids:
            raise conflict("A volume is still being made of the image.")


async def on_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The volume is as before; the image that came to nothing is removed."""
    await volumes.move(db, service, work["subject_id"], VolumeEvent.UPLOADED)
    await service.images.give_up(db, work["parameters"]["image_id"])
    row = await rows.by_id(db, volumes.TABLE, work["subject_id"])
    if row is not None:
        await queue.follow(db, service, work, "volume.unpin", row["engine_id"], pin=pin_of(work))
    await messages.tell(db, service, work, f"copy volume to image:{reason}")


async def remove_image(service: Service, work: Row) -> Finish:
    """Remove an image that came to nothing: written by an earlier version of this program."""

    async def finish(db: Connection) -> None:
        await service.images.delete(db, work["subject_id"])

    return finish


HANDLERS = {
    KIND: JobHandler(upload, on_failure),
    "image.remove": JobHandler(remove_image),
}
