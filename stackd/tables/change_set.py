"""Table of change sets: stack updates that are reviewed before execution.

`request` is the body of the update. `revision` is the stack revision that the change set applies
to.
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

change_set = sa.Table(
    "stack_change_set",
    metadata,
    id_column(),
    reference("stack_id", "stack_stack.id", index=True),
    text_column("name", NAME_CHARS),
    sa.Column("description", sa.Text, nullable=False),
    text_column("kind"),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    text_column("execution"),
    object_column("request"),
    object_column("changes"),
    number_column("revision"),
    number_column("size_bytes"),
    time_column("created_us"),
    sa.Index(None, "stack_id", "name", unique=True),
)
