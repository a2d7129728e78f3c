"""Identity API client that uses the current user's administrative rights."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.errors import Refused
from ringstack.dashboard.login import TOKENS
from ringstack.dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The identity service"
PASSWORD_BYTES = 12


class IdentityClient(NamedTuple):
    """Client for the users, groups, projects and roles that `token` can access."""

    page_request: PageRequest
    token: str

    async def request(self, method: str, path: str, body: Any = None) -> Any:
        """Call a path below `/v3` and return the body, or raise RingstackError."""
        headers = {"x-auth-token": self.token}
        reply = await self.page_request.call_api(
            method, f"/identity/v3{path}", body, headers=headers
        )
        return raise_for_status(SERVICE, reply).body


async def identity_client(context: PageRequest) -> IdentityClient:
    """Return an Identity client with the widest scope available to the user.

    Administrators use their session token. Users with a role on their domain get a domain-scoped
    token for this request.
    """
    session = context.session
    if session.is_admin:
        return IdentityClient(context, session.token)
    identity = {"methods": ["token"], "token": {"id": session.token}}
    scope = {"domain": {"id": session.domain_id}}
    reply = await context.call_api("POST", TOKENS, {"auth": {"identity": identity, "scope": scope}})
    token = reply.headers["x-subject-token"] if reply.status == 201 else session.token
    return IdentityClient(context, token)


def new_password(context: PageRequest) -> str:
    """Generate a random password without easily confused characters."""
    random = context.console.env.random_bytes(PASSWORD_BYTES)
    return base64.b32encode(random).decode().rstrip("=").lower()


def login_details(context: PageRequest, user: Mapping[str, Any], password: str) -> dict[str, str]:
    """Return a user's login details, for display once."""
    identity = {"id": user["id"], "name": user["name"], "domain": user["domain_id"]}
    return {**identity, "password": password, "site": context.request.site}


def is_forbidden(error: Refused) -> bool:
    """Return True if the error is an HTTP 403 from a service."""
    return error.code == "403"
