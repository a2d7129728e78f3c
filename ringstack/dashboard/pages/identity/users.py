"""User and group pages: the listings, and detail pages with role assignments."""

from __future__ import annotations

import asyncio
import json
from typing import Any
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.identity import client
from ringstack.dashboard.pages.identity.key_client import list_keys
from ringstack.dashboard.pages.identity.project_members import grants_of
from ringstack.dashboard.render import delete_selected, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

ROWS_MAX = 100
IAM_USER = "ringstack:iam_user"  # The attribute with an IAM user's name and project.
KINDS = ("user", "group")


async def users(context: PageRequest, message: str = "") -> Response:
    """Render the users, 100 per page, and groups, or a notice if access is denied."""
    identity = await client.identity_client(context)
    name_filter = context.query.get("part", "")
    params = {
        "limit": str(ROWS_MAX),
        "marker": context.query.get("after", ""),
        "name__icontains": name_filter,
    }
    query = urlencode({name: value for name, value in params.items() if value})
    try:
        listing, groups = await asyncio.gather(
            identity.request("GET", f"/users?{query}"),
            identity.request("GET", f"/groups?limit={ROWS_MAX}"),
        )
    except Refused as error:
        if not client.is_forbidden(error):
            raise
        return await show(context, "users.html", 400 if message else 200, is_open=False)
    rows = listing["users"]
    return await show(
        context,
        "users.html",
        400 if message else 200,
        is_open=True,
        rows=_sorted_by_name(rows),
        more=rows[-1]["id"] if listing["links"]["next"] else "",
        groups=_sorted_by_name(groups["groups"]),
        part=name_filter,
        message=message,
    )


def _sorted_by_name(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return sorted(rows, key=lambda row: str(row["name"]).casefold())


async def create_group(context: PageRequest) -> Response:
    """Create a group in the current user's domain."""
    group_spec = {"name": context.field("name"), "domain_id": context.session.domain_id}
    return await _create_group_or_show_error(context, "POST", "/groups", {"group": group_spec})


async def _create_group_or_show_error(
    context: PageRequest, method: str, path: str, body: Any
) -> Response:
    try:
        created = await (await client.identity_client(context)).request(method, path, body)
    except Refused as error:
        return await users(context, page_message(error))
    return login.redirect(f"{PREFIX}/group/{created['group']['id']}")


async def user(context: PageRequest, new_login: dict[str, str] | None = None) -> Response:
    """Render a user's roles, groups and keys, and the password if it was just reset."""
    identity = await client.identity_client(context)
    user_id = quote(context.path_params["user"], safe="")
    body = await identity.request("GET", f"/users/{user_id}")
    if IAM_USER in body["user"]:
        return await _iam_user(identity, body["user"])
    roles, groups, keys = await asyncio.gather(
        _roles_of(identity, "user", user_id),
        identity.request("GET", f"/users/{user_id}/groups"),
        _keys_of(context, body["user"]["id"]),
    )
    return await show(
        context,
        "user.html",
        user=body["user"],
        grants=roles,
        groups=_sorted_by_name(groups["groups"]),
        keys=keys,
        new_secret=new_login,
    )


async def _iam_user(identity: client.IdentityClient, row: dict[str, Any]) -> Response:
    """Render an IAM user. Only administrators see the policies and keys."""
    context, documents = identity.page_request, []
    if context.session.is_admin:
        body = await identity.request("GET", f"/users/{row['id']}/iam_policies")
        documents = body["iam_policies"]
    return await show(
        context,
        "iam-user.html",
        user=row,
        iam_user=row[IAM_USER],
        keys=await _keys_of(context, row["id"]),
        policies=[json.dumps(json.loads(text), indent=2, ensure_ascii=False) for text in documents],
    )


async def _keys_of(context: PageRequest, user_id: str) -> list[dict[str, Any]]:
    return await list_keys(context, user_id) if context.session.is_admin else []


async def _roles_of(identity: client.IdentityClient, kind: str, assignee_id: str) -> Any:
    query = f"{kind}.id={assignee_id}&include_names=true"
    return grants_of(
        (await identity.request("GET", f"/role_assignments?{query}"))["role_assignments"]
    )


async def change_user(context: PageRequest) -> Response:
    """Reset a user's password and show it once, or disable or enable the user."""
    identity, action = await client.identity_client(context), context.path_params["action"]
    path = f"/users/{quote(context.path_params['user'], safe='')}"
    if action == "password":
        password = context.field("password") or client.new_password(context)
        body = await identity.request("PATCH", path, {"user": {"password": password}})
        # Changing the password has ended this session.
        if body["user"]["id"] == context.session.user_id:
            return login.redirect(f"{PREFIX}/login")
        return await user(context, client.login_details(context, body["user"], password))
    if action not in {"lock", "unlock"}:
        raise Refused("BadAction", "Unknown action.")
    await identity.request("PATCH", path, {"user": {"enabled": action == "unlock"}})
    return login.redirect(f"{PREFIX}/user/{quote(context.path_params['user'], safe='')}")


async def group(context: PageRequest, message: str = "") -> Response:
    """Render a group's members and role assignments."""
    identity = await client.identity_client(context)
    group_id = quote(context.path_params["group"], safe="")
    body, roles, members = await asyncio.gather(
        identity.request("GET", f"/groups/{group_id}"),
        _roles_of(identity, "group", group_id),
        identity.request("GET", f"/groups/{group_id}/users?limit=1000"),
    )
    return await show(
        context,
        "group.html",
        400 if message else 200,
        group=body["group"],
        grants=roles,
        members=_sorted_by_name(members["users"]),
        message=message,
    )


async def change_group(context: PageRequest) -> Response:
    """Add a user to a group by name, or remove the selected members."""
    identity, action = await client.identity_client(context), context.path_params["action"]
    group_path = f"/groups/{quote(context.path_params['group'], safe='')}"
    if action == "remove":
        selected = context.form.get("user", [])
        await delete_each(
            selected,
            lambda user_id: identity.request(
                "DELETE", f"{group_path}/users/{quote(user_id, safe='')}"
            ),
        )
    elif action == "add":
        domain_id = (await identity.request("GET", group_path))["group"]["domain_id"]
        query = urlencode({"name": context.field("name"), "domain_id": domain_id})
        matches = (await identity.request("GET", f"/users?{query}"))["users"]
        if not matches:
            return await group(context, f"There is no user named {context.field('name')}.")
        await identity.request("PUT", f"{group_path}/users/{matches[0]['id']}")
    else:
        raise Refused("BadAction", "Unknown action.")
    return login.redirect(f"{PREFIX}/group/{quote(context.path_params['group'], safe='')}")


async def delete(context: PageRequest) -> Response:
    """Delete the selected users or groups after a confirmation."""
    kind = context.field("kind")
    if kind not in KINDS:
        raise Refused("BadKind", "Only users and groups can be deleted here.")
    identity = await client.identity_client(context)
    return await delete_selected(context, identity.request, kind, "users")
