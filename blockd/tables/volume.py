"""Table of volumes.

`engine_id` is the volume's ID in the volume engine. It equals the volume ID until the volume is
reimaged.

If `consumes_quota` is false, the volume is a temporary copy that belongs to the service. If
`placed` is false, no backend could hold the volume and it does not exist in the volume engine.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from blockd.tables.metadata import metadata
from core.sql.table import Id, Indexed, Name, Text, column, define_table


class VolumeRow(TypedDict):
    """A volume. `size` is in GiB."""

    id: Id
    project_id: Indexed
    user_id: str
    name: Name | None
    description: Text | None
    size: int
    status: Indexed
    previous_status: str | None
    migration_status: str | None
    volume_type_id: Indexed
    availability_zone: Name
    bootable: bool
    multiattach: bool
    read_only: bool | None
    encrypted: bool
    consumes_quota: bool
    placed: Annotated[bool, column(server_default=sa.true())]
    snapshot_id: str | None
    source_volid: str | None
    group_id: Indexed | None
    engine_id: Annotated[str, column(index=True, unique=True)]
    encryption_key_id: str | None
    metadata: dict[str, str]
    image_metadata: dict[str, str] | None
    created_us: int
    # Start of the current project's ownership. Earlier history is not accessible to it.
    owned_us: int
    updated_us: int | None


volume = define_table("block_volume", metadata, VolumeRow)
