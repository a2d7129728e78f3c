"""Visibility, policy and lock checks for compute resources.

A resource is visible to its project and to administrators, and appears not to exist to other
callers.
"""

from __future__ import annotations

from functools import partial

from computed.db import servers
from computed.errors import conflict, forbidden, invalid, resource_not_found
from computed.rules import API
from computed.tables.server import ServerRow
from core.api.context import RequestContext
from core.api.fault import Fault
from core.api.visibility import get_visible
from core.sql.database import Connection


def policy_target(row: ServerRow) -> dict[str, str]:
    """Return the attributes of a server that policy rules check: its project ID and user ID."""
    return {"project_id": row["project_id"], "user_id": row["user_id"]}


def authorize(
    context: RequestContext, rule: str | None = None, row: ServerRow | None = None
) -> None:
    """Enforce a policy rule for a server or else for the caller's project, or raise Forbidden.

    `rule` has no `os_compute_api:` prefix. It defaults to the rule of the request's route.
    """
    if row is None:
        target = {"project_id": caller_project(context), "user_id": context.identity.user_id}
    else:
        target = policy_target(row)
    try:
        context.allow(rule and API + rule, of=target)
    except Fault as fault:
        raise forbidden(fault.message) from None


async def get_visible_server(
    db: Connection, context: RequestContext, server_id: str | None = None
) -> ServerRow:
    """Return a server's row if the caller may see it.

    `server_id` defaults to the variable of that name in the request path.

    Raises:
        NotFound: The server is missing or not visible, even if policy would also deny the caller.
    """
    server_id = context.variables["server_id"] if server_id is None else server_id
    not_found = partial(resource_not_found, "Instance")
    row = await get_visible(db, context, servers.TABLE, server_id, not_found)
    if row["deleted_us"]:
        raise not_found(server_id)
    return row


async def get_authorized_server(
    db: Connection, context: RequestContext, server_id: str | None = None, rule: str | None = None
) -> ServerRow:
    """Return a server as `get_visible_server` does, after enforcing a rule as `authorize` does."""
    row = await get_visible_server(db, context, server_id)
    authorize(context, rule, row)
    return row


async def get_unlocked_server(
    db: Connection, context: RequestContext, server_id: str | None = None, rule: str | None = None
) -> ServerRow:
    """Return an authorized server, or raise Conflict if the caller may not override its lock."""
    row = await get_authorized_server(db, context, server_id, rule)
    if row["locked"] and not context.is_allowed(f"{API}os-lock-server:unlock:unlock_override"):
        raise conflict(f"Instance {row['id']} is locked")
    return row


def caller_project(context: RequestContext) -> str:
    """Return the caller's project ID, or raise Refused if the token has none."""
    if not context.identity.project_id:
        raise invalid("Malformed request url: the token has no project.")
    return context.identity.project_id
