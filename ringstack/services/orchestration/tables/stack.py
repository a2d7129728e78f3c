"""Table of stacks.

- `action` and `status` have Heat's values. `revision` increases with each requested operation.
- `definition` is the template with its environment and files (`orchestration.template.definition`).
  `previous_definition` is the definition before the last update, kept for rollback.
- `started_us` is the start of the current or last operation.
- `summary` holds fields that are read for many stacks together: the description, the imported
  names, and whether the stack ever had hidden parameters.
- A nested stack has its parent stack in `owner_id`, and the job of its `root_id` processes it.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Indexed, Name, Text, define_table
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.metadata import metadata


class StackSummary(TypedDict):
    """Facts derived from a stack's definition. Rows of older releases lack the last two."""

    description: str
    imports: list[str]
    bytes: NotRequired[int]  # The size of the definition.
    hides: NotRequired[bool]


class StackRef(TypedDict):
    """The columns that identify a stack in URLs, ARNs and pseudo parameters."""

    id: str
    name: str
    project_id: str


class StackListing(StackRef):
    """The columns that a listing shows. They exclude the definitions, which can be megabytes."""

    user_name: str
    owner_id: str | None
    action: str
    status: str
    reason: str
    tags: list[str]
    created_us: int
    updated_us: int | None
    deleted_us: int
    summary: StackSummary


class StackRow(TypedDict):
    """A root stack or a nested stack."""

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
    definition: StoredDefinition
    previous_definition: StoredDefinition | None
    timeout_min: int | None
    disable_rollback: bool
    tags: list[str]
    created_us: int
    updated_us: int | None
    started_us: int
    deleted_us: int
    summary: StackSummary


stack = define_table(
    "stack_stack",
    metadata,
    StackRow,
    sa.Index(None, "project_id", "name", "deleted_us", unique=True),
)
