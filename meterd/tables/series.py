"""Table of the labelled series that clients write.

Points are not stored in SQL: see `meterd.contract`.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import NAME_CHARS, id_column, object_column, text_column, time_column
from meterd.tables.metadata import metadata

series = sa.Table(
    "meter_series",
    metadata,
    id_column(),
    text_column("project_id"),
    text_column("name", NAME_CHARS),
    text_column("digest"),  # Digest of all labels.
    object_column("labels"),
    time_column("created_us"),
    time_column("seen_us", index=True),  # Time of the last write, accurate to a day.
    sa.UniqueConstraint("project_id", "digest"),
    sa.Index(None, "project_id", "name"),
)
