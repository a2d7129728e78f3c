"""Table of import tasks. A task outlives its image and is deleted when it expires."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, Text, column, define_table
from imaged.tables.metadata import metadata


class TaskRow(TypedDict):
    """A row of `image_task`."""

    id: Id
    type: Annotated[str, column(32)]
    status: Annotated[str, column(32)]
    owner: Name
    user_id: Name
    request_id: str
    image_id: str | None
    input: Any | None
    result: Any | None
    message: Text
    created_us: int
    updated_us: int
    expires_us: int | None


task = define_table(
    "image_task",
    metadata,
    TaskRow,
    sa.Index(None, "image_id"),
    sa.Index(None, "status"),
)
