"""Who may see a thing: its project and administrators; to everybody else it is not there."""

from __future__ import annotations

from computed.db import servers
from computed.fault import absent
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row


def policy_target(row: Row) -> dict[str, str]:
    """A row as policy rules see it."""
    return {"project_id": row["project_id"], "user_id": row.get("user_id") or ""}


def is_admin(call: ApiRequest) -> bool:
    """Whether an administrator asks."""
    return call.may("context_is_admin")


def visible(call: ApiRequest, row: Row) -> bool:
    """Whether a caller may know of a row."""
    return row["project_id"] == call.identity.project_id or is_admin(call)


async def get_visible_server(db: Connection, call: ApiRequest, name: str | None = None) -> Row:
    """The server of the path (`server_id`) if the caller may see it. Raises Fault 404, which never turns into 403."""
    call.absence_is_open = True
    server_id = name or call.variables["server_id"]
    row = await rows.by_id(db, servers.TABLE, server_id)
    if row is None or row["deleted_us"] or not visible(call, row):
        raise absent("Instance", server_id)
    return row


async def get_authorized_server(db: Connection, call: ApiRequest) -> Row:
    """The same, and the route's rule is passed for it."""
    row = await get_visible_server(db, call)
    call.allow(of=policy_target(row))
    return row


def caller_project(call: ApiRequest) -> str:
    """The project that a new thing belongs to. Raises Fault 400 for a token without a project."""
    if not call.identity.project_id:
        raise bad_request("Malformed request url: the token has no project.")
    return call.identity.project_id


def authorize_for_project(call: ApiRequest) -> None:
    """Pass the route's rule for the caller's own project."""
    call.allow(of={"project_id": caller_project(call), "user_id": call.identity.user_id})
