"""Users with which the guests of stacks log in to Zaqar, as in Heat's stack user domain.

Each project has one companion project in the domain `heat`. A stack user has only the role
`heat_stack_user` on the companion project, and no role on the stack's own project. Some APIs
accept any authenticated user, so the token authenticators also confine the users of this domain to
Zaqar. They recognize the domain by its fixed ID, because an unscoped token has no roles.
"""

from __future__ import annotations

import hashlib

import sqlalchemy as sa

from authd.assignment import grants, roles
from authd.identity import users
from authd.resource import domains, projects
from authd.service import Service
from core.auth.key_scope import STACK_USER_DOMAIN_ID, STACK_USER_ROLE
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection

DOMAIN_NAME = "heat"
USERS_MAX = 1000  # Per project.


def companion_project_id(project_id: str) -> str:
    """Return the ID of the project that holds the queues of a project's stack users."""
    return hashlib.sha256(f"stack users of {project_id}".encode()).hexdigest()[:32]


class StackUsers:
    """Idempotent operations on stack users. `project_id` is always the stack's project."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def user_ids(self, project_id: str) -> list[str]:
        """Return the IDs of a project's stack users."""
        async with self._service.database.read() as db:
            return await _user_ids(db, project_id)

    async def create(self, project_id: str, user_id: str, password: str) -> None:
        """Create a stack user whose name is its ID. Raises Refused above `USERS_MAX`."""
        service, companion_id = self._service, companion_project_id(project_id)
        hashed = await service.hasher.hash_now(password)
        async with service.database.write() as db:
            if await rows.by_id(db, users.TABLE, user_id) is not None:
                return
            if len(await _user_ids(db, project_id)) >= USERS_MAX:
                text = f"a project may have at most {USERS_MAX} resources with a Zaqar transport"
                raise Refused("RequestLimitExceeded", text)
            await projects.get(db, project_id)  # Nothing would clean up after a deleted project.
            domain_id = await _ensure_domain(db)
            if await rows.by_id(db, projects.TABLE, companion_id) is None:
                await projects.create(db, projects.new_row(companion_id, domain_id, project_id))
            user = users.new_row(user_id, domain_id, user_id, service.now_us())
            user["default_project_id"] = companion_id
            user["options"] = {
                "ignore_password_expiry": True,
                "ignore_user_inactivity": True,
                # The password is random, and a lockout would let any reader block the guest.
                "ignore_lockout_failure_attempts": True,
                "lock_password": True,
            }
            await users.create(db, user)
            await users.set_password(
                db, user_id, hashed, now_us=service.now_us(), self_service=False
            )
            role_id = await self._role_id(db)
            await grants.grant(db, ("user", user_id), ("project", companion_id), role_id)

    async def delete(self, user_id: str) -> None:
        """Delete a stack user that `user_ids` has returned, and revoke its tokens."""
        async with self._service.database.write() as db:
            if (user := await rows.by_id(db, users.TABLE, user_id)) is not None:
                await users.delete(db, user, self._service.now_us())

    async def on_project_deleted(self, db: Connection, project_id: str) -> None:
        """Delete a project's stack users and its companion project.

        The hooks of the services that open later also receive the companion project.
        """
        now_us = self._service.now_us()
        for user_id in await _user_ids(db, project_id):
            await users.delete(db, await users.get(db, user_id), now_us)
        if companion := await rows.by_id(db, projects.TABLE, companion_project_id(project_id)):
            await projects.delete(db, companion, now_us)

    async def _role_id(self, db: Connection) -> str:
        role = await roles.get_by_name(db, "", STACK_USER_ROLE)
        if role is None:
            role = {
                "id": self._new_id(),
                "domain_id": "",
                "name": STACK_USER_ROLE,
                "description": "Allows a guest to use the queue of one stack resource",
                "options": {},
                "extra": {},
            }
            await roles.create(db, role)
        return role["id"]

    def _new_id(self) -> str:
        return self._service.env.random_bytes(16).hex()


async def _ensure_domain(db: Connection) -> str:
    """Create the domain unless it exists, and return its ID.

    Another domain named `heat` is never used, because its managers could reset the passwords.
    """
    if await rows.by_id(db, domains.TABLE, STACK_USER_DOMAIN_ID) is None:
        name = STACK_USER_DOMAIN_ID if await domains.get_by_name(db, DOMAIN_NAME) else DOMAIN_NAME
        description = "Users of the guests of stacks"
        await domains.create(db, domains.new_row(STACK_USER_DOMAIN_ID, name, description))
    return STACK_USER_DOMAIN_ID


async def _user_ids(db: Connection, project_id: str) -> list[str]:
    user = users.TABLE.c
    in_companion = user.default_project_id == companion_project_id(project_id)
    is_stack_user = user.domain_id == STACK_USER_DOMAIN_ID, user.name == user.id
    return await rows.fetch_values(db, sa.select(user.id).where(in_companion, *is_stack_user))
