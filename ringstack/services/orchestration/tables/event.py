"""Table of stack and resource events."""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, Text, define_table, reference
from ringstack.services.orchestration.tables.metadata import metadata


class EventRow(TypedDict):
    """A change in the action or status of a stack or resource."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    number: int
    resource_name: Name
    resource_type: Name
    physical_id: Name | None
    action: str
    status: str
    reason: Text
    created_us: int


event = define_table(
    "stack_event",
    metadata,
    EventRow,
    sa.Index(None, "stack_id", "number"),  # Each new event looks up the latest number.
)
