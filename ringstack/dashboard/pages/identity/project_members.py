"""Project members page: role assignments and a form to add a member."""

from __future__ import annotations

import re
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import NotFound, Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.identity import client
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

ROWS_MAX = 100
GRANT_PATH = re.compile(r"(projects|domains)/\w+/(users|groups)/\w+/roles/\w+")
ROLE_DESCRIPTIONS = {
    "member": "Creates, changes and deletes buckets, servers and all other resources.",
    "reader": "Views all resources and downloads from all buckets. Changes nothing.",
    "manager": "Same as member, and also manages IAM users and policies.",
    "admin": "Administers the whole cloud, including all other projects.",
    "ResellerAdmin": "Accesses the buckets of all projects.",
}


class Grant(NamedTuple):
    """Role assignment. `path` is the Identity API path used to revoke it."""

    kind: str  # Either "user" or "group".
    assignee: dict[str, Any]
    role: str
    scope: str  # Project or domain name, or "" for system scope.
    path: str


def grants_of(assignments: list[dict[str, Any]]) -> list[Grant]:
    """Convert role assignments to Grants, sorted by assignee and scope."""
    grants = []
    for assignment in assignments:
        kind = "user" if "user" in assignment else "group"
        scope = assignment["scope"].get("project") or assignment["scope"].get("domain")
        path = assignment["links"]["assignment"].partition("/v3/")[2]
        scope_name = scope.get("name", scope["id"]) if scope else ""
        role = assignment["role"].get("name", assignment["role"]["id"])
        grants.append(Grant(kind, {"name": "", **assignment[kind]}, role, scope_name, path))
    return sorted(
        grants, key=lambda grant: (grant.assignee["name"], grant.kind, grant.scope, grant.role)
    )


def roles_of(listed: list[dict[str, Any]]) -> dict[str, str]:
    """Map role names to descriptions, with the most commonly needed roles first."""
    names = {str(role["name"]) for role in listed}
    return {
        name: ROLE_DESCRIPTIONS.get(name, "")
        for name in (
            *filter(names.__contains__, ROLE_DESCRIPTIONS),
            *sorted(names - set(ROLE_DESCRIPTIONS)),
        )
    }


async def project_members(
    context: PageRequest, message: str = "", new_secret: dict[str, str] | None = None
) -> Response:
    """Render the members of the project in the path, or of the current project.

    Users without permission to list role assignments see only their own roles.
    """
    session = context.session
    identity = await client.identity_client(context)
    project = {"id": session.project_id, "name": session.project_name}
    if context.path_params.get("project", session.project_id) != session.project_id:
        name = quote(context.path_params["project"], safe="")
        project = (await identity.request("GET", f"/projects/{name}"))["project"]
    query = urlencode({"scope.project.id": project["id"], "include_names": "true"})
    grants, roles, can_list = [], {}, True
    try:
        listed = await identity.request("GET", f"/role_assignments?{query}")
        grants = grants_of(listed["role_assignments"])
        roles = roles_of((await identity.request("GET", "/roles"))["roles"])
    except Refused as error:
        if not client.is_forbidden(error):
            raise
        can_list = False
    offset_param = context.query.get("from", "")
    start = int(offset_param) if offset_param.isdecimal() and len(offset_param) < 10 else 0
    return await show(
        context,
        "project-members.html",
        400 if message else 200,
        project=project,
        rows=grants[start : start + ROWS_MAX],
        more=start + ROWS_MAX if len(grants) > start + ROWS_MAX else 0,
        count=len({grant.assignee["id"] for grant in grants if grant.kind == "user"}),
        roles=roles,
        open_to_all=can_list,
        message=message,
        new_secret=new_secret,
        form={name: context.field(name) for name in ("name", "role", "kind")},
    )


def members_url(context: PageRequest, project_id: str) -> str:
    """Return the URL of a project's members page."""
    is_current = project_id == context.session.project_id
    return f"{PREFIX}/people" if is_current else f"{PREFIX}/project/{quote(project_id, safe='')}"


async def add(context: PageRequest) -> Response:
    """Add a user or group to a project.

    An unknown user is created, and the password is shown once.
    """
    identity = await client.identity_client(context)
    project_id = context.path_params.get("project", context.session.project_id)
    new_login = None
    try:
        project = (await identity.request("GET", f"/projects/{quote(project_id, safe='')}"))[
            "project"
        ]
        role = await _find_id(identity, "role", context.field("role"))
        if context.field("kind") == "group":
            if context.field("password"):
                raise Refused("UnusedPassword", "A group has no password. Clear that field.")
            assignee_id = await _find_id(
                identity, "group", context.field("name"), project["domain_id"]
            )
            await _grant(identity, project_id, "group", assignee_id, role)
        else:
            new_login = await _add_user(identity, project, role)
    except Refused as error:
        return await project_members(context, page_message(error))
    if new_login is None:
        return login.redirect(members_url(context, project_id))
    new_login["role"] = context.field("role")
    context.form.clear()  # Clear the form for the next member.
    return await project_members(context, new_secret=new_login)


async def _add_user(
    identity: client.IdentityClient, project: dict[str, Any], role: str
) -> dict[str, str] | None:
    """Grant a role to a user, creating the user if necessary.

    Return the login details of a new user, otherwise None. A new user is deleted again if the grant
    fails.
    """
    context = identity.page_request
    name, domain_id = context.field("name").strip(), project["domain_id"]
    try:
        assignee_id = await _find_id(identity, "user", name, domain_id)
    except NotFound:
        password = context.field("password") or client.new_password(context)
        user_spec = {
            "name": name,
            "domain_id": domain_id,
            "password": password,
            "default_project_id": project["id"],
        }
        user = (await identity.request("POST", "/users", {"user": user_spec}))["user"]
        try:
            await _grant(identity, project["id"], "user", user["id"], role)
        except RingstackError:
            await identity.request("DELETE", f"/users/{user['id']}")
            raise
        return client.login_details(context, user, password)
    if context.field("password"):
        message = f"User {name} already exists. Leave the password field empty."
        raise Refused("HasAccount", message)
    await _grant(identity, project["id"], "user", assignee_id, role)
    return None


async def _find_id(
    identity: client.IdentityClient, kind: str, name: str, domain_id: str = ""
) -> str:
    """Return the ID of a user, group or role by name, or raise NotFound."""
    filters = {"name": name, "domain_id": domain_id} if domain_id else {"name": name}
    matches = (await identity.request("GET", f"/{kind}s?{urlencode(filters)}"))[f"{kind}s"]
    if not matches:
        raise NotFound("NotThere", f"There is no {kind} named {name}.")
    return str(matches[0]["id"])


async def _grant(
    identity: client.IdentityClient, project_id: str, kind: str, assignee_id: str, role: str
) -> None:
    await identity.request("PUT", f"/projects/{project_id}/{kind}s/{assignee_id}/roles/{role}")


async def revoke_roles(context: PageRequest) -> Response:
    """Revoke the selected role assignments and return to the originating page."""
    selected = context.form.get("grant", [])
    if not all(GRANT_PATH.fullmatch(grant_path) for grant_path in selected):
        raise Refused("BadGrant", "Only project and domain roles can be removed here.")
    identity = await client.identity_client(context)
    await delete_each(selected, lambda grant_path: identity.request("DELETE", f"/{grant_path}"))
    return login.redirect(login.safe_redirect_target(context.field("back")))
