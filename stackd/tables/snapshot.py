"""Snapshots of stacks: what each told when it was taken (`stackd.abandon_adopt`), with images and backups of what it stood for."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    id_column,
    number_column,
    object_column,
    reference,
    text_column,
    time_column,
)
from stackd.tables.metadata import metadata

snapshot = sa.Table(
    "stack_snapshot",
    metadata,
    id_column(),
    reference("stack_id", "stack_stack.id", index=True),
    text_column("name", NAME_CHARS),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    object_column("data"),
    number_column("size_bytes"),
    time_column("created_us"),
)
