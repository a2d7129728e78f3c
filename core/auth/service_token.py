"""Tokens with which services of this cloud speak to each other: sealed here, verified like any other.

A service that has the token keys needs nobody's leave for its own work. Its identity is a user and a project that no
table holds, so nobody can log in as it, and what it owns is in no tenant's reach. Tokens last ten minutes and are
made anew long before.
"""

from __future__ import annotations

import msgspec

from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.token import NONCE_BYTES, audit_text, seal
from core.env import Env
from core.errors import Unavailable

USER_ID = "ringstack-service"
PROJECT_ID = "ringstack-service"
MACHINE_ID = (
    "ringstack-machine"  # whoever is at the command line of a machine, and may read its keys
)
ROLES = ("service", "admin", "manager", "member", "reader", "ResellerAdmin")
LASTS_US = 600_000_000
RENEWED_US = 300_000_000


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
    """Whether a service of this cloud asks for itself; so does a daemon of it."""
    return identity.user_id == USER_ID


def on_behalf(project_id: str, user_id: str, *, is_admin: bool = False) -> Identity:
    """To make in a project what a user of it was granted before; `is_admin`: also what only administrators may."""
    return Identity(
        user_id=user_id,
        user_domain_id="default",
        project_id=project_id,
        project_domain_id="default",
        roles=(*(("admin",) if is_admin else ()), "member", "reader"),
    )


def daemon_of(node: str) -> Identity:
    """A daemon that its link has proved, of another machine or (`""`) of this one. It is a service and no administrator."""
    return msgspec.structs.replace(SERVICE, roles=("service",), node=node)


class ServiceIdentity:
    """Makes tokens of the cloud's own services."""

    def __init__(self, env: Env, keyring: Keyring) -> None:
        self._env = env
        self._keyring = keyring
        self._token = ""
        self._renew_us = 0
        self._generation = -1

    def token(self) -> str:
        """A token that holds for at least five minutes. Raises Unavailable before there are keys."""
        now_us = self._env.wall_us()
        ahead_us = self._renew_us - now_us
        if 0 < ahead_us <= RENEWED_US and self._generation == self._keyring.generation:
            return self._token
        self._token = self._sealed(SERVICE, now_us)
        self._renew_us = now_us + RENEWED_US
        self._generation = self._keyring.generation
        return self._token

    def sealed(self, identity: Identity, lasts_us: int = LASTS_US) -> str:
        """A token that makes its bearer `identity` from now on. Raises Unavailable before there are keys."""
        return self._sealed(identity, self._env.wall_us(), lasts_us)

    def _sealed(self, identity: Identity, now_us: int, lasts_us: int = LASTS_US) -> str:
        key = self._keyring.primary
        if key is None:
            raise Unavailable("NoKeys", "there are no token keys yet")
        token = msgspec.structs.replace(
            identity,
            methods=("token",),
            issued_us=now_us,
            expires_us=now_us + lasts_us,
            audit_ids=(audit_text(self._env.random_bytes(16)),),
        )
        return seal(key, self._env.random_bytes(NONCE_BYTES), token)
