"""An authenticator with fixed credentials and real tokens, without identity service."""

from __future__ import annotations

import os
from typing import NamedTuple

from core.auth.identity import Identity as Verified
from core.auth.identity_wire import PrincipalName
from core.auth.issuer import Issuer
from core.auth.token import NONCE_BYTES, decrypt_identity, key_of
from core.auth.token import encrypt_identity as seal_bearer
from core.aws.authenticator import Login
from core.aws.caller import AccessKey, Identity
from core.aws.principal import project_of
from core.env import Env
from core.errors import Refused, Unavailable
from core.timestamps import TIME_US_MAX

TOKEN_LIFE_US = 86_400_000_000


class RootCredentials(NamedTuple):
    """The root user's S3 key, login and token encryption key."""

    access_key: str
    secret_key: str
    user: str
    key: str
    account: str
    token_key: bytes

    @property
    def identity(self) -> Identity:
        return Identity(self.user, self.account, admin=True)


class Claims(NamedTuple):
    """The claims in a token of this authenticator."""

    user: str
    account: str
    admin: bool
    expires_s: int


def seal(key: bytes, claims: Claims) -> str:
    """Return a token for the claims."""
    verified = Verified(
        user_id=claims.user,
        project_id=claims.account,
        roles=("ResellerAdmin",) if claims.admin else (),
        expires_us=claims.expires_s * 1_000_000,
    )
    return seal_bearer(key_of(key), os.urandom(NONCE_BYTES), verified)


class StaticAuthenticator:
    """A static authenticator; tests add access keys to `keys` and tokens to `callers`."""

    def __init__(self, env: Env, credentials: RootCredentials) -> None:
        self._env = env
        self._credentials = credentials
        self._key = key_of(credentials.token_key)
        self.keys: dict[str, AccessKey] = {}
        self.callers: dict[str, Identity] = {}
        # Domains of the accounts outside the default domain.
        self.domains: dict[str, str] = {}
        self.numbers: dict[str, str] = {}  # Twelve-digit account numbers by account.
        self.absent: set[str] = set()  # Accounts that do not exist.
        self.ended: set[str] = set()  # The projects and users whose grants have ended.
        self.is_upgraded = True
        self.cut_off = False  # Simulates an unreachable identity service.

    async def identify(self, token: str) -> Identity:
        if token in self.callers:
            return self.callers[token]
        verified = decrypt_identity({self._key.fingerprint: self._key}, token)
        if self._env.wall_us() >= verified.expires_us:
            raise Refused("ExpiredToken", "the token has expired")
        admin = "ResellerAdmin" in verified.roles
        return Identity(verified.user_id, verified.project_id, admin=admin)

    async def domain_of(self, account: str) -> str:
        if self.cut_off:
            raise Unavailable("NoIdentityService", "the identity service cannot be reached")
        return self.domains.get(account, "default")

    async def number_of(self, account: str) -> str:
        return self.numbers.get(account, "")

    async def ids_of(self, principals: tuple[PrincipalName, ...]) -> dict[str, tuple[str, ...]]:
        projects = {number: project_of(account) for account, number in self.numbers.items()}
        return {
            principal.text: (principal.name or projects.get(principal.account, ""),)
            for principal in principals
            if principal.account not in self.absent
        }

    def checks_issuers(self) -> bool:
        return self.is_upgraded

    async def issuer_expiry_us(self, issuer: Issuer) -> int:
        if self.cut_off:
            raise Unavailable("NoIdentityService", "the identity service cannot be reached")
        return 0 if self.ended & {issuer.project_id, issuer.user_id} else TIME_US_MAX

    async def access_key(self, access: str, token: str = "") -> AccessKey | None:
        root = self._credentials
        access.encode()  # Fail like the real lookup, which encodes the key as UTF-8.
        if access == root.access_key and not token:
            return AccessKey(root.secret_key, root.identity)
        return self.keys.get(f"{access}/{token}" if token else access)

    async def login(self, user: str, key: str, source: str) -> Login | None:
        del source
        root = self._credentials
        if (user, key) != (root.user, root.key):
            return None
        expires_us = self._env.wall_us() + TOKEN_LIFE_US
        claims = Claims(root.user, root.account, True, expires_us // 1_000_000)
        return Login(seal(root.token_key, claims), root.identity, expires_us)
