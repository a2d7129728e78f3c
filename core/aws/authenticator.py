"""Authentication: the only module that turns credentials into callers.

Both APIs use `Authenticator` for tokens, access keys and logins. `RpcAuthenticator` verifies tokens
in this process and queries the identity service for data that a token lacks. The tests use an
authenticator with fixed credentials.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Protocol

from core.auth.access_rules import AccessRule, permits
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import KeyReply, PrincipalName
from core.auth.issuer import SHARED_FORMAT, Issuer
from core.auth.key_scope import STACK_USER_DOMAIN_ID, buckets_in
from core.aws.accounts import Accounts
from core.aws.caller import NO_IAM_ATTRIBUTES, AccessKey, IamAttributes, Identity, caller_of
from core.aws.principal import ACCOUNT_PREFIX, PrincipalIds
from core.timestamps import TIME_US_MAX

SERVICE_TYPE = "object-store"
CONVERTED_MAX = 1024
# Zaqar restricts a stack user further, to one queue. S3, SQS and SNS reject any token with rules.
STACK_USER_RULES = tuple(
    AccessRule("messaging", method, "/**") for method in ("GET", "POST", "PUT", "DELETE")
)


class Login(NamedTuple):
    """A token, its identity and its expiry (microseconds since 1970)."""

    token: str
    identity: Identity
    expires_us: int


class Authenticator(Accounts, Protocol):
    """Interface that authenticates client credentials and looks up accounts."""

    async def identify(self, token: str) -> Identity:
        """Return the caller that a token identifies.

        Raises:
            Refused: The token is invalid.
            Unavailable: The identity service cannot be reached.
        """
        ...

    async def access_key(self, access: str, token: str = "") -> AccessKey | None:
        """Look up an access key with its session token, or return None if unknown.

        Raise Unavailable if the lookup fails.
        """
        ...

    async def login(self, user: str, key: str, source: str) -> Login | None:
        """Log in from address `source` as in Swift's /auth/v1.0.

        Return None if the login is rejected, and raise Unavailable if it cannot be checked.
        """
        ...

    def checks_issuers(self) -> bool:
        """Return False during an upgrade, while new grants must not record their issuer."""
        ...


class RpcAuthenticator:
    """An authenticator backed by the identity service.

    `is_format_active` returns True if all nodes support a shared format.
    """

    def __init__(
        self, link: IdentityLink, is_format_active: Callable[[int], bool] = lambda _: True
    ) -> None:
        self._link = link
        self.is_format_active = is_format_active
        self._converted: dict[str, tuple[KeyReply, AccessKey | None]] = {}

    async def identify(self, token: str) -> Identity:
        """Verify a token locally and return the caller's identity.

        If the token's application credential has access rules, the rules may have to be fetched
        from the identity service. A stack user has fixed rules, which allow only Zaqar.
        """
        identity = self._link.verify(token)
        if identity.user_domain_id == STACK_USER_DOMAIN_ID:
            rules = STACK_USER_RULES
        elif identity.access_limited:
            rules = await self._link.access_rules(identity.application_credential_id)
        else:
            return caller_of(identity)
        return caller_of(identity)._replace(
            access_rules_allow=partial(permits, rules, SERVICE_TYPE), access_rules=rules
        )

    async def domain_of(self, account: str) -> str:
        """Return the project's domain ID, which is cached because it never changes."""
        return await self._link.domain_of(account.removeprefix(ACCOUNT_PREFIX))

    async def number_of(self, account: str) -> str:
        """Return the account number, which is cached because it never changes."""
        return await self._link.account_number(account.removeprefix(ACCOUNT_PREFIX))

    async def ids_of(self, principal_names: tuple[PrincipalName, ...]) -> PrincipalIds:
        """Resolve principal names without caching, because policies rarely change."""
        return await self._link.ids_of(principal_names) if principal_names else {}

    def checks_issuers(self) -> bool:
        """Return True if every node can verify and look up the issuer of a grant."""
        return self.is_format_active(SHARED_FORMAT)

    async def issuer_expiry_us(self, issuer: Issuer) -> int:
        """Look up an issuer, which stays cached until a revocation affects it."""
        if not self.checks_issuers():
            return TIME_US_MAX
        key = await self._link.issuer(issuer)
        return 0 if key is None else key.ends_us or TIME_US_MAX

    async def access_key(self, access: str, token: str = "") -> AccessKey | None:
        """Look up an S3 access key, or return None if it is unknown.

        The key stays cached until a revocation affects it. A key restricted by Keystone access
        rules is treated as unknown, because those rules name API paths that S3 requests do not use.
        """
        return self._convert(access, await self._link.access_key(access, token))

    def cached_access_key(self, access: str) -> AccessKey | None:
        """Return a permanent key if `access_key` would return it without a lookup, else None."""
        return self._convert(access, self._link.cached_access_key(access))

    def _convert(self, access: str, key_record: KeyReply | None) -> AccessKey | None:
        """Return `_access_key_of(key_record)`, which is cached while the record is the same."""
        if key_record is None:
            return None
        converted = self._converted.get(access)
        if converted is None or converted[0] is not key_record:
            if len(self._converted) >= CONVERTED_MAX:
                self._converted.clear()
            converted = self._converted[access] = key_record, _access_key_of(key_record)
        return converted[1]

    async def login(self, user: str, key: str, source: str) -> Login | None:
        """Log in through the identity service."""
        reply = await self._link.login(user, key, source)
        if reply is None:
            return None
        return Login(reply.token, caller_of(reply.identity), reply.identity.expires_us)


def _access_key_of(key_record: KeyReply) -> AccessKey | None:
    if key_record.identity.access_limited:
        return None
    iam = NO_IAM_ATTRIBUTES
    if key_record.policies is not None or key_record.account_number:
        iam = IamAttributes(key_record.policies, key_record.role, key_record.account_number)
    caller = caller_of(key_record.identity, iam)
    if key_record.is_scoped and key_record.policies:
        caller = caller._replace(key_buckets=buckets_in(key_record.policies[0][0]))
    return AccessKey(key_record.secret, caller, key_record.ends_us)
