"""Table of stack and resource events."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    id_column,
    number_column,
    reference,
    text_column,
    time_column,
)
from stackd.tables.metadata import metadata

event = sa.Table(
    "stack_event",
    metadata,
    id_column(),
    reference("stack_id", "stack_stack.id", index=True),
    number_column("number"),
    text_column("resource_name", NAME_CHARS),
    text_column("resource_type", NAME_CHARS),
    text_column("physical_id", NAME_CHARS, nullable=True),
    text_column("action"),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    time_column("created_us"),
    sa.Index(None, "stack_id", "number"),  # Each new event looks up the latest number.
)
