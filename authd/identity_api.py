"""The identity service's interface for other services."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Protocol

import msgspec

from authd.accounts import numbers, sessions
from authd.authentication import authenticator
from authd.basic_auth import basic_authenticator
from authd.credential.access_keys import cached_key_lookup
from authd.identity import users
from authd.resource import projects
from authd.service import Service
from authd.stack_users import StackUsers
from core.api.app import Authenticate
from core.auth.key_cache import KeyLookup
from core.auth.service_token import ServiceIdentity, on_behalf
from core.sql import rows
from core.sql.database import Changes, Connection, Database


class IamActions(Protocol):
    """IAM actions for other services. The IAM service provides the implementation."""

    async def __call__(
        self, project_id: str, user_id: str, action: str, parameters: Mapping[str, Any], /
    ) -> Mapping[str, Any]:
        """Run an IAM action for an administrator of a project. Raise NotFound or Refused."""
        ...


class IdentityAPI:
    """Authenticators, tokens and secrets for other services.

    Attributes:
        tokens: The issuer of the services' own tokens.
        now_us: The clock against which credentials expire.
        vault: The encryption of stored secrets.
        revoked: The revocations that apply to tokens.
        stack_users: The users with which the guests of stacks log in.
        role_grants: The lookups of the services that use IAM roles, by service principal.
        stack_owner_lookups: See `authd.service.Service`.
        issue_service_session: See `authd.accounts.sessions.issue_service_session`.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self.tokens = ServiceIdentity(service.env, service.keyring)
        self.now_us = service.now_us
        self.vault = service.vault
        self.revoked = service.revoked
        self.stack_users = StackUsers(service)
        self.role_grants = service.role_grants
        self.stack_owner_lookups = service.stack_owner_lookups
        self.issue_service_session = partial(sessions.issue_service_session, service)

    def token_authenticator(self, service_type: str, prefix: str) -> Authenticate:
        """Return the token authenticator for an API with this catalog type and URL prefix."""
        return authenticator(self._service, service_type, prefix)

    def basic_authenticator(self, by_token: Authenticate) -> Authenticate:
        """Return an authenticator that accepts `Authorization: Basic` as well as tokens."""
        return basic_authenticator(self._service, by_token)

    def key_lookup(self, *, iam: bool = True) -> KeyLookup:
        """Return a cached lookup of access keys. Without `iam`, it rejects IAM and STS keys."""
        return cached_key_lookup(self._service, iam=iam)

    async def account_number_of(self, project_id: str) -> str:
        """Return a project's twelve-digit AWS account number, assigning one if needed.

        Return "" if the project does not exist, as for an image that has outlived its owner.
        """
        async with self._service.database.read() as db:
            number = await numbers.get_number(db, project_id)
            if number or await rows.by_id(db, projects.TABLE, project_id) is None:
                return number
        async with self._service.database.write() as db:
            return await numbers.ensure_number(db, self._service.env, project_id)

    async def issue_token(self, project_id: str, user_id: str) -> str:
        """Issue a token with which a service accesses the object store on behalf of a user.

        The token includes the names and domain IDs of the user and the project, because access
        policies may match on them.

        Raises:
            Unavailable: The database is unavailable.
        """
        identity = on_behalf(project_id, user_id)
        async with self._service.database.read() as db:
            user = await rows.by_id(db, users.TABLE, user_id)
            project = await rows.by_id(db, projects.TABLE, project_id)
        if user is not None and project is not None:
            identity = msgspec.structs.replace(
                identity,
                user_name=user["name"],
                user_domain_id=user["domain_id"],
                project_name=project["name"],
                project_domain_id=project["domain_id"] or project["id"],
            )
        return self.tokens.issue(identity)


def on_project_deleted(
    database: Database, clean_up: Callable[[Connection, str], Awaitable[None]]
) -> None:
    """Call `clean_up(db, project_id)` in each transaction that deletes a project or its domain.

    If `clean_up` fails, its changes are rolled back and the project is still deleted. For a project
    that was deleted while a service was disabled, `clean_up` runs when that service starts again.
    It may therefore be called more than once.
    """

    async def on_changes(db: Connection, changes: Changes) -> None:
        for project_id in sorted(changes.get("project", ())):
            if await rows.by_id(db, projects.TABLE, project_id) is None:
                await clean_up(db, project_id)

    database.accounting_hooks.append(on_changes)
