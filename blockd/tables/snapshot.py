"""Table of snapshots.

`engine_id` identifies the engine volume, and `engine_snapshot_id` identifies the pin within it.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, define_table, reference


class SnapshotRow(TypedDict):
    """A snapshot of a volume."""

    id: Id
    volume_id: Annotated[str, reference("block_volume.id", index=True)]
    project_id: Indexed
    user_id: str
    name: Name | None
    description: Text | None
    size: int
    status: Indexed
    progress: str
    volume_type_id: str
    consumes_quota: bool
    group_snapshot_id: Indexed | None
    engine_id: str
    engine_snapshot_id: str
    metadata: dict[str, str]
    created_us: int
    updated_us: int | None


snapshot = define_table(
    "block_snapshot",
    metadata,
    SnapshotRow,
    sa.Index(None, "engine_id", "engine_snapshot_id", unique=True),
)
