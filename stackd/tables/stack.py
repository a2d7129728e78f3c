"""Table of stacks.

- `action` and `status` have Heat's values. `revision` increases with each requested operation.
- `definition` is the template with its environment and files (`stackd.template.definition`).
  `previous_definition` is the definition before the last update, kept for rollback.
- `started_us` is the start of the current or last operation.
- `summary` holds fields that are read for many stacks together: the description, the imported
  names, and whether the stack ever had hidden parameters.
- A nested stack has its parent stack in `owner_id`, and the job of its `root_id` processes it.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    text_column,
    time_column,
)
from stackd.tables.metadata import metadata

stack = sa.Table(
    "stack_stack",
    metadata,
    id_column(),
    text_column("name", NAME_CHARS),
    text_column("project_id", index=True),
    text_column("user_id"),
    text_column("user_name", NAME_CHARS),
    text_column("owner_id", nullable=True, index=True),
    text_column("root_id", index=True),
    text_column("action"),
    text_column("status"),
    sa.Column("reason", sa.Text, nullable=False),
    number_column("revision"),
    object_column("definition"),
    object_column("previous_definition", nullable=True),
    number_column("timeout_min", nullable=True),
    flag_column("disable_rollback"),
    object_column("tags"),
    time_column("created_us"),
    time_column("updated_us", nullable=True),
    time_column("started_us"),
    time_column("deleted_us"),
    object_column("summary"),
    sa.Index(None, "project_id", "name", "deleted_us", unique=True),
)
