"""Shared state of the identity service: clock, database, policy, keys, settings."""

from __future__ import annotations

from dataclasses import dataclass, field

from authd.federation.oidc import OpenIdConnect
from authd.identity.password import Hasher
from authd.login.known_addresses import KnownAddresses
from authd.vault import Vault
from core.auth.keyring import Keyring
from core.auth.revocation import RevocationList
from core.service.base import BaseService
from core.settings.identity import IdentitySettings

TOKEN_LIFETIME_S = 3600
TREE_DEPTH_MAX = 5


@dataclass(frozen=True)
class Service(BaseService):
    """The components of one identity service instance."""

    keyring: Keyring
    hasher: Hasher
    revoked: RevocationList
    vault: Vault
    known_addresses: KnownAddresses
    oidc: OpenIdConnect
    settings: IdentitySettings = field(default_factory=IdentitySettings)

    def new_id(self) -> str:
        """Return a random ID in the form of a UUID without dashes."""
        return self.env.random_bytes(16).hex()
