"""Table of user messages about operations that failed after they were accepted."""

from __future__ import annotations

from typing import TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Text, define_table


class MessageRow(TypedDict):
    """A message that explains a failed job to its project."""

    id: Id
    project_id: Indexed
    request_id: str
    resource_type: str | None
    resource_id: str | None
    event_id: str
    level: str
    text: Text
    created_us: int
    expires_us: int


message = define_table("block_message", metadata, MessageRow)
