"""Table of backups. The chunks and their manifest (`PREFIX/manifest`) are stored as objects."""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, column, define_table


class BackupRow(TypedDict):
    """A full or incremental backup of a volume or snapshot."""

    id: Id
    project_id: Indexed
    user_id: str
    volume_id: Indexed
    snapshot_id: str | None
    parent_id: Indexed | None
    name: Name | None
    description: Text | None
    status: Indexed
    fail_reason: Text | None
    size: int
    object_count: int
    container: Annotated[Name, column(nullable=True)]  # Every writer sets it.
    prefix: Name
    manifest_digest: Annotated[str | None, column(128)]
    availability_zone: Name
    # The engine volume and pin against which the next incremental backup is compared.
    engine_id: str | None
    engine_snapshot_id: str | None
    restore_volume_id: str | None
    metadata: dict[str, str]
    created_us: int
    updated_us: int | None
    data_us: int | None


backup = define_table("block_backup", metadata, BackupRow)
