"""Client for the access keys of the Identity API."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from core.timestamps import format_seconds
from ringstack.dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The identity service"


def keys_path(user_id: str) -> str:
    """Return the API path of a user's access keys."""
    return f"/identity/v3/users/{quote(user_id, safe='')}/access_keys"


async def list_keys(context: PageRequest, user_id: str) -> list[dict[str, Any]]:
    """Return a user's keys in all projects, newest first, with the added field `is_expired`."""
    reply = raise_for_status(SERVICE, await context.call_api("GET", keys_path(user_id)))
    now = format_seconds(context.console.env.wall_us())
    keys = [
        key | {"is_expired": key["expires_at"] is not None and key["expires_at"] <= now}
        for key in reply.body["access_keys"]
    ]
    return sorted(keys, key=lambda key: (key["created_at"] or "", key["id"]), reverse=True)


async def list_own_keys(context: PageRequest) -> list[dict[str, Any]]:
    """Return the session user's keys for the current project, as `list_keys` does."""
    session = context.session
    keys = await list_keys(context, session.user_id)
    return [key for key in keys if key["project_id"] == session.project_id]


async def create_key(
    context: PageRequest, user_id: str, attributes: dict[str, Any]
) -> dict[str, Any]:
    """Create a key for the current project and return it with its secret.

    Raises the errors of `raise_for_status`.
    """
    body = {"access_key": {"project_id": context.session.project_id, **attributes}}
    reply = await context.call_api("POST", keys_path(user_id), body)
    key: dict[str, Any] = raise_for_status(SERVICE, reply).body["access_key"]
    return key
