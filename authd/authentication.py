"""Who comes in to any of the services, this one included: a token that holds, and is not restricted to other requests.

Daemons of the cloud bring no token: their link has proved who they are. A token of an application credential with access rules opens a service only for the requests that its rules name.
"""

from __future__ import annotations

from authd.service import Service
from authd.token.tokens import access_rules_of
from core.api.app import Authenticate
from core.api.fault import unauthorized
from core.auth.access_rules import AccessRule, permits
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.errors import Refused
from core.http.server import Request
from core.rpc.service_server import caller_of

CREDENTIALS_MAX = 10_000
# A token can always be looked at, whatever its rules say (Keystone's middleware has the same exception): programs read their own
# to learn their project.
VALIDATION = ("identity", "GET", "/v3/auth/tokens")


def token_of(request: Request) -> str | None:
    """The token in `X-Auth-Token`, or else in `Authorization: Bearer` (RFC 6750); None without one. An empty header is none."""
    token = request.header("x-auth-token")
    if token:
        return token
    kind, _, bearer = (request.header("authorization") or "").partition(" ")
    return bearer.strip() if kind.lower() == "bearer" else None


def authenticator(authority: Service, service_type: str, prefix: str) -> Authenticate:
    """How a service below `prefix`, of a type as the catalog names it, knows its callers."""
    verifier = Authenticator(authority.env, authority.keyring, authority.revoked)
    remembered: dict[str, tuple[AccessRule, ...]] = {}  # rules never change

    async def rules_of(credential: str) -> tuple[AccessRule, ...]:
        if credential not in remembered:
            async with authority.database.read() as db:
                found = await access_rules_of(db, credential)
            if len(remembered) >= CREDENTIALS_MAX:
                remembered.clear()
            remembered[credential] = tuple(
                AccessRule(row["service"], row["method"], row["path"]) for row in found
            )
        return remembered[credential]

    async def authenticate(request: Request) -> Identity | None:
        token = token_of(request)
        if token is None:
            return caller_of(request)
        try:
            identity = verifier.verify(token, limited=True)
        except Refused:
            raise unauthorized() from None
        if identity.access_limited:
            rules = await rules_of(identity.application_credential_id)
            path = request.path.removeprefix(prefix)
            asked = (service_type, request.method, path)
            if asked != VALIDATION and not permits(rules, *asked):
                raise unauthorized()
        return identity

    return authenticate
