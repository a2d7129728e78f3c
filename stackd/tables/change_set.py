"""Table of change sets: stack updates that are reviewed before execution.

`request` is the body of the update. `revision` is the stack revision that the change set applies
to.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, Text, define_table, reference
from stackd.tables.metadata import metadata


class ChangeSetRow(TypedDict):
    """A row of `stack_change_set`."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    name: Name
    description: Text
    kind: str
    status: str
    reason: Text
    execution: str
    request: Any
    changes: Any
    revision: int
    size_bytes: int
    created_us: int


change_set = define_table(
    "stack_change_set",
    metadata,
    ChangeSetRow,
    sa.Index(None, "stack_id", "name", unique=True),
)
