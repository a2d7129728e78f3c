"""Whose an access key is.

`signer_of` knows people, whose roles say what they may do in every service. `holder_of` is for the object store, where users of IAM and
temporary keys count as well.
"""

from __future__ import annotations

import msgspec

from authd.accounts import members, numbers, policies, sessions
from authd.accounts.sessions import Session
from authd.credential import credentials, trusts
from authd.login import methods
from authd.login.auth_result import AuthResult
from authd.login.scope import Name, Scope
from authd.service import TOKEN_LIFE_S, Service
from authd.tables.application_credential import application_credential
from authd.tables.project import project
from authd.token import tokens
from core.api.fault import Fault
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

INACTIVE = "Inactive"
STATUS = "status"  # in a credential's `extra`; what is not inactive is active


async def signer_of(authority: Service, access: str) -> tuple[str, Identity] | None:
    """The secret of an access key and the identity it signs for, or None when it signs for nobody.

    Its rights are those of its user on its project now, and no more than those of the trust or application
    credential through which it was made.
    """
    async with authority.database.read() as db:
        found = await credentials.get_ec2(db, authority.vault, access)
        if found is None or not found["project_id"] or found[STATUS] == INACTIVE:
            return None
        user = await methods.find_user(db, Name(id=found["user_id"]))
        if user is None:
            return None
        proof = AuthResult(user, ("ec2credential",))
        if found["application_credential_id"]:
            row = await rows.by_id(db, application_credential, found["application_credential_id"])
            now_us = authority.now_us()
            if row is None or (row["expires_us"] is not None and now_us >= row["expires_us"]):
                return None
            proof = proof._replace(application_credential=row)
        elif found["trust_id"]:
            row = await rows.by_id(db, trusts.TABLE, found["trust_id"])
            if row is None or trusts.ended(row, authority.now_us()):
                return None
            proof = proof._replace(trust=row)
        scope = Scope("project", Name(id=found["project_id"]))
        try:
            identity = await tokens.identity_for(authority, db, proof, scope)
        except Fault:
            return None
    if identity.project_id != found["project_id"]:
        return None
    return found["secret"], msgspec.structs.replace(identity, access_key=access)


async def holder_of(authority: Service, access: str, token: str = "") -> KeyReply | None:
    """The secret of an access key with its session token, and who signs with it; None when it signs for nobody.

    A session that is over is answered with its end (`ends_us`), so that its user can be told.
    """
    if not token:
        return await _of_key(authority, access)
    session = sessions.opened(authority.vault, access, token)
    parent = None if session is None else await _of_key(authority, session.parent)
    if session is None or parent is None:
        return None
    if session.role_id:
        return await _of_role(authority, session, parent)
    return msgspec.structs.replace(parent, secret=session.secret, ends_us=session.ends_us)


async def _of_key(authority: Service, access: str) -> KeyReply | None:
    async with authority.database.read() as db:
        found = await credentials.get_ec2(db, authority.vault, access)
        if found is None or not found["project_id"] or found[STATUS] == INACTIVE:
            return None
        number = await numbers.known(db, found["project_id"])
        user = await rows.by_id(db, members.TABLE, found["user_id"])
        if user is not None:
            if user["project_id"] != found["project_id"]:
                return None
            if await methods.find_user(db, Name(id=user["id"])) is None:
                return None
            identity = await _identity(authority, db, user, members.full_name(user))
            if identity is None:
                return None
            identity = msgspec.structs.replace(identity, access_key=access)
            allowed = (await policies.documents(db, user),)
            return KeyReply(found["secret"], identity, policies=allowed, account_number=number)
    person = await signer_of(authority, access)
    return None if person is None else KeyReply(*person, account_number=number)


async def _of_role(authority: Service, session: Session, parent: KeyReply) -> KeyReply | None:
    async with authority.database.read() as db:
        role = await rows.by_id(db, members.TABLE, session.role_id)
        if role is None:
            return None
        identity = await _identity(authority, db, role, f"{role['name']}/{session.name}")
        if identity is None:
            return None
        allowed: tuple[tuple[str, ...], ...] = (await policies.documents(db, role),)
        number = await numbers.known(db, role["project_id"])
    return KeyReply(
        session.secret,
        msgspec.structs.replace(identity, access_key=session.parent),
        policies=(*allowed, (session.policy,)) if session.policy else allowed,
        role=members.full_name(role),
        account_number=number,
        ends_us=session.ends_us,
        parent=parent.identity,
    )


async def _identity(authority: Service, db: Connection, member: Row, name: str) -> Identity | None:
    """Who has no role at all in their project; None while nobody can use that."""
    home = await rows.by_id(db, project, member["project_id"])
    if home is None or not home["enabled"]:
        return None
    domain = await rows.by_id(db, project, home["domain_id"] or home["id"])
    if domain is None or not domain["enabled"]:
        return None
    now_us = authority.now_us()
    return Identity(
        user_id=member["id"],
        user_name=name,
        user_domain_id=domain["id"],
        project_id=home["id"],
        project_name=home["name"],
        project_domain_id=domain["id"],
        methods=("ec2credential",),
        issued_us=now_us,
        expires_us=now_us + TOKEN_LIFE_S * 1_000_000,
    )
