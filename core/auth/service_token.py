"""Tokens that this cloud's services issue to themselves to call each other.

Any service with the token keys can issue one, and it is verified like any other token. The service
user and project exist in no table, so logging in as them is impossible and tenants cannot reach
their resources. Tokens last ten minutes and are renewed well before they expire.
"""

from __future__ import annotations

import msgspec

from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.token import NONCE_BYTES, audit_text, encrypt_identity
from core.env import Env
from core.errors import Unavailable
from core.fair_lock import SERVICE_PROJECT_ID

USER_ID = "ringstack-service"
PROJECT_ID = SERVICE_PROJECT_ID
# The domain and the name of the project that owns managed guests and the services' images.
RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME = "ringstack-services", "service"
MACHINE_ID = (
    # The identity of a local command-line user with read access to the machine's keys.
    "ringstack-machine"
)
ROLES = ("service", "admin", "manager", "member", "reader", "ResellerAdmin")
LIFETIME_US = 600_000_000
RENEW_AFTER_US = 300_000_000


SERVICE = Identity(
    user_id=USER_ID,
    user_name=USER_ID,
    user_domain_id="default",
    project_id=PROJECT_ID,
    project_name=PROJECT_ID,
    project_domain_id="default",
    roles=ROLES,
)


def is_service(identity: Identity) -> bool:
    """Return True if the identity is one of this cloud's services or daemons."""
    return identity.user_id == USER_ID


def on_behalf(project_id: str, user_id: str, *, is_admin: bool = False) -> Identity:
    """Return an identity for doing already authorized work for a user in a project.

    With `is_admin`, it also has the admin role.
    """
    return Identity(
        user_id=user_id,
        user_domain_id="default",
        project_id=project_id,
        project_domain_id="default",
        roles=(*(("admin",) if is_admin else ()), "member", "reader"),
    )


def daemon_of(node: str) -> Identity:
    """Return the identity of a daemon that is authenticated by its connection, not a token.

    `node` names the daemon's machine, and is empty for this machine. The identity has the service
    role but not the admin role.
    """
    return msgspec.structs.replace(SERVICE, roles=("service",), node=node)


class ServiceIdentity:
    """An issuer of tokens for the cloud's own services."""

    def __init__(self, env: Env, keyring: Keyring) -> None:
        self._env = env
        self._keyring = keyring
        self._token = ""
        self._renew_us = 0
        self._generation = -1

    def token(self) -> str:
        """Return a service token that is valid for at least five more minutes.

        Raises:
            Unavailable: There are no token keys yet.
        """
        now_us = self._env.wall_us()
        ahead_us = self._renew_us - now_us
        if 0 < ahead_us <= RENEW_AFTER_US and self._generation == self._keyring.generation:
            return self._token
        self._token = self._issue(SERVICE, now_us)
        self._renew_us = now_us + RENEW_AFTER_US
        self._generation = self._keyring.generation
        return self._token

    def issue(self, identity: Identity, lifetime_us: int = LIFETIME_US) -> str:
        """Issue a token for `identity` that is valid from now for `lifetime_us`.

        Raises:
            Unavailable: There are no token keys yet.
        """
        return self._issue(identity, self._env.wall_us(), lifetime_us)

    def _issue(self, identity: Identity, now_us: int, lifetime_us: int = LIFETIME_US) -> str:
        key = self._keyring.primary
        if key is None:
            raise Unavailable("NoKeys", "there are no token keys yet")
        token = msgspec.structs.replace(
            identity,
            methods=("token",),
            issued_us=now_us,
            expires_us=now_us + lifetime_us,
            audit_ids=(audit_text(self._env.random_bytes(16)),),
        )
        return encrypt_identity(key, self._env.random_bytes(NONCE_BYTES), token)
