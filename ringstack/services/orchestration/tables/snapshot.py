"""Table of stack snapshots.

Each row holds the stack's data at snapshot time (`orchestration.abandon_adopt`), with references to
the images and backups of its resources.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.sql.table import Id, Name, Text, define_table, reference
from ringstack.services.orchestration.tables.documents import StackExport
from ringstack.services.orchestration.tables.metadata import metadata


class SnapshotListing(TypedDict):
    """The columns of a snapshot that a listing shows."""

    id: str
    name: str
    status: str
    reason: str
    created_us: int


class SnapshotRow(TypedDict):
    """A stack snapshot. `data` is empty while the snapshot is in progress."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    name: Name
    status: str
    reason: Text
    data: StackExport
    size_bytes: int
    created_us: int


snapshot = define_table("stack_snapshot", metadata, SnapshotRow)
