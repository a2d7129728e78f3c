"""Repairs of the inconsistencies that `ringstack check cloud` finds in this service."""

from __future__ import annotations

from core.service.finding import Finding
from core.sql import rows
from core.sql.database import Connection
from imaged import job_queue
from imaged.db import images
from imaged.service import Service

JOBS = job_queue.JOBS


async def remove_image_data(db: Connection, service: Service, finding: Finding) -> None:
    """Queue a job that deletes the volume that stored an image's data, if no image uses it."""
    await job_queue.queue_discard(db, service, finding["id"].removesuffix("-raw"))


async def recover_image(db: Connection, service: Service, finding: Finding) -> None:
    """Queue a job that rolls back an abandoned upload or resumes an image deletion."""
    row = await rows.by_id(db, images.TABLE, finding["id"])
    if row is None or row["status"] != finding["status"]:
        return
    kind = job_queue.REMOVE if row["status"] == "deleted" else job_queue.UPLOAD
    await job_queue.add(db, service, kind, row["id"], row["owner"], volume_id=row["volume_id"])
