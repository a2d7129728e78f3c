"""Shared state of the identity service: clock, database, policy, keys, settings."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from authd.default_endpoints import Origins, origins_for
from authd.federation.oidc import OpenIdConnect
from authd.identity.password import Hasher
from authd.login.known_addresses import KnownAddresses
from authd.tables.account import MemberRow
from authd.vault import Vault
from core.api.call import ApiRequest
from core.auth.issuer import Issuer
from core.auth.keyring import Keyring
from core.auth.revocation import RevocationList
from core.installation import Config
from core.service.base import BaseService
from core.settings.identity import IdentitySettings
from core.sql.database import Connection

TOKEN_LIFETIME_S = 3600
TREE_DEPTH_MAX = 5


class RoleGrant(NamedTuple):
    """The role that a service's grant currently gives. See `authd.accounts.sessions`.

    Without an `issuer`, the grant belongs to the role's project.
    """

    role: MemberRow
    issuer: Issuer | None = None


RoleOfGrant = Callable[[Connection, str], Awaitable[RoleGrant | None]]
StackOwnerOf = Callable[[Connection, str], Awaitable[Issuer | None]]


@dataclass(frozen=True)
class Service(BaseService):
    """The components of one identity service instance.

    Attributes:
        node_config: This node's settings if other nodes may serve the same catalog, or else None.
        role_grants: The lookup of each service that uses IAM roles, by service principal.
        stack_owner_lookups: The orchestration service's `stack_owner_of`, if it is enabled.
    """

    keyring: Keyring
    hasher: Hasher
    revoked: RevocationList
    vault: Vault
    known_addresses: KnownAddresses
    oidc: OpenIdConnect
    settings: IdentitySettings = field(default_factory=IdentitySettings)
    node_config: Config | None = None
    role_grants: dict[str, RoleOfGrant] = field(default_factory=dict)
    stack_owner_lookups: list[StackOwnerOf] = field(default_factory=list)

    async def stack_owner_of(self, db: Connection, user_id: str) -> Issuer | None:
        """Return the owner of a stack user's stack, or None if the stack has no active owner."""
        for lookup in self.stack_owner_lookups:
            if owner := await lookup(db, user_id):
                return owner
        return None

    def origins(self, call: ApiRequest) -> Origins | None:
        """Return the default endpoints' addresses for a request, or None if they are fixed."""
        if self.node_config is None:
            return None
        return origins_for(self.node_config, call.base.rpartition("/")[0])

    def new_id(self) -> str:
        """Return a random ID in the form of a UUID without dashes."""
        return self.env.random_bytes(16).hex()
