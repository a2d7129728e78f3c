"""Table of stack snapshots.

Each row holds the stack's data at snapshot time (`stackd.abandon_adopt`), with references to the
images and backups of its resources.
"""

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
