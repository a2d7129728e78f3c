"""What other services look up in the identity service: log-ins by name, secrets of access keys, access rules."""

from __future__ import annotations

import msgspec

from authd.accounts import numbers, principals
from authd.credential.access_keys import holder_of
from authd.login import methods
from authd.login.scope import Name, Scope
from authd.resource import projects
from authd.resource.domains import DEFAULT
from authd.service import Service
from authd.token import tokens
from authd.token.revocation_feed import LookUp
from core.api.fault import Fault, unauthorized
from core.auth import identity_wire as wire
from core.errors import Unavailable
from core.sql import rows


class Lookups:
    """The look-ups over one authority."""

    def __init__(self, authority: Service) -> None:
        self._authority = authority

    def table(self) -> dict[int, LookUp]:
        """By operation."""
        return {
            wire.LOGIN: self.login,
            wire.ACCESS_KEY: self.access_key,
            wire.ACCESS_RULES: self.access_rules,
            wire.PROJECT: self.project,
            wire.PEOPLE: self.people,
        }

    async def access_key(self, head: bytes) -> wire.KeyReply | None:
        """Secret and holder of an access key, as long as they may use its project."""
        call = msgspec.msgpack.decode(head, type=wire.KeyCall)
        return await holder_of(self._authority, call.access_key, call.token)

    async def access_rules(self, head: bytes) -> wire.RulesReply:
        """The access rules of an application credential."""
        call = msgspec.msgpack.decode(head, type=wire.RulesCall)
        async with self._authority.database.read() as db:
            found = await tokens.access_rules_of(db, call.application_credential_id)
        return wire.RulesReply(tuple((r["service"], r["method"], r["path"]) for r in found))

    async def project(self, head: bytes) -> wire.ProjectReply | None:
        """The domain of a project, where one that acts as a project is its own, and its number, which it gets now if it has none."""
        authority = self._authority
        project_id = msgspec.msgpack.decode(head, type=wire.ProjectCall).project_id
        async with authority.database.read() as db:
            row = await rows.by_id(db, projects.TABLE, project_id)
            number = await numbers.known(db, project_id)
        if row is None:
            return None
        if not number:
            async with authority.database.write() as db:
                number = await numbers.given(db, authority.env, project_id)
        return wire.ProjectReply(row["domain_id"] or row["id"], number)

    async def people(self, head: bytes) -> wire.PeopleReply:
        """Whom a policy names."""
        call = msgspec.msgpack.decode(head, type=wire.PeopleCall)
        async with self._authority.database.read() as db:
            return wire.PeopleReply(await principals.ids_of(db, call.named))

    async def login(self, head: bytes) -> wire.LoginReply:
        """`project:user`, or a user alone for their default project, in the default domain. Raises Fault 401."""
        call = msgspec.msgpack.decode(head, type=wire.LoginCall)
        project, colon, user = call.user.rpartition(":")
        given = {"name": user, "domain": {"id": DEFAULT}, "password": call.key}
        if not user:
            raise unauthorized()
        try:
            attempt = methods.Attempt(call.source)
            proof = await methods.password(self._authority, {"user": given}, attempt)
        except Fault as fault:
            if fault.status == 429:
                raise Unavailable("Busy", fault.message) from None
            raise
        scope = Scope("project", Name(name=project, domain_id=DEFAULT)) if colon else Scope()
        async with self._authority.database.read() as db:
            identity = await tokens.identity_for(self._authority, db, proof, scope)
        if not identity.project_id:
            raise unauthorized()
        return wire.LoginReply(tokens.sealed(self._authority, identity), identity)
