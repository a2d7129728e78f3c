"""The way in: tokens, access keys and log-ins become callers here, and nowhere else.

`Authenticator` is what both dialects see. `LinkGate` verifies tokens in this process and asks the identity service for
what a token does not hold; the tests have a gate of fixed credentials.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple, Protocol

from core.auth.access_rules import permits
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import PrincipalName
from proxy.access.principal import ACCOUNT_PREFIX, People
from proxy.accounts import Accounts
from proxy.caller import PERSON, AccessKey, Holder, Identity, caller_of

SERVICE_TYPE = "object-store"


class Login(NamedTuple):
    """A token, who it stands for and its last moment (microseconds since 1970)."""

    token: str
    identity: Identity
    expires_us: int


class Authenticator(Accounts, Protocol):
    """Turns what clients present into callers, and knows accounts."""

    async def identify(self, token: str) -> Identity:
        """The caller of a token. Raises Refused, Unavailable."""
        ...

    async def access_key(self, access: str, token: str = "") -> AccessKey | None:
        """The secret of an access key with its session token, None when there is none. Raises Unavailable."""
        ...

    async def login(self, user: str, key: str, source: str) -> Login | None:
        """Log in from an address as Swift's /auth/v1.0 has it; None when refused. Raises Unavailable."""
        ...


class LinkGate:
    """The gate over the identity service."""

    def __init__(self, link: IdentityLink) -> None:
        self._link = link

    async def identify(self, token: str) -> Identity:
        """Verified here; only restricted application credentials need a look-up, now and then."""
        identity = self._link.verify(token)
        if not identity.access_limited:
            return caller_of(identity)
        rules = await self._link.access_rules(identity.application_credential_id)
        return caller_of(identity)._replace(covers=partial(permits, rules, SERVICE_TYPE))

    async def domain_of(self, account: str) -> str:
        """Looked up once: a project stays in its domain."""
        return await self._link.domain_of(account.removeprefix(ACCOUNT_PREFIX))

    async def number_of(self, account: str) -> str:
        """Looked up once: a project keeps its number."""
        return await self._link.account_number(account.removeprefix(ACCOUNT_PREFIX))

    async def ids_of(self, named: tuple[PrincipalName, ...]) -> People:
        """Asked each time: policies change seldom."""
        return await self._link.ids_of(named) if named else {}

    async def access_key(self, access: str, token: str = "") -> AccessKey | None:
        """Looked up once, then remembered until something about it is revoked.

        Access rules name paths that no signed request has, so a key that is bound by them signs nothing.
        """
        found = await self._link.access_key(access, token)
        if found is None or found.identity.access_limited:
            return None
        holder = PERSON
        if found.policies is not None or found.account_number:
            holder = Holder(found.policies, found.role, found.account_number)
        return AccessKey(found.secret, caller_of(found.identity, holder), found.ends_us)

    async def login(self, user: str, key: str, source: str) -> Login | None:
        """By the identity service."""
        reply = await self._link.login(user, key, source)
        if reply is None:
            return None
        return Login(reply.token, caller_of(reply.identity), reply.identity.expires_us)
