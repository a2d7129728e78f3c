"""Token authentication for all API services, including the identity service.

The cloud's daemons send no token, because their connection is already authenticated. A token from
an application credential with access rules is valid only for the requests that those rules allow.
A stack user (`authd.stack_users`) may only validate its token here.
"""

from __future__ import annotations

from authd.credential import application_credentials
from authd.service import Service
from core.api.app import Authenticate
from core.api.fault import forbidden, unauthorized
from core.auth.access_rules import AccessRule, permits
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.key_scope import STACK_USER_DOMAIN_ID
from core.errors import Refused
from core.http.server import Request
from core.rpc.service_server import caller_of

CACHED_CREDENTIALS_MAX = 10_000
# Token validation is allowed regardless of access rules, as in Keystone's middleware. Clients
# validate their token to find their project.
VALIDATE_TOKEN_OPERATION = ("identity", "GET", "/v3/auth/tokens")


def token_of(request: Request) -> str | None:
    """Return the token in `X-Auth-Token` or `Authorization: Bearer` (RFC 6750).

    Return None if there is no token. An empty `X-Auth-Token` is ignored.
    """
    token = request.header("x-auth-token")
    if token:
        return token
    scheme, _, bearer = (request.header("authorization") or "").partition(" ")
    return bearer.strip() if scheme.lower() == "bearer" else None


def authenticator(service: Service, service_type: str, prefix: str) -> Authenticate:
    """Return the authenticator for a service with this catalog type and URL prefix."""
    verifier = Authenticator(service.env, service.keyring, service.revoked)
    # Access rules are immutable, so they can be cached.
    rules_cache: dict[str, tuple[AccessRule, ...]] = {}

    async def rules_of(credential: str) -> tuple[AccessRule, ...]:
        if credential not in rules_cache:
            async with service.database.read() as db:
                rule_rows = await application_credentials.get_rules(db, credential)
            if len(rules_cache) >= CACHED_CREDENTIALS_MAX:
                rules_cache.clear()
            rules_cache[credential] = tuple(
                AccessRule(row["service"], row["method"], row["path"]) for row in rule_rows
            )
        return rules_cache[credential]

    async def authenticate(request: Request) -> Identity | None:
        token = token_of(request)
        if token is None:
            return caller_of(request)
        try:
            identity = verifier.verify(token, limited=True)
        except Refused:
            raise unauthorized() from None
        if identity.user_domain_id == STACK_USER_DOMAIN_ID:
            operation = (service_type, request.method, request.path.removeprefix(prefix))
            if operation != VALIDATE_TOKEN_OPERATION:
                raise forbidden("A stack user may only use the queue of its resource.")
        if identity.access_limited:
            rules = await rules_of(identity.application_credential_id)
            path = request.path.removeprefix(prefix)
            operation = (service_type, request.method, path)
            if operation != VALIDATE_TOKEN_OPERATION and not permits(rules, *operation):
                raise unauthorized()
        return identity

    return authenticate
