"""Background hashing of images that were created from a location.

Such data has not been read when the image is created, so a job hashes it afterwards (Glance's
`do_secure_hash`) and then ends the `location_import` task.

If the client supplied a hash, the image becomes active only after it is verified. On a mismatch the
image returns to `queued` and the task reports the reason.
"""

from __future__ import annotations

from core.jobs.worker import Finish
from core.sql.database import Connection
from imaged import job_queue, states
from imaged.content import ImageStore
from imaged.db import images, tasks
from imaged.ingest.upload import NO_DATA_COLUMNS, digest_columns
from imaged.service import Service
from imaged.tables.job import JobRow
from imaged.tables.task import TaskResult, TaskRow


async def hash_contents(service: Service, job: JobRow) -> Finish:
    """Job handler that hashes an image's data. Raises NotFound if the data is gone."""
    image_id = job["subject_id"]
    async with service.database.read() as db:
        row = await images.require(db, image_id)
        expected = expected_hash_of(await tasks.list_pending_location_tasks(db, image_id))
    stored = await ImageStore(service).digest(row["volume_id"], row["size"] or 0)
    mismatch = hash_mismatch_message(expected, stored.hash_value)

    async def finish(db: Connection) -> None:
        current = await images.get(db, image_id)
        if current is None or current["volume_id"] != row["volume_id"]:
            return
        changes = digest_columns(stored)
        if current["status"] == states.IMPORTING and mismatch:
            await job_queue.queue_discard(db, service, row["volume_id"])
            changes = {**NO_DATA_COLUMNS, "status": states.QUEUED}
        elif current["status"] == states.IMPORTING:
            changes["status"] = states.ACTIVE
        await images.update(db, current, service.now_us(), **changes)
        await finish_tasks(db, service, image_id, mismatch)

    return finish


async def on_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    """Fail the hash tasks, and kill the image if it was waiting for verification."""
    row = await images.get(db, job["subject_id"])
    if row is not None and row["status"] == states.IMPORTING:
        await job_queue.queue_discard(db, service, row["volume_id"])
        await images.update(
            db, row, service.now_us(), **NO_DATA_COLUMNS | {"status": states.KILLED}
        )
    await finish_tasks(db, service, job["subject_id"], reason)


async def finish_tasks(
    db: Connection, service: Service, image_id: str, failure_reason: str
) -> None:
    """End the tasks waiting for an image's hash, as failed if a reason is given."""
    for task in await tasks.list_pending_location_tasks(db, image_id):
        result: TaskResult | None = None if failure_reason else {"image_id": image_id}
        await tasks.finish(db, task["id"], service.now_us(), result=result, message=failure_reason)


def expected_hash_of(location_tasks: list[TaskRow]) -> str | None:
    """Return the hash that the client supplied with the location, or None."""
    return next((task["input"].get("validation_data") for task in location_tasks), None)


def hash_mismatch_message(expected: str | None, actual: str) -> str:
    """Return an error message if an expected hash does not match, otherwise ""."""
    if expected is None or expected == actual:
        return ""
    return f"os_hash_value: ({expected}) not matched with actual os_hash_value: ({actual})"
