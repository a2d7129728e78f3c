"""Table of volumes.

`engine_id` is the volume's ID in the volume engine. It equals the volume ID until the volume is
reimaged.

If `consumes_quota` is false, the volume is a temporary copy that belongs to the service. If
`placed` is false, no backend could hold the volume and it does not exist in the volume engine.
"""

from __future__ import annotations

import sqlalchemy as sa

from blockd.tables.metadata import metadata
from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    text_column,
    time_column,
)

volume = sa.Table(
    "block_volume",
    metadata,
    id_column(),
    text_column("project_id", index=True),
    text_column("user_id"),
    text_column("name", NAME_CHARS, nullable=True),
    sa.Column("description", sa.Text),
    number_column("size"),
    text_column("status", index=True),
    text_column("previous_status", nullable=True),
    text_column("migration_status", nullable=True),
    text_column("volume_type_id", index=True),
    text_column("availability_zone", NAME_CHARS),
    flag_column("bootable"),
    flag_column("multiattach"),
    sa.Column("read_only", sa.Boolean),
    flag_column("encrypted"),
    flag_column("consumes_quota"),
    sa.Column("placed", sa.Boolean, server_default=sa.true(), nullable=False),
    text_column("snapshot_id", nullable=True),
    text_column("source_volid", nullable=True),
    text_column("group_id", nullable=True, index=True),
    text_column("engine_id", index=True, unique=True),
    text_column("encryption_key_id", nullable=True),
    object_column("metadata"),
    object_column("image_metadata", nullable=True),
    time_column("created_us"),
    # Start of the current project's ownership. Earlier history is not accessible to it.
    time_column("owned_us"),
    time_column("updated_us", nullable=True),
)
