"""Log-in to the console: the token itself is kept in a cookie that no script can read; nothing is kept here.

Other ports of the same host share cookies, and the object store serves there what tenants write. So two cookies of our name count as
none, and every change must come from a page of our own origin (`Console`).
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote

from core.http.message import Request, Response
from dashboard.request_context import PREFIX, PageRequest, Reply, raise_for_status, reason_of
from dashboard.services import absent_from
from dashboard.session import Session

TOKENS = "/identity/v3/auth/tokens"
RECEIPT = "openstack-auth-receipt"
EXPIRED = re.compile(r"needs to be changed for user: (\w+)")  # as every client has to tell it
FORM_BYTES_MAX = 32 * 1024  # of who is not known yet


def cookie_at(site: str) -> str:
    """The name of the cookie, which is each address's own. Pure.

    Two clouds behind ports of one host would log each other out, and browsers let no page of HTTP replace a cookie that came by HTTPS.
    """
    port = site.rpartition(":")[2]
    return f"ringstack-token-{site.partition(':')[0]}{port if port.isdecimal() else ''}"


def _tokens_of(request: Request) -> list[str]:
    pairs = [part.strip().partition("=") for part in (request.header("cookie") or "").split(";")]
    own = cookie_at(request.site)
    return [value for name, _, value in pairs if name == own]


def token_of(request: Request) -> str:
    """The token in the one cookie of our name; "" when there is none, or more than one."""
    found = _tokens_of(request)
    return found[0] if len(found) == 1 else ""


def set_cookie_header(request: Request, token: str) -> tuple[str, str]:
    """The header that has a browser keep a token, or forget it when it is ""."""
    words = [f"{cookie_at(request.site)}={token}", f"Path={PREFIX}", "HttpOnly", "SameSite=Lax"]
    if request.scheme == "https":
        words.append("Secure")
    if not token:
        words.append("Max-Age=0")
    return "Set-Cookie", "; ".join(words)


def forgotten(request: Request) -> list[tuple[str, str]]:
    """Headers that have a browser forget who was logged in.

    When it sends several cookies of our name, somebody else has set one, for this path or one above it: all go, or nobody could log in again.
    """
    if len(_tokens_of(request)) < 2:
        return [set_cookie_header(request, "")]
    parts = request.path.split("/")
    above = ["/".join(parts[:end]) for end in range(1, len(parts) + 1)]
    host = request.site.partition("://")[2].partition(":")[0]
    return [
        ("Set-Cookie", f"{cookie_at(request.site)}=; Path={path}; Max-Age=0{domain}")
        for path in (*above[1:], *(f"{path}/" for path in above))
        for domain in ("", f"; Domain={host}")
    ]


async def session_of(visit: PageRequest, token: str) -> Session | None:
    """Whom a token stands for; None when it stands for nobody any more."""
    if not token or not token.isascii():
        return None
    shown = {"x-auth-token": token, "x-subject-token": token}
    reply = await visit.ask("GET", TOKENS, headers=shown)
    return _session(token, reply) if reply.status == 200 else None


def _session(token: str, reply: Reply) -> Session:
    told = reply.body["token"]
    project = told.get("project") or {"id": "", "name": ""}
    user, roles = told["user"], tuple(one["name"] for one in told.get("roles", []))
    place = project["id"], project["name"], user["domain"]["id"]
    absent = absent_from(told["catalog"]) if project["id"] else frozenset()
    return Session(token, user["id"], user["name"], *place, roles, absent)


async def log_in(visit: PageRequest) -> tuple[Session | None, dict[str, str]]:
    """What the form of the log-in page brings: a session, or what to say on that page (`message`, and `receipt` when a passcode is missing)."""
    domain = {"name": visit.field("domain") or "Default"}
    user: dict[str, Any] = {"name": visit.field("name"), "domain": domain}
    receipt, passcode = visit.field("receipt"), visit.field("passcode")
    password, expired = visit.field("password"), visit.field("expired")
    if expired:  # and so it is changed first
        reply = await set_password(visit, expired, password, visit.field("new"))
        if reply.status >= 300:
            told = (
                "That is not your present password."
                if reply.status == 401
                else reason_of(reply.body)
            )
            return None, {"expired": expired, "message": told}
        password = visit.field("new")
    if passcode:
        identity = {"methods": ["totp"], "totp": {"user": {**user, "passcode": passcode}}}
    else:
        proof = {"user": {**user, "password": password}}
        identity = {"methods": ["password"], "password": proof}
    headers = {RECEIPT: receipt} if receipt and receipt.isascii() else {}
    reply = await visit.ask("POST", TOKENS, {"auth": {"identity": identity}}, headers=headers)
    if reply.status != 201:
        if RECEIPT in reply.headers:
            return None, {"receipt": reply.headers[RECEIPT], "message": "Now the passcode."}
        told = reason_of(reply.body) or "The identity service refuses."
        if found := EXPIRED.search(told):
            return None, {"expired": found[1], "message": "Your password has run out: set another."}
        if reply.status == 401:
            told = f"Name or {'passcode' if passcode else 'password'} is wrong."
        return None, {"message": told}
    session = _session(reply.headers["x-subject-token"], reply)
    return session if session.project_id else await _in_some_project(visit, session), {}


async def _in_some_project(visit: PageRequest, session: Session) -> Session:
    """A person without a project of their own begins in the first that they belong to."""
    projects = await projects_of(visit, session)
    found = await into_project(visit, session, projects[0]["id"]) if projects else None
    return found or session


async def projects_of(visit: PageRequest, session: Session) -> list[dict[str, Any]]:
    """The projects that a person may enter, by name."""
    shown = {"x-auth-token": session.token}
    reply = await visit.ask("GET", "/identity/v3/auth/projects", headers=shown)
    found: list[dict[str, Any]] = raise_for_status("The identity service", reply).body["projects"]
    return sorted(found, key=lambda one: str(one["name"]))


async def into_project(visit: PageRequest, session: Session, project_id: str) -> Session | None:
    """The same person in another project; None when they may not."""
    identity = {"methods": ["token"], "token": {"id": session.token}}
    scope = {"project": {"id": project_id}}
    reply = await visit.ask("POST", TOKENS, {"auth": {"identity": identity, "scope": scope}})
    return _session(reply.headers["x-subject-token"], reply) if reply.status == 201 else None


async def set_password(visit: PageRequest, user_id: str, old: str, new: str) -> Reply:
    """A person's own change of password; the old one is proof enough."""
    wanted = {"user": {"original_password": old, "password": new}}
    path = f"/identity/v3/users/{quote(user_id, safe='')}/password"
    return await visit.ask("POST", path, wanted)


async def log_in_again(visit: PageRequest, session: Session, password: str) -> Session | None:
    """The same person in the same project by a log-in of its own; None when a password is not enough."""
    user = {"id": session.user_id, "password": password}
    identity = {"methods": ["password"], "password": {"user": user}}
    scope = {"scope": {"project": {"id": session.project_id}}} if session.project_id else {}
    reply = await visit.ask("POST", TOKENS, {"auth": {"identity": identity, **scope}})
    return _session(reply.headers["x-subject-token"], reply) if reply.status == 201 else None


async def log_out(visit: PageRequest, session: Session) -> None:
    """End the token, for whoever may have it."""
    await visit.ask("DELETE", TOKENS, headers={"x-subject-token": session.token})


def came_from(request: Request) -> str:
    """The page of the console that a request names as its referrer, from its path on; "" when it names none."""
    referrer = request.header("referer") or ""
    is_own = referrer.startswith(f"{request.site}{PREFIX}/")
    return referrer.removeprefix(request.site) if is_own else ""


def is_same_origin(request: Request) -> bool:
    """Whether a page of the console has sent a change; text browsers tell no origin, only the page."""
    origin = request.header("origin")
    return bool(came_from(request)) if origin is None else origin == request.site


def safe_redirect_target(path: str) -> str:
    """A page of the console to go to after the log-in: nothing else, whoever made the link."""
    is_own = path.startswith(f"{PREFIX}/") and "//" not in path.partition("?")[0]
    return path if is_own and "\\" not in path and path.isprintable() else f"{PREFIX}/overview"


def led(where: str, *headers: tuple[str, str]) -> Response:
    """Lead a browser to a page by GET."""
    return Response(303, [("Location", where), *headers])
