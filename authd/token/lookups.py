"""Identity lookups for other services: logins, access keys and access rules."""

from __future__ import annotations

import msgspec

from authd.accounts import numbers, principals
from authd.credential import application_credentials, issuers
from authd.credential.access_keys import get_key_holder
from authd.login import methods
from authd.login.scope import EntityRef, Scope
from authd.resource import projects
from authd.resource.domains import DEFAULT
from authd.service import Service
from authd.token import tokens
from authd.token.key_reserve import KeyReserve
from authd.token.revocation_feed import Lookup
from core.api.fault import Fault, unauthorized
from core.auth import identity_wire as wire
from core.auth.issuer import Issuer
from core.errors import Unavailable
from core.sql import rows


class Lookups:
    """Handlers for the internal lookups of one identity service."""

    def __init__(self, service: Service) -> None:
        self._service = service
        # With SQLite, the database is available whenever this process is.
        self._reserve = None if service.database.sqlite else KeyReserve(service)
        self._projects: dict[str, wire.ProjectReply] = {}

    async def preload_forever(self) -> None:
        """Keep copies of the access keys and their projects for outages of a shared database."""
        assert self._reserve is not None
        await self._reserve.preload_forever(self._load_project)

    def handlers(self) -> dict[int, Lookup]:
        """Return the handlers by operation code."""
        return {
            wire.LOGIN: self.login,
            wire.ACCESS_KEY: self.access_key,
            wire.ACCESS_RULES: self.access_rules,
            wire.PROJECT: self.project,
            wire.PRINCIPALS: self.resolve_principals,
            wire.ISSUER: self.issuer,
        }

    async def access_key(self, head: bytes) -> wire.KeyReply | None:
        """Return an access key's secret and the identity that signs with it.

        Return None if the key is not valid (see `get_key_holder`).
        """
        call = msgspec.msgpack.decode(head, type=wire.KeyCall)
        if self._reserve is not None:
            return await self._reserve.lookup(call.access_key, call.token)
        return await get_key_holder(self._service, call.access_key, call.token)

    async def issuer(self, head: bytes) -> wire.KeyReply | None:
        """Return the issuer of a bearer grant, or None if its grants have ended."""
        issuer = msgspec.msgpack.decode(head, type=Issuer)
        async with self._service.database.read() as db:
            return await issuers.resolve(self._service, db, issuer)

    async def access_rules(self, head: bytes) -> wire.RulesReply:
        """Return the access rules of an application credential."""
        call = msgspec.msgpack.decode(head, type=wire.RulesCall)
        async with self._service.database.read() as db:
            rules = await application_credentials.get_rules(db, call.application_credential_id)
        return wire.RulesReply(tuple((r["service"], r["method"], r["path"]) for r in rules))

    async def project(self, head: bytes) -> wire.ProjectReply | None:
        """Return a project's domain ID and account number, assigning a number if needed.

        For a domain that acts as a project, the domain ID is the project ID.
        """
        project_id = msgspec.msgpack.decode(head, type=wire.ProjectCall).project_id
        try:
            return await self._read_project(project_id)
        except Unavailable:
            if project_id not in self._projects:
                raise
            return self._projects[project_id]

    async def _load_project(self, project_id: str) -> None:
        if project_id not in self._projects and (reply := await self._read_project(project_id)):
            self._projects[project_id] = reply

    async def _read_project(self, project_id: str) -> wire.ProjectReply | None:
        service = self._service
        async with service.database.read() as db:
            row = await rows.by_id(db, projects.TABLE, project_id)
            number = await numbers.get_number(db, project_id)
        if row is None:
            return None
        if not number:
            async with service.database.write() as db:
                number = await numbers.ensure_number(db, service.env, project_id)
        return wire.ProjectReply(row["domain_id"] or row["id"], number)

    async def resolve_principals(self, head: bytes) -> wire.PrincipalsReply:
        """Resolve the principals that a policy names to IDs."""
        call = msgspec.msgpack.decode(head, type=wire.PrincipalsCall)
        async with self._service.database.read() as db:
            return wire.PrincipalsReply(await principals.resolve_ids(db, call.named))

    async def login(self, head: bytes) -> wire.LoginReply:
        """Log in as `project:user` in the default domain, or raise a 401 Fault.

        A user name alone selects the user's default project.
        """
        call = msgspec.msgpack.decode(head, type=wire.LoginCall)
        project, colon, user = call.user.rpartition(":")
        user_ref = {"name": user, "domain": {"id": DEFAULT}, "password": call.key}
        if not user:
            raise unauthorized()
        try:
            attempt = methods.LoginAttempt(call.source)
            auth_result = await methods.password(self._service, {"user": user_ref}, attempt)
        except Fault as fault:
            if fault.status == 429:
                raise Unavailable("Busy", fault.message) from None
            raise
        scope = Scope("project", EntityRef(name=project, domain_id=DEFAULT)) if colon else Scope()
        async with self._service.database.read() as db:
            identity = await tokens.identity_for(self._service, db, auth_result, scope)
        if not identity.project_id:
            raise unauthorized()
        return wire.LoginReply(tokens.encrypt_token(self._service, identity), identity)
