"""Table of outputs exported by name to a project's other stacks.

A name belongs to one stack at a time.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Name, define_table, reference
from ringstack.services.orchestration.tables.metadata import metadata


class ExportRow(TypedDict):
    """A stack output that is exported under a name."""

    id: Id
    project_id: str
    name: Name
    value: Any  # Any JSON value that the template produces.
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]


export = define_table(
    "stack_export", metadata, ExportRow, sa.Index(None, "project_id", "name", unique=True)
)
