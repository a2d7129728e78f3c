"""SQL access to tasks: their input, result and expiry."""

from __future__ import annotations

import sqlalchemy as sa

from core.auth.identity import Identity
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import states
from imaged.service import Service
from imaged.tables import task
from imaged.tables.task import TaskInput, TaskResult, TaskRow

TABLE = task.task
RETENTION_US = 48 * 3600 * 1_000_000
LEGACY, IMAGE_IMPORT, LOCATION = "import", "api_image_import", "location_import"
UNFINISHED = (states.PENDING, states.PROCESSING)


def new_row(
    service: Service, kind: str, task_input: TaskInput, identity: Identity, request_id: str
) -> TaskRow:
    """Return the row of a pending task."""
    now_us = service.now_us()
    return {
        "id": service.new_id(),
        "type": kind,
        "status": states.PENDING,
        "owner": identity.project_id,
        "user_id": identity.user_id,
        "request_id": request_id,
        "image_id": None,
        "input": task_input,
        "result": None,
        "message": "",
        "created_us": now_us,
        "updated_us": now_us,
        "expires_us": None,
    }


async def list_for_image(db: Connection, image_id: str) -> list[TaskRow]:
    """Return an image's tasks, newest first."""
    statement = sa.select(TABLE).where(TABLE.c.image_id == image_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us.desc()))


async def list_pending_location_tasks(db: Connection, image_id: str) -> list[TaskRow]:
    """Return an image's unfinished location tasks, which are waiting for its hash."""
    statement = sa.select(TABLE).where(TABLE.c.image_id == image_id, TABLE.c.type == LOCATION)
    return await rows.fetch_all(db, statement.where(TABLE.c.status.in_(UNFINISHED)))


async def finish(
    db: Connection,
    task_id: str,
    now_us: int,
    *,
    result: TaskResult | None = None,
    message: str = "",
) -> None:
    """Mark a task as failed if `message` is set, otherwise as successful."""
    changes: Partial[TaskRow] = {
        "status": states.FAILURE if message else states.SUCCESS,
        "result": result,
        "message": message,
        "updated_us": now_us,
        "expires_us": now_us + RETENTION_US,
    }
    await rows.update(db, TABLE, task_id, changes)


async def delete_expired(db: Connection, now_us: int) -> int:
    """Delete expired tasks and return their number."""
    return await rows.delete(db, TABLE, TABLE.c.expires_us < now_us)
