"""Job handlers that remove deleted images and unreferenced volumes."""

from __future__ import annotations

from core.jobs.worker import Finish
from core.sql import rows
from core.sql.database import Connection
from imaged.content import ImageStore
from imaged.db import images, registry, tasks
from imaged.service import Service
from imaged.tables.job import JobRow


async def remove(service: Service, job: JobRow) -> Finish:
    """Remove a deleted image's data, then its row.

    Its ID is never reused.

    Raises:
        Unavailable: Another service still needs the data.
    """
    image_id = job["subject_id"]
    await registry.check_not_in_use(service, image_id)
    async with service.database.read() as db:
        row = await rows.by_id(db, images.TABLE, image_id)
    if row is not None:
        await ImageStore(service).discard(row["volume_id"])

    async def finish(db: Connection) -> None:
        now_us = service.now_us()
        for task in await tasks.list_for_image(db, image_id):
            if task["status"] in tasks.UNFINISHED:
                await tasks.finish(db, task["id"], now_us, message="the image was deleted")
        await images.delete_and_reserve_id(db, image_id, now_us)

    return finish


async def discard(service: Service, job: JobRow) -> Finish:
    """Delete a volume unless an image refers to it.

    Volume names are never reused, so no reference can appear after the check.
    """
    table, volume_id = images.TABLE, job["subject_id"]
    # Take the write lock, so that any concurrent writer has finished.
    async with service.database.write() as db:
        reference_count = await rows.count(db, table, table.c.volume_id == volume_id)
    if not reference_count:
        await ImageStore(service).discard(volume_id)

    async def finish(db: Connection) -> None:
        del db

    return finish
