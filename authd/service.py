"""Shared state of the identity service: clock, database, policy, keys, settings."""

from __future__ import annotations

from typing import NamedTuple

from authd.federation.oidc import OpenIdConnect
from authd.identity.password import Hasher
from authd.login.known_addresses import KnownAddresses
from authd.settings import Settings
from authd.vault import Vault
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.env import Env
from core.sql.database import Database

TOKEN_LIFETIME_S = 3600
TREE_DEPTH_MAX = 5


class Service(NamedTuple):
    """The components of one identity service instance."""

    env: Env
    database: Database
    policy: Policy
    keyring: Keyring
    hasher: Hasher
    revoked: RevocationList
    vault: Vault
    known_addresses: KnownAddresses
    oidc: OpenIdConnect
    settings: Settings = Settings()

    def now_us(self) -> int:
        """Return microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """Return a random ID in the form of a UUID without dashes."""
        return self.env.random_bytes(16).hex()
