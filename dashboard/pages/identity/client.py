"""The identity service as the pages of people ask it: with the rights that a visitor has over others."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.errors import Refused
from dashboard.login import TOKENS
from dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The identity service"
PASSWORD_BYTES = 12


class Directory(NamedTuple):
    """Users, groups, projects and their roles, as far as `token` reaches."""

    visit: PageRequest
    token: str

    async def ask(self, method: str, path: str, body: Any = None) -> Any:
        """One request below `/v3`. Raises as `checked`."""
        headers = {"x-auth-token": self.token}
        reply = await self.visit.ask(method, f"/identity/v3{path}", body, headers=headers)
        return raise_for_status(SERVICE, reply).body


async def directory_of(visit: PageRequest) -> Directory:
    """Administrators ask with the token of their log-in; who has a role on their domain, with one for it, which lives for this request."""
    session = visit.session
    if session.is_admin:
        return Directory(visit, session.token)
    identity = {"methods": ["token"], "token": {"id": session.token}}
    scope = {"domain": {"id": session.domain_id}}
    reply = await visit.ask("POST", TOKENS, {"auth": {"identity": identity, "scope": scope}})
    token = reply.headers["x-subject-token"] if reply.status == 201 else session.token
    return Directory(visit, token)


def new_password(visit: PageRequest) -> str:
    """One that nobody guesses, without characters that look alike in a chat."""
    random = visit.site.env.random_bytes(PASSWORD_BYTES)
    return base64.b32encode(random).decode().rstrip("=").lower()


def proof_of(visit: PageRequest, user: Mapping[str, Any], password: str) -> dict[str, str]:
    """What somebody needs to log in, to be shown this once."""
    who = {"name": user["name"], "domain": user["domain_id"]}
    return {**who, "password": password, "site": visit.request.site}


def is_forbidden(error: Refused) -> bool:
    """Whether a service says that this is not the visitor's to see or do."""
    return error.code == "403"
