"""Stack lookup and project checks. Stacks hidden from the caller return 404."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.api.visibility import visible_rows
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.containers import Caller
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.tables.stack import StackRow


def require_own_project(call: ApiRequest) -> None:
    """Raise Fault 403 unless the path names the caller's project and policy allows it."""
    if call.variables.get("project_id") != call.identity.project_id:
        raise forbidden()
    call.allow(of={"project_id": call.identity.project_id})


async def find_stack(db: Connection, call: ApiRequest) -> StackRow:
    """Return the stack named in the path.

    Administrators can also find other projects' stacks.

    Raises:
        Fault: 403 if access is denied, or 404 if the stack is not found.
    """
    project_id = call.variables["project_id"]
    sees_all = call.is_allowed("stacks:global_index")
    if not sees_all:
        require_own_project(call)
    call.allow(of={"project_id": project_id})
    name, stack_id = call.variables["stack_name"], call.variables.get("stack_id")
    table = stacks.TABLE
    in_project = table.c.project_id == project_id
    visible = visible_rows(project_id, table.c.project_id, all_projects=sees_all)
    if stack_id is None:
        by_id = (table.c.id == name) & visible
        by_name = in_project & (table.c.name == name) & (table.c.deleted_us == 0)
        if call.request.method != "GET":  # A deleted stack can still be read by its ID.
            by_id &= table.c.deleted_us == 0
        statement = sa.select(table).where(by_name | by_id)
        # An ID match wins, because any project member can name a stack after another stack's ID.
        order = table.c.id != name, table.c.owner_id.is_not(None)
        row = await rows.fetch_one(db, statement.order_by(*order))
    else:
        row = await rows.fetch_one(db, sa.select(table).where(visible, table.c.id == stack_id))
        row = None if row is not None and name not in {row["name"], row["id"]} else row
    if row is None:
        raise stacks.not_found(name if stack_id is None else f"{name}/{stack_id}")
    if row["project_id"] != project_id:
        # Policy and the stack's rights depend on the stack's project, not on the one in the URL.
        call.variables["project_id"] = row["project_id"]
        call.allow(of={"project_id": row["project_id"]})
    if row["owner_id"] is not None:
        root = await stacks.get(db, row["root_id"])
        row = stacks.with_files(row, root["definition"]["files"])
    return row


def stack_owner(call: ApiRequest) -> Caller:
    """Return the caller's identity in the format that is stored for a stack's owner.

    `is_narrow` is True if the caller uses a trust or a credential with access rules. Such a caller
    must not gain full member rights through the stack.
    """
    identity = call.identity
    is_narrow = bool(identity.access_limited or identity.trust_id)
    return {"project_id": identity.project_id, "user_id": identity.user_id, "is_narrow": is_narrow}
