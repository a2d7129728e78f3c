"""Rows of change sets: an update that is kept until it is wanted, with what it would do."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.query_protocol import QueryFault
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import quota
from stackd.cloudformation.names import id_in
from stackd.service import Service
from stackd.tables import change_set

TABLE = change_set.change_set
AVAILABLE, UNAVAILABLE = "AVAILABLE", "UNAVAILABLE"
COMPLETE, FAILED = "CREATE_COMPLETE", "FAILED"
NOTHING = "The submitted information didn't contain changes. Submit different information to create a change set."
SETS_MAX = 100  # of a stack


async def of_stack(db: Connection, stack_id: str) -> list[Row]:
    """All of a stack, oldest first, without what they ask for: that may be megabytes each."""
    columns = [one for one in TABLE.c if one.name not in {"request", "changes"}]
    statement = sa.select(*columns).where(TABLE.c.stack_id == stack_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def insert(
    db: Connection,
    service: Service,
    stack: Row,
    name: str,
    request: Row,
    changes: Any,
    **about: Any,
) -> Row:
    """Write one down. Raises QueryFault for a name that is taken, and for too many.

    One that failed gives its name away: `aws cloudformation deploy` calls all of one second alike, and here two of them fit into it.
    """
    failed = (TABLE.c.stack_id == stack["id"], TABLE.c.name == name, TABLE.c.status == FAILED)
    await rows.delete(db, TABLE, *failed)
    held = await of_stack(db, stack["id"])
    if any(one["name"] == name for one in held):
        text = f"ChangeSet {name} cannot be created due to a mismatch with existing attribute Name"
        raise QueryFault("AlreadyExistsException", text)
    if len(held) >= SETS_MAX:
        raise QueryFault("LimitExceededException", f"a stack has {SETS_MAX} change sets at most")
    size_bytes = quota.size_of([request, changes])
    await quota.check(db, stack["project_id"], size_bytes)
    row = {
        "id": service.new_id(),
        "stack_id": stack["id"],
        "name": name,
        "description": "",
        "status": COMPLETE if changes else FAILED,
        "reason": "" if changes else NOTHING,
        "execution": AVAILABLE if changes else UNAVAILABLE,
        "request": request,
        "changes": changes,
        "size_bytes": size_bytes,
        "revision": stack["revision"],
        "created_us": service.now_us(),
        **about,
    }
    await rows.insert(db, TABLE, row)
    return row


async def get(db: Connection, name: str, stack_id: str | None) -> Row:
    """One by its ARN, or by its name in a stack. Raises QueryFault."""
    if name.startswith("arn:"):
        row = await rows.by_id(db, TABLE, id_in(name))
    else:
        found = await rows.filter_by(db, TABLE, stack_id=stack_id or "", name=name)
        row = found[0] if found else None
    if row is None or (stack_id is not None and row["stack_id"] != stack_id):
        raise QueryFault("ChangeSetNotFound", f"ChangeSet [{name[:500]}] does not exist", 404)
    return row


async def forget(db: Connection, stack_id: str) -> None:
    """Those of a stack that has changed, or gone."""
    await rows.delete(db, TABLE, TABLE.c.stack_id == stack_id)
