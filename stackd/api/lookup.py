"""Whose stack a request is about. Who may not see one is told that it is not there."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import stacks


def own(call: ApiRequest) -> None:
    """The project in the path is the caller's. Raises Fault 403."""
    if call.variables.get("project_id") != call.identity.project_id:
        raise forbidden()
    call.allow(of={"project_id": call.identity.project_id})


async def found(db: Connection, call: ApiRequest) -> Row:
    """The stack that the path names; an administrator finds those of other projects, too. Raises Fault 403, 404."""
    project_id = call.variables["project_id"]
    sees_all = call.may("stacks:global_index")
    if not sees_all:
        own(call)
    call.allow(of={"project_id": project_id})
    name, stack_id = call.variables["stack_name"], call.variables.get("stack_id")
    table = stacks.TABLE
    mine = table.c.project_id == project_id
    if stack_id is None:
        by_id = (table.c.id == name) & (sa.true() if sees_all else mine)
        by_name = mine & (table.c.name == name) & (table.c.deleted_us == 0)
        if call.request.method != "GET":  # one that has gone is still looked at by its id
            by_id &= table.c.deleted_us == 0
        statement = sa.select(table).where(by_name | by_id)
        # an id counts first: anybody in a project may call a stack by that of another
        order = table.c.id != name, table.c.owner_id.is_not(None)
        row = await rows.fetch_one(db, statement.order_by(*order))
    else:
        visible = sa.true() if sees_all else mine
        row = await rows.fetch_one(db, sa.select(table).where(visible, table.c.id == stack_id))
        row = None if row is not None and name not in {row["name"], row["id"]} else row
    if row is None:
        raise stacks.absent(name if stack_id is None else f"{name}/{stack_id}")
    if row["project_id"] != project_id:
        # Policy and borrowed rights depend on the stack's project, not on the one in the URL.
        call.variables["project_id"] = row["project_id"]
        call.allow(of={"project_id": row["project_id"]})
    if row["owner_id"] is not None:
        root = await stacks.get(db, row["root_id"])
        row = stacks.with_files(row, root["wanted"]["files"])
    return row


def stack_owner(call: ApiRequest) -> Row:
    """Who asks, as a stack says whose it is; `is_narrow`: with a credential that must not borrow a member's rights."""
    identity = call.identity
    is_narrow = bool(identity.access_limited or identity.trust_id)
    return {"project_id": identity.project_id, "user_id": identity.user_id, "is_narrow": is_narrow}
