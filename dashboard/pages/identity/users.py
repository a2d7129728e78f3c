"""Pages of users and groups: all that a visitor may see, and one of them with their roles."""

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
    """Users a hundred at a time, and groups; who looks after nobody is told so."""
    directory = await directory_of(visit)
    part = visit.query.get("part", "")
    wanted = {
        "limit": str(ROWS_MAX),
        "marker": visit.query.get("after", ""),
        "name__icontains": part,
    }
    query = urlencode({name: value for name, value in wanted.items() if value})
    try:
        found, groups = await asyncio.gather(
            directory.ask("GET", f"/users?{query}"),
            directory.ask("GET", f"/groups?limit={ROWS_MAX}"),
        )
    except Refused as error:
        if not is_forbidden(error):
            raise
        return await show(visit, "users.html", 400 if message else 200, is_open=False)
    rows = found["users"]
    return await show(
        visit,
        "users.html",
        400 if message else 200,
        is_open=True,
        rows=_by_name(rows),
        more=rows[-1]["id"] if found["links"]["next"] else "",
        groups=_by_name(groups["groups"]),
        part=part,
        message=message,
    )


def _by_name(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return sorted(rows, key=lambda one: str(one["name"]).casefold())


async def make_group(visit: PageRequest) -> Response:
    """A new group in the visitor's domain."""
    wanted = {"name": visit.field("name"), "domain_id": visit.session.domain_id}
    return await _or_say(visit, "POST", "/groups", {"group": wanted})


async def _or_say(visit: PageRequest, method: str, path: str, body: Any) -> Response:
    try:
        made = await (await directory_of(visit)).ask(method, path, body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await users(visit, error.message)
    return login.led(f"{PREFIX}/group/{made['group']['id']}")


async def user(visit: PageRequest, made: dict[str, str] | None = None) -> Response:
    """One person: where they may do what, their groups, and a new password if one has just been made."""
    directory = await directory_of(visit)
    user_id = quote(visit.place["user"], safe="")
    found, roles, groups = await asyncio.gather(
        directory.ask("GET", f"/users/{user_id}"),
        _roles_of(directory, "user", user_id),
        directory.ask("GET", f"/users/{user_id}/groups"),
    )
    return await show(
        visit,
        "user.html",
        user=found["user"],
        grants=roles,
        groups=_by_name(groups["groups"]),
        made=made,
    )


async def _roles_of(directory: Directory, kind: str, holder: str) -> Any:
    query = f"{kind}.id={holder}&include_names=true"
    return grants_of((await directory.ask("GET", f"/role_assignments?{query}"))["role_assignments"])


async def change_user(visit: PageRequest) -> Response:
    """A new password, which is shown this once; or lock somebody out, or let them in again."""
    directory, action = await directory_of(visit), visit.place["action"]
    path = f"/users/{quote(visit.place['user'], safe='')}"
    if action == "password":
        password = visit.field("password") or new_password(visit)
        found = await directory.ask("PATCH", path, {"user": {"password": password}})
        if found["user"]["id"] == visit.session.user_id:  # whose log-in has ended with it
            return login.led(f"{PREFIX}/login")
        return await user(visit, proof_of(visit, found["user"], password))
    if action not in {"lock", "unlock"}:
        raise Refused("BadAction", "There is no such action.")
    await directory.ask("PATCH", path, {"user": {"enabled": action == "unlock"}})
    return login.led(f"{PREFIX}/user/{quote(visit.place['user'], safe='')}")


async def group(visit: PageRequest, message: str = "") -> Response:
    """One group: who is in it, and what it opens to them."""
    directory = await directory_of(visit)
    group_id = quote(visit.place["group"], safe="")
    found, roles, members = await asyncio.gather(
        directory.ask("GET", f"/groups/{group_id}"),
        _roles_of(directory, "group", group_id),
        directory.ask("GET", f"/groups/{group_id}/users?limit=1000"),
    )
    return await show(
        visit,
        "group.html",
        400 if message else 200,
        group=found["group"],
        grants=roles,
        members=_by_name(members["users"]),
        message=message,
    )


async def change_group(visit: PageRequest) -> Response:
    """Take somebody into a group by name, or out of it."""
    directory, action = await directory_of(visit), visit.place["action"]
    top = f"/groups/{quote(visit.place['group'], safe='')}"
    if action == "remove":
        chosen = visit.form.get("user", [])
        await delete_each(
            chosen, lambda one: directory.ask("DELETE", f"{top}/users/{quote(one, safe='')}")
        )
    elif action == "add":
        domain_id = (await directory.ask("GET", top))["group"]["domain_id"]
        query = urlencode({"name": visit.field("name"), "domain_id": domain_id})
        found = (await directory.ask("GET", f"/users?{query}"))["users"]
        if not found:
            return await group(visit, f"There is no user named {visit.field('name')}.")
        await directory.ask("PUT", f"{top}/users/{found[0]['id']}")
    else:
        raise Refused("BadAction", "There is no such action.")
    return login.led(f"{PREFIX}/group/{quote(visit.place['group'], safe='')}")


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete users or groups."""
    kind = visit.field("kind")
    if kind not in KINDS:
        raise Refused("BadKind", "Users and groups are deleted here.")
    chosen, directory = visit.form.get(kind, []), await directory_of(visit)
    if chosen and visit.field("sure") != "yes":
        found = [await directory.ask("GET", f"/{kind}s/{quote(one, safe='')}") for one in chosen]
        items = [(one[kind]["id"], one[kind]["name"]) for one in found]
        return await show(visit, "sure.html", kind=kind, items=items, plural="users")
    await delete_each(
        chosen, lambda one: directory.ask("DELETE", f"/{kind}s/{quote(one, safe='')}")
    )
    return login.led(f"{PREFIX}/users")
