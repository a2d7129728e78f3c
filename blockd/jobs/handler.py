"""Types shared by the block storage job handlers."""

from __future__ import annotations

from typing import TypeAlias

from blockd.service import Service
from blockd.tables.job import JobParameters
from core.jobs import worker
from core.sql.database import Connection

JobHandler: TypeAlias = worker.JobHandler[Service, JobParameters]
Finish = worker.Finish


async def no_op(db: Connection) -> None:
    """Finish a job without changing any rows."""
    del db
