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

from typing import Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Indexed, Name, Text, define_table
from stackd.tables.metadata import metadata


class StackRow(TypedDict):
    """A row of `stack_stack`."""

    id: Id
    name: Name
    project_id: Indexed
    user_id: str
    user_name: Name
    owner_id: Indexed | None
    root_id: Indexed
    action: str
    status: str
    reason: Text
    revision: int
    definition: Any
    previous_definition: Any | None
    timeout_min: int | None
    disable_rollback: bool
    tags: Any
    created_us: int
    updated_us: int | None
    started_us: int
    deleted_us: int
    summary: Any


stack = define_table(
    "stack_stack",
    metadata,
    StackRow,
    sa.Index(None, "project_id", "name", "deleted_us", unique=True),
)
