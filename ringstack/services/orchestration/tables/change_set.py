"""Table of change sets: stack updates that are reviewed before execution.

`request` is the body of the update. `revision` is the stack revision that the change set applies
to.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, define_table, reference
from ringstack.services.orchestration.tables.metadata import metadata


class StackRequest(TypedDict):
    """The body of the Orchestration API request that implements a CloudFormation action."""

    template: str | JsonObject
    parameters: JsonObject
    stack_name: NotRequired[str | None]
    timeout_mins: NotRequired[int]
    disable_rollback: NotRequired[bool]
    tags: NotRequired[list[str]]
    admins: NotRequired[Sequence[str]]
    hiders: NotRequired[Sequence[str]]


class ChangeSetListing(TypedDict):
    """The columns of a change set that a listing shows."""

    id: str
    name: str
    description: str
    status: str
    reason: str
    execution: str
    created_us: int


class ChangeSetRow(TypedDict):
    """A stored update request and its preview."""

    id: Id
    stack_id: Annotated[str, reference("stack_stack.id", index=True)]
    name: Name
    description: Text
    kind: str
    status: str
    reason: Text
    execution: str
    request: StackRequest
    changes: list[JsonObject]  # As DescribeChangeSet returns them.
    revision: int
    size_bytes: int
    created_us: int


change_set = define_table(
    "stack_change_set", metadata, ChangeSetRow, sa.Index(None, "stack_id", "name", unique=True)
)
