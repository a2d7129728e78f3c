"""Tables of volume groups, group types and group snapshots."""

from __future__ import annotations

from typing import Annotated, TypedDict

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference


class GroupTypeRow(TypedDict):
    """A group type with its specs."""

    id: Id
    name: Annotated[Name, column(unique=True)]
    description: Text | None
    is_public: bool
    group_specs: dict[str, str | None]
    created_us: int
    updated_us: int | None


group_type = define_table("block_group_type", metadata, GroupTypeRow)


class GroupRow(TypedDict):
    """A group of volumes that are snapshotted together."""

    id: Id
    project_id: Indexed
    user_id: str
    name: Name | None
    description: Text | None
    status: str
    availability_zone: Name
    group_type_id: str
    volume_types: list[str]  # IDs.
    group_snapshot_id: str | None
    source_group_id: str | None
    created_us: int
    updated_us: int | None


group = define_table("block_group", metadata, GroupRow)


class GroupSnapshotRow(TypedDict):
    """A consistent snapshot of all volumes in a group."""

    id: Id
    group_id: Annotated[str, reference("block_group.id", index=True)]
    project_id: Indexed
    user_id: str
    name: Name | None
    description: Text | None
    status: str
    group_type_id: str
    created_us: int
    updated_us: int | None


group_snapshot = define_table("block_group_snapshot", metadata, GroupSnapshotRow)
