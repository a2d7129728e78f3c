"""Visibility checks for compute resources.

A resource is visible to its project and to administrators, and appears not to exist to other
callers.
"""

from __future__ import annotations

from functools import partial

from computed.db import servers
from computed.fault import resource_not_found
from computed.tables.server import ServerRow
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.visibility import get_visible
from core.sql.database import Connection


def policy_target(row: ServerRow) -> dict[str, str]:
    """Return the attributes of a server that policy rules check: its project ID and user ID."""
    return {"project_id": row["project_id"], "user_id": row["user_id"]}


async def get_visible_server(
    db: Connection, call: ApiRequest, name: str | None = None
) -> ServerRow:
    """Return a server's row if the caller may see it.

    `name` is the server's ID. It defaults to the `server_id` variable of the request path.

    Raises:
        Fault: 404 if the server is missing or not visible. The status stays 404 even if the
            route's policy rule would deny the caller.
    """
    server_id = name or call.variables["server_id"]
    not_found = partial(resource_not_found, "Instance")
    row = await get_visible(db, call, servers.TABLE, server_id, not_found)
    if row["deleted_us"]:
        raise not_found(server_id)
    return row


async def get_authorized_server(db: Connection, call: ApiRequest) -> ServerRow:
    """Return the server named in the request path, after enforcing the route's policy rule.

    Raises Fault 404 if the server is missing or the caller may not see it.
    """
    row = await get_visible_server(db, call)
    call.allow(of=policy_target(row))
    return row


def caller_project(call: ApiRequest) -> str:
    """Return the caller's project ID, or raise a 400 Fault if the token has none."""
    if not call.identity.project_id:
        raise bad_request("Malformed request url: the token has no project.")
    return call.identity.project_id


def authorize_for_project(call: ApiRequest) -> None:
    """Enforce the route's policy rule against the caller's project."""
    call.allow(of={"project_id": caller_project(call), "user_id": call.identity.user_id})
