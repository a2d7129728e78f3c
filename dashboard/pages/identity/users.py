"""User and group pages: the listings, and detail pages with role assignments."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.identity.client import (
    Directory,
    directory_of,
    is_forbidden,
    new_password,
    proof_of,
)
from dashboard.pages.identity.project_members import grants_of
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

ROWS_MAX = 100
KINDS = ("user", "group")


async def users(visit: PageRequest, message: str = "") -> Response:
    """Render the users, 100 per page, and groups, or a notice if access is denied."""
    directory = await directory_of(visit)
    part = visit.query.get("part", "")
    params = {
        "limit": str(ROWS_MAX),
        "marker": visit.query.get("after", ""),
        "name__icontains": part,
    }
    query = urlencode({name: value for name, value in params.items() if value})
    try:
        listing, groups = await asyncio.gather(
            directory.request("GET", f"/users?{query}"),
            directory.request("GET", f"/groups?limit={ROWS_MAX}"),
        )
    except Refused as error:
        if not is_forbidden(error):
            raise
        return await show(visit, "users.html", 400 if message else 200, is_open=False)
    rows = listing["users"]
    return await show(
        visit,
        "users.html",
        400 if message else 200,
        is_open=True,
        rows=_by_name(rows),
        more=rows[-1]["id"] if listing["links"]["next"] else "",
        groups=_by_name(groups["groups"]),
        part=part,
        message=message,
    )


def _by_name(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return sorted(rows, key=lambda row: str(row["name"]).casefold())


async def create_group(visit: PageRequest) -> Response:
    """Create a group in the current user's domain."""
    group_spec = {"name": visit.field("name"), "domain_id": visit.session.domain_id}
    return await _create_group_or_show_error(visit, "POST", "/groups", {"group": group_spec})


async def _create_group_or_show_error(
    visit: PageRequest, method: str, path: str, body: Any
) -> Response:
    try:
        created = await (await directory_of(visit)).request(method, path, body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await users(visit, error.message)
    return login.redirect(f"{PREFIX}/group/{created['group']['id']}")


async def user(visit: PageRequest, new_login: dict[str, str] | None = None) -> Response:
    """Render a user's roles and groups, and the password if it was just reset."""
    directory = await directory_of(visit)
    user_id = quote(visit.path_params["user"], safe="")
    body, roles, groups = await asyncio.gather(
        directory.request("GET", f"/users/{user_id}"),
        _roles_of(directory, "user", user_id),
        directory.request("GET", f"/users/{user_id}/groups"),
    )
    return await show(
        visit,
        "user.html",
        user=body["user"],
        grants=roles,
        groups=_by_name(groups["groups"]),
        new_secret=new_login,
    )


async def _roles_of(directory: Directory, kind: str, holder: str) -> Any:
    query = f"{kind}.id={holder}&include_names=true"
    return grants_of(
        (await directory.request("GET", f"/role_assignments?{query}"))["role_assignments"]
    )


async def change_user(visit: PageRequest) -> Response:
    """Reset a user's password and show it once, or disable or enable the user."""
    directory, action = await directory_of(visit), visit.path_params["action"]
    path = f"/users/{quote(visit.path_params['user'], safe='')}"
    if action == "password":
        password = visit.field("password") or new_password(visit)
        body = await directory.request("PATCH", path, {"user": {"password": password}})
        # Changing the password has ended this session.
        if body["user"]["id"] == visit.session.user_id:
            return login.redirect(f"{PREFIX}/login")
        return await user(visit, proof_of(visit, body["user"], password))
    if action not in {"lock", "unlock"}:
        raise Refused("BadAction", "Unknown action.")
    await directory.request("PATCH", path, {"user": {"enabled": action == "unlock"}})
    return login.redirect(f"{PREFIX}/user/{quote(visit.path_params['user'], safe='')}")


async def group(visit: PageRequest, message: str = "") -> Response:
    """Render a group's members and role assignments."""
    directory = await directory_of(visit)
    group_id = quote(visit.path_params["group"], safe="")
    body, roles, members = await asyncio.gather(
        directory.request("GET", f"/groups/{group_id}"),
        _roles_of(directory, "group", group_id),
        directory.request("GET", f"/groups/{group_id}/users?limit=1000"),
    )
    return await show(
        visit,
        "group.html",
        400 if message else 200,
        group=body["group"],
        grants=roles,
        members=_by_name(members["users"]),
        message=message,
    )


async def change_group(visit: PageRequest) -> Response:
    """Add a user to a group by name, or remove the selected members."""
    directory, action = await directory_of(visit), visit.path_params["action"]
    top = f"/groups/{quote(visit.path_params['group'], safe='')}"
    if action == "remove":
        chosen = visit.form.get("user", [])
        await delete_each(
            chosen,
            lambda user_id: directory.request("DELETE", f"{top}/users/{quote(user_id, safe='')}"),
        )
    elif action == "add":
        domain_id = (await directory.request("GET", top))["group"]["domain_id"]
        query = urlencode({"name": visit.field("name"), "domain_id": domain_id})
        matches = (await directory.request("GET", f"/users?{query}"))["users"]
        if not matches:
            return await group(visit, f"There is no user named {visit.field('name')}.")
        await directory.request("PUT", f"{top}/users/{matches[0]['id']}")
    else:
        raise Refused("BadAction", "Unknown action.")
    return login.redirect(f"{PREFIX}/group/{quote(visit.path_params['group'], safe='')}")


async def delete(visit: PageRequest) -> Response:
    """Delete the selected users or groups after a confirmation."""
    kind = visit.field("kind")
    if kind not in KINDS:
        raise Refused("BadKind", "Only users and groups can be deleted here.")
    chosen, directory = visit.form.get(kind, []), await directory_of(visit)
    if chosen and visit.field("sure") != "yes":
        bodies = [
            await directory.request("GET", f"/{kind}s/{quote(selected_id, safe='')}")
            for selected_id in chosen
        ]
        items = [(body[kind]["id"], body[kind]["name"]) for body in bodies]
        return await show(visit, "confirm-delete.html", kind=kind, items=items, plural="users")
    await delete_each(
        chosen,
        lambda selected_id: directory.request("DELETE", f"/{kind}s/{quote(selected_id, safe='')}"),
    )
    return login.redirect(f"{PREFIX}/users")
