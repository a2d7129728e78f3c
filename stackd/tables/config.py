"""Table of software configs: immutable configuration texts for guests."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    object_column,
    text_column,
    time_column,
)
from stackd.tables.metadata import metadata

config = sa.Table(
    "stack_config",
    metadata,
    id_column(),
    text_column("project_id", index=True),
    text_column("name", NAME_CHARS),
    text_column("group", NAME_CHARS),
    sa.Column("config", sa.Text, nullable=False),
    flag_column("structured"),
    object_column("inputs"),
    object_column("outputs"),
    object_column("options"),
    time_column("created_us"),
)
