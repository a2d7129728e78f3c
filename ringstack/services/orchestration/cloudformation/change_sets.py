"""Change set rows, each a stored update request with its preview."""

from __future__ import annotations

from typing import TypedDict, Unpack

from core.api.query_protocol import QueryFault
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration import quota
from ringstack.services.orchestration.amazon_names import id_in
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import change_set
from ringstack.services.orchestration.tables.change_set import (
    ChangeSetListing,
    ChangeSetRow,
    StackRequest,
)
from ringstack.services.orchestration.tables.stack import StackRow

TABLE = change_set.change_set
AVAILABLE, UNAVAILABLE = "AVAILABLE", "UNAVAILABLE"
COMPLETE, FAILED = "CREATE_COMPLETE", "FAILED"
NO_CHANGES = (
    "The submitted information didn't contain changes. Submit different information to "
    "create a change set."
)
CHANGE_SETS_MAX = 100  # Per stack.


class ChangeSetLabels(TypedDict):
    """The type and description that the client gives a change set."""

    kind: str
    description: str


async def list_for_stack(db: Connection, stack_id: str) -> list[ChangeSetListing]:
    """Return a stack's change sets, oldest first.

    The request and the changes are omitted, because they can be megabytes.
    """
    statement = rows.select_as(TABLE, ChangeSetListing).where(TABLE.c.stack_id == stack_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def insert(
    db: Connection,
    service: Service,
    stack: StackRow,
    name: str,
    request: StackRequest,
    changes: list[JsonObject],
    **columns: Unpack[ChangeSetLabels],
) -> ChangeSetRow:
    """Insert a change set, replacing a failed change set of the same name.

    `aws cloudformation deploy` derives the name from the current time in seconds, so two
    deployments within one second use the same name.

    Raises:
        QueryFault: The name is taken, or the stack has too many change sets.
    """
    failed = (TABLE.c.stack_id == stack["id"], TABLE.c.name == name, TABLE.c.status == FAILED)
    await rows.delete(db, TABLE, *failed)
    existing = await list_for_stack(db, stack["id"])
    if any(other["name"] == name for other in existing):
        text = f"ChangeSet {name} cannot be created due to a mismatch with existing attribute Name"
        raise QueryFault("AlreadyExistsException", text)
    if len(existing) >= CHANGE_SETS_MAX:
        raise QueryFault(
            "LimitExceededException", f"a stack can have at most {CHANGE_SETS_MAX} change sets"
        )
    size_bytes = quota.size_of([request, changes])
    await quota.check(db, stack["project_id"], size_bytes)
    row: ChangeSetRow = {
        "id": service.new_id(),
        "stack_id": stack["id"],
        "name": name,
        **columns,
        "status": COMPLETE if changes else FAILED,
        "reason": "" if changes else NO_CHANGES,
        "execution": AVAILABLE if changes else UNAVAILABLE,
        "request": request,
        "changes": changes,
        "size_bytes": size_bytes,
        "revision": stack["revision"],
        "created_us": service.now_us(),
    }
    await rows.insert(db, TABLE, row)
    return row


async def get(db: Connection, name: str, stack_id: str | None) -> ChangeSetRow:
    """Return a change set by ARN, or by name within a stack. Raises QueryFault if not found."""
    if name.startswith("arn:"):
        row = await rows.by_id(db, TABLE, id_in(name))
    else:
        row = await rows.first_by(db, TABLE, stack_id=stack_id or "", name=name)
    if row is None or (stack_id is not None and row["stack_id"] != stack_id):
        raise QueryFault("ChangeSetNotFound", f"ChangeSet [{name[:500]}] does not exist", 404)
    return row


async def delete_for_stack(db: Connection, stack_id: str) -> None:
    """Delete all change sets of a stack that was changed or deleted."""
    await rows.delete(db, TABLE, TABLE.c.stack_id == stack_id)
