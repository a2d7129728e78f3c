"""Table of stack snapshots.

Each row holds the stack's data at snapshot time (`stackd.abandon_adopt`), with references to the
images and backups of its resources.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.sql.table import Id, Name, Text, define_table, reference
from stackd.tables.metadata import metadata


class SnapshotRow(TypedDict):
    """A row of `stack_snapshot`."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    name: Name
    status: str
    reason: Text
    data: Any
    size_bytes: int
    created_us: int


snapshot = define_table("stack_snapshot", metadata, SnapshotRow)
