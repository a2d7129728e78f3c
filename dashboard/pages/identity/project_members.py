"""The page of a project's people: who may do what there, and a colleague added in one form."""

from __future__ import annotations

import re
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import NotFound, Refused, RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.pages.identity.client import (
    Directory,
    directory_of,
    is_forbidden,
    new_password,
    proof_of,
)
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

ROWS_MAX = 100
GRANT = re.compile(r"(projects|domains)/\w+/(users|groups)/\w+/roles/\w+")
ROLES = {
    "member": "uses and changes all",
    "reader": "looks only",
    "manager": "as a member",
    "admin": "runs the whole cloud",
    "ResellerAdmin": "reaches the buckets of all projects",
}


class Grant(NamedTuple):
    """A role that somebody has somewhere; `path` is the grant's own, for who wants to end it."""

    kind: str  # "user" or "group"
    holder: dict[str, Any]
    role: str
    place: str  # name of the project or domain, "" for the whole cloud
    path: str


def grants_of(assignments: list[dict[str, Any]]) -> list[Grant]:
    """Role assignments with their names, by holder and place. Pure."""
    found = []
    for one in assignments:
        kind = "user" if "user" in one else "group"
        scope = one["scope"].get("project") or one["scope"].get("domain")
        path = one["links"]["assignment"].partition("/v3/")[2]
        place = scope.get("name", scope["id"]) if scope else ""
        role = one["role"].get("name", one["role"]["id"])
        found.append(Grant(kind, {"name": "", **one[kind]}, role, place, path))
    return sorted(found, key=lambda one: (one.holder["name"], one.kind, one.place, one.role))


def roles_of(listed: list[dict[str, Any]]) -> dict[str, str]:
    """Names of roles, those that people need most first, and what each is for. Pure."""
    names = {str(one["name"]) for one in listed}
    return {
        name: ROLES.get(name, "")
        for name in (*filter(names.__contains__, ROLES), *sorted(names - set(ROLES)))
    }


async def people(
    visit: PageRequest, message: str = "", made: dict[str, str] | None = None
) -> Response:
    """Who has a role in a project, the visitor's own unless the path names one; others than administrators see their own roles."""
    session = visit.session
    directory = await directory_of(visit)
    project = {"id": session.project_id, "name": session.project_name}
    if visit.place.get("project", session.project_id) != session.project_id:
        name = quote(visit.place["project"], safe="")
        project = (await directory.ask("GET", f"/projects/{name}"))["project"]
    query = urlencode({"scope.project.id": project["id"], "include_names": "true"})
    found, roles, open_to_all = [], {}, True
    try:
        listed = await directory.ask("GET", f"/role_assignments?{query}")
        found = grants_of(listed["role_assignments"])
        roles = roles_of((await directory.ask("GET", "/roles"))["roles"])
    except Refused as error:
        if not is_forbidden(error):
            raise
        open_to_all = False
    given = visit.query.get("from", "")
    start = int(given) if given.isdecimal() and len(given) < 10 else 0
    return await show(
        visit,
        "people.html",
        400 if message else 200,
        project=project,
        rows=found[start : start + ROWS_MAX],
        more=start + ROWS_MAX if len(found) > start + ROWS_MAX else 0,
        count=len({one.holder["id"] for one in found if one.kind == "user"}),
        roles=roles,
        open_to_all=open_to_all,
        message=message,
        made=made,
        form={name: visit.field(name) for name in ("name", "role", "kind")},
    )


def people_url(visit: PageRequest, project_id: str) -> str:
    """The page of a project's people."""
    own = project_id == visit.session.project_id
    return f"{PREFIX}/people" if own else f"{PREFIX}/project/{quote(project_id, safe='')}"


async def add(visit: PageRequest) -> Response:
    """Let somebody into a project. Who has no account yet gets one, and a password that is shown this once."""
    directory = await directory_of(visit)
    project_id = visit.place.get("project", visit.session.project_id)
    made = None
    try:
        project = (await directory.ask("GET", f"/projects/{quote(project_id, safe='')}"))["project"]
        role = await _named(directory, "role", visit.field("role"))
        if visit.field("kind") == "group":
            if visit.field("password"):
                raise Refused("UnusedPassword", "A group has no password. Clear that field.")
            holder = await _named(directory, "group", visit.field("name"), project["domain_id"])
            await _grant(directory, project_id, "group", holder, role)
        else:
            made = await _add_person(directory, project, role)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await people(visit, error.message)
    if made is None:
        return login.led(people_url(visit, project_id))
    visit.form.clear()  # the next one is somebody else
    return await people(visit, made=made)


async def _add_person(
    directory: Directory, project: dict[str, Any], role: str
) -> dict[str, str] | None:
    """Give a role to a user, who is made if there is none; what a new one logs in with. Nothing stays of what could not be made whole."""
    visit = directory.visit
    name, domain_id = visit.field("name").strip(), project["domain_id"]
    try:
        holder = await _named(directory, "user", name, domain_id)
    except NotFound:
        password = visit.field("password") or new_password(visit)
        wanted = {
            "name": name,
            "domain_id": domain_id,
            "password": password,
            "default_project_id": project["id"],
        }
        user = (await directory.ask("POST", "/users", {"user": wanted}))["user"]
        try:
            await _grant(directory, project["id"], "user", user["id"], role)
        except RingstackError:
            await directory.ask("DELETE", f"/users/{user['id']}")
            raise
        return proof_of(visit, user, password)
    if visit.field("password"):
        told = (
            f"{name} has an account already, with a password of their own: leave that field empty."
        )
        raise Refused("HasAccount", told)
    await _grant(directory, project["id"], "user", holder, role)
    return None


async def _named(directory: Directory, kind: str, name: str, domain_id: str = "") -> str:
    """Id of a user, group or role. Raises NotFound."""
    wanted = {"name": name, "domain_id": domain_id} if domain_id else {"name": name}
    found = (await directory.ask("GET", f"/{kind}s?{urlencode(wanted)}"))[f"{kind}s"]
    if not found:
        raise NotFound("NotThere", f"There is no {kind} named {name}.")
    return str(found[0]["id"])


async def _grant(directory: Directory, project_id: str, kind: str, holder: str, role: str) -> None:
    await directory.ask("PUT", f"/projects/{project_id}/{kind}s/{holder}/roles/{role}")


async def revoke_roles(visit: PageRequest) -> Response:
    """End roles, on whichever page they were chosen."""
    chosen = visit.form.get("grant", [])
    if not all(GRANT.fullmatch(one) for one in chosen):
        raise Refused("BadGrant", "Roles on projects and domains are taken away here.")
    directory = await directory_of(visit)
    await delete_each(chosen, lambda one: directory.ask("DELETE", f"/{one}"))
    return login.led(login.safe_redirect_target(visit.field("back")))
