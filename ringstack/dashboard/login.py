"""Console login, logout and project switching.

The token is stored in an HttpOnly cookie, not on the server. All ports of a host share cookies, so
`Console` requires state-changing requests to be same-origin.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from core.auth import renewal_key
from core.http.message import Request, Response
from core.timestamps import parse_time
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    Reply,
    error_message_of,
    raise_for_status,
)
from ringstack.dashboard.services import missing_services
from ringstack.dashboard.session import Session

TOKENS = "/identity/v3/auth/tokens"
RENEWABLE_LOGIN = f"{TOKENS}?renewable"
RECEIPT = "openstack-auth-receipt"
# Clients can only detect an expired password from this message.
EXPIRED = re.compile(r"needs to be changed for user: (\w+)")
FORM_BYTES_MAX = 32 * 1024  # Limit for unauthenticated forms.


async def validate_token(context: PageRequest, token: str) -> Session | None:
    """Validate a token and return its session, or None if the token is invalid."""
    if not token or not token.isascii():
        return None
    headers = {"x-auth-token": token, "x-subject-token": token}
    reply = await _call_identity(context, "GET", TOKENS, headers=headers)
    return session_of(reply) if reply.status == 200 else None


async def _call_identity(
    context: PageRequest,
    method: str,
    target: str,
    body: Any = None,
    *,
    headers: Mapping[str, str] | None = None,
) -> Reply:
    """Call the identity service. Raise Unavailable for an outage, which must end no session."""
    reply = await context.call_api(method, target, body, headers=headers)
    return raise_for_status("The identity service", reply) if reply.status >= 500 else reply


def session_of(reply: Reply) -> Session:
    """Return the session for a response that issued or validated a token."""
    token_body = reply.body["token"]
    project = token_body.get("project") or {"id": "", "name": ""}
    user, roles = token_body["user"], tuple(role["name"] for role in token_body.get("roles", []))
    scope_fields = project["id"], project["name"], user["domain"]["id"]
    absent = missing_services(token_body["catalog"]) if project["id"] else frozenset()
    return Session(
        reply.headers["x-subject-token"],
        user["id"],
        user["name"],
        *scope_fields,
        roles,
        absent,
        expires_us=parse_time(token_body["expires_at"]) or 0,
        renewal_key=reply.headers.get(renewal_key.HEADER, ""),
    )


async def log_in(context: PageRequest) -> tuple[Session | None, dict[str, str]]:
    """Authenticate with the submitted login form.

    Returns:
        A session and an empty dict, or None and context for the login page. The context has
        `message`, plus `receipt` if a passcode is required or `expired` if the password expired.
    """
    domain = {"name": context.field("domain") or "Default"}
    user: dict[str, Any] = {"name": context.field("name"), "domain": domain}
    receipt, passcode = context.field("receipt"), context.field("passcode")
    password, expired = context.field("password"), context.field("expired")
    if expired:  # An expired password must be changed first.
        reply = await set_password(context, expired, password, context.field("new"))
        if reply.status >= 300:
            message = (
                "The current password is incorrect."
                if reply.status == 401
                else error_message_of(reply.body)
            )
            return None, {"expired": expired, "message": message}
        password = context.field("new")
    if passcode:
        identity = {"methods": ["totp"], "totp": {"user": {**user, "passcode": passcode}}}
    else:
        credentials = {"user": {**user, "password": password}}
        identity = {"methods": ["password"], "password": credentials}
    headers = {RECEIPT: receipt} if receipt and receipt.isascii() else {}
    reply = await _call_identity(
        context, "POST", RENEWABLE_LOGIN, {"auth": {"identity": identity}}, headers=headers
    )
    if reply.status != 201:
        if RECEIPT in reply.headers:
            return None, {"receipt": reply.headers[RECEIPT], "message": "Enter your passcode."}
        message = error_message_of(reply.body) or "The identity service rejected the login."
        if match := EXPIRED.search(message):
            return None, {
                "expired": match[1],
                "message": "Your password has expired. Set a new password.",
            }
        if reply.status == 401:
            message = f"Invalid user name or {'passcode' if passcode else 'password'}."
        return None, {"message": message}
    session = session_of(reply)
    return session if session.project_id else await _scope_to_first_project(context, session), {}


async def _scope_to_first_project(context: PageRequest, session: Session) -> Session:
    """Scope an unscoped session to the user's first project, if there is one."""
    projects = await list_projects(context, session)
    scoped_session = (
        await scope_to_project(context, session, projects[0]["id"]) if projects else None
    )
    return scoped_session._replace(renewal_key=session.renewal_key) if scoped_session else session


async def list_projects(context: PageRequest, session: Session) -> list[dict[str, Any]]:
    """Return the projects available to the user, sorted by name."""
    headers = {"x-auth-token": session.token}
    reply = await _call_identity(context, "GET", "/identity/v3/auth/projects", headers=headers)
    projects: list[dict[str, Any]] = raise_for_status("The identity service", reply).body[
        "projects"
    ]
    return sorted(projects, key=lambda project: str(project["name"]))


async def scope_to_project(
    context: PageRequest, session: Session, project_id: str
) -> Session | None:
    """Return a session scoped to another project, or None if access is denied."""
    identity = {"methods": ["token"], "token": {"id": session.token}}
    scope = {"project": {"id": project_id}}
    reply = await _call_identity(
        context, "POST", TOKENS, {"auth": {"identity": identity, "scope": scope}}
    )
    return session_of(reply) if reply.status == 201 else None


async def set_password(context: PageRequest, user_id: str, old: str, new: str) -> Reply:
    """Change a user's password. The old password is the only credential needed."""
    body = {"user": {"original_password": old, "password": new}}
    path = f"/identity/v3/users/{quote(user_id, safe='')}/password"
    return await _call_identity(context, "POST", path, body)


async def log_in_again(context: PageRequest, session: Session, password: str) -> Session | None:
    """Start a new session for the same user and project with a password.

    Return None if Keystone issues no token, for example because it also requires a passcode.
    """
    user = {"id": session.user_id, "password": password}
    identity = {"methods": ["password"], "password": {"user": user}}
    scope = {"scope": {"project": {"id": session.project_id}}} if session.project_id else {}
    reply = await _call_identity(
        context, "POST", RENEWABLE_LOGIN, {"auth": {"identity": identity, **scope}}
    )
    return session_of(reply) if reply.status == 201 else None


async def log_out(context: PageRequest, session: Session) -> None:
    """Revoke the renewal key and all tokens of the session, including those before a renewal."""
    headers = {"x-subject-token": session.token}
    reply = await _call_identity(context, "DELETE", f"{TOKENS}?chain", headers=headers)
    if reply.status == 403:  # A login link was created with a delegated token.
        await revoke_token(context, session)


async def revoke_token(context: PageRequest, session: Session) -> None:
    """Revoke only the session's current token."""
    await _call_identity(context, "DELETE", TOKENS, headers={"x-subject-token": session.token})


def referrer_path(request: Request) -> str:
    """Return the path and query of the Referer if it is a console page, otherwise ""."""
    referrer = request.header("referer") or ""
    is_console_page = referrer.startswith(f"{request.site}{PREFIX}/")
    return referrer.removeprefix(request.site) if is_console_page else ""


def is_same_origin(request: Request) -> bool:
    """Return True if the request came from a console page.

    Text browsers send no Origin, so the Referer is the fallback.
    """
    origin = request.header("origin")
    return bool(referrer_path(request)) if origin is None else origin == request.site


def safe_redirect_target(path: str) -> str:
    """Return `path` if it is a console page, otherwise the overview page.

    This prevents open redirects after login.
    """
    is_console_page = path.startswith(f"{PREFIX}/") and "//" not in path.partition("?")[0]
    return (
        path
        if is_console_page and "\\" not in path and path.isprintable()
        else f"{PREFIX}/overview"
    )


def redirect(location: str, *headers: tuple[str, str]) -> Response:
    """Return a 303 redirect, which the browser follows with GET."""
    return Response(303, [("Location", location), *headers])
