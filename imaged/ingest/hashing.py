"""Hashes of images that were made by naming where their bytes are.

Nobody has read such bytes when the image is made, so they are read afterwards, as a job (Glance: `do_secure_hash`).
The task `location_import` ends with that. An image that was given together with its hash is not active before the bytes
have proved it; when they do not, it is queued again and the task says why.
"""

from __future__ import annotations

from core.jobs.worker import Finish
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import job_queue, states
from imaged.content import Contents
from imaged.db import images, tasks
from imaged.ingest.upload import EMPTY, columns
from imaged.service import Service


async def hash_contents(library: Service, job: Row) -> Finish:
    """Read what nobody has read. Raises NotFound when its bytes are gone."""
    image_id = job["subject_id"]
    async with library.database.read() as db:
        row = await images.get(db, image_id)
        promised = promised_of(await tasks.located(db, image_id))
    if row is None:
        raise images.absent(image_id)
    stored = await Contents(library).digest(row["volume_id"], row["size"])
    why = refusal(promised, stored.hash_value)

    async def finish(db: Connection) -> None:
        now = await images.get(db, image_id)
        if now is None or now["volume_id"] != row["volume_id"]:
            return
        changes = columns(stored)
        if now["status"] == states.IMPORTING and why:
            await job_queue.discard(db, library, row["volume_id"])
            changes = {**EMPTY, "status": states.QUEUED}
        elif now["status"] == states.IMPORTING:
            changes["status"] = states.ACTIVE
        await images.change(db, now, library.now_us(), **changes)
        await end(db, library, image_id, why)

    return finish


async def on_failure(library: Service, db: Connection, job: Row, reason: str) -> None:
    """Nobody will know the hash; an image that waits for it never gets its contents."""
    row = await images.get(db, job["subject_id"])
    if row is not None and row["status"] == states.IMPORTING:
        await job_queue.discard(db, library, row["volume_id"])
        changes = {"status": states.KILLED, **EMPTY}
        await images.change(db, row, library.now_us(), **changes)
    await end(db, library, job["subject_id"], reason)


async def end(db: Connection, library: Service, image_id: str, why: str) -> None:
    """End the tasks that waited for an image's hash; `why` it came to nothing, if it did."""
    for task in await tasks.located(db, image_id):
        result = None if why else {"image_id": image_id}
        await tasks.finish(db, task["id"], library.now_us(), result=result, message=why)


def promised_of(held: list[Row]) -> str | None:
    """The hash that whoever gave the location said the bytes have. Pure."""
    return next((task["input"].get("validation_data") for task in held), None)


def refusal(promised: str | None, found: str) -> str:
    """Why bytes are not what they were said to be; "" when they are, or when nobody said. Pure."""
    if promised is None or promised == found:
        return ""
    return f"os_hash_value: ({promised}) not matched with actual os_hash_value: ({found})"
