"""One kind of block storage's work."""

from __future__ import annotations

from typing import TypeAlias

from blockd.service import Service
from core.jobs import worker
from core.sql.database import Connection

JobHandler: TypeAlias = worker.JobHandler[Service]
Finish = worker.Finish


async def nothing(db: Connection) -> None:
    """The end of a job that leaves all rows as they are."""
    del db
