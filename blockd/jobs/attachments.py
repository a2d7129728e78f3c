"""Job that expires attachments that were started but never completed."""

from __future__ import annotations

from blockd.db import attachments
from blockd.jobs.handler import Finish, JobHandler, no_op
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import AttachmentEvent
from blockd.tables.job import JobRow
from core.sql import rows
from core.sql.database import Connection


async def expire(service: Service, job_row: JobRow) -> Finish:
    """Mark a pending attachment as expired, close its export and delete it."""
    attachment_id = job_row["subject_id"]
    async with service.database.write() as db:
        if not await rows.transition(
            db, attachments.TABLE, attachment_id, AttachmentEvent.EXPIRED.value, {}
        ):
            return no_op
        row = await attachments.get(db, attachment_id)
    await export_placement.close_export(service, row)

    async def finish(db: Connection) -> None:
        await attachments.remove(db, service, row)

    return finish


HANDLERS = {"attachment.expire": JobHandler(expire)}
