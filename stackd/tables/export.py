"""Table of outputs exported by name to a project's other stacks.

A name belongs to one stack at a time.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import NAME_CHARS, id_column, object_column, reference, text_column
from stackd.tables.metadata import metadata

export = sa.Table(
    "stack_export",
    metadata,
    id_column(),
    text_column("project_id"),
    text_column("name", NAME_CHARS),
    object_column("value"),
    reference("stack_id", "stack_stack.id", index=True),
    sa.Index(None, "project_id", "name", unique=True),
)
