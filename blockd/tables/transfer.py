"""Table of volume transfers. Only a digest of the auth key is stored."""

from __future__ import annotations

import sqlalchemy as sa

from blockd.tables.metadata import metadata
from core.sql.columns import NAME_CHARS, flag_column, id_column, reference, text_column, time_column

transfer = sa.Table(
    "block_transfer",
    metadata,
    id_column(),
    reference("volume_id", "block_volume.id", index=True),
    text_column("project_id", index=True),
    text_column("name", NAME_CHARS, nullable=True),
    text_column("salt"),
    text_column("key_digest", 128),
    flag_column("no_snapshots"),
    text_column("destination_project_id", nullable=True),
    flag_column("accepted"),
    time_column("created_us"),
)
