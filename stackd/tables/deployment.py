"""Table of software deployments: a config applied to a server, and its result."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import NAME_CHARS, id_column, object_column, text_column, time_column
from stackd.tables.metadata import metadata

deployment = sa.Table(
    "stack_deployment",
    metadata,
    id_column(),
    text_column("project_id", index=True),
    text_column("config_id"),
    text_column("server_id", NAME_CHARS, index=True),
    text_column("action"),
    text_column("status"),
    sa.Column("status_reason", sa.Text, nullable=False),
    object_column("input_values"),
    object_column("output_values"),
    time_column("created_us"),
    time_column("updated_us", nullable=True),
)
