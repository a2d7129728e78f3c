"""Resolution of access keys to identities.

`get_signer` resolves identity users, which are authorized by their roles in every service.
`get_key_holder` is for the object store, which also accepts IAM users, scoped keys and
temporary keys.
"""

from __future__ import annotations

from functools import partial

import msgspec

from authd import revocations
from authd.accounts import members, numbers, policies, sessions
from authd.accounts.sessions import Session
from authd.assignment.owners import enabled_project
from authd.credential import credentials, issuers, scoped_keys, trusts
from authd.credential.credentials import DecryptedCredential
from authd.credential.scoped_keys import ScopedKey
from authd.login import methods
from authd.login.auth_result import AuthResult
from authd.login.scope import EntityRef, Scope
from authd.service import TOKEN_LIFETIME_S, Service
from authd.tables.account import MemberRow
from authd.tables.application_credential import application_credential
from authd.token import tokens
from core.api.fault import Fault
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.auth.key_cache import KeyCache, KeyLookup
from core.sql import rows
from core.sql.database import Connection

INACTIVE = "Inactive"
STATUS = "status"  # Key in a credential's `extra`. Any value but INACTIVE means active.


def cached_key_lookup(service: Service, *, iam: bool = True) -> KeyLookup:
    """Return a cached `get_key_holder`. Unless `iam` is set, only `get_signer`'s keys are valid.

    Each call first loads new revocations, so that changes made through other API processes apply
    immediately. The lookup raises Unavailable if the database is unreachable.
    """
    cache = KeyCache(service.now_us, service.revoked, partial(get_key_holder, service), _cacheable)

    async def lookup(access: str, token: str) -> KeyReply | None:
        await revocations.load_new(service.database, service.revoked)
        key = await cache.get(access, token if iam else "")
        return key if iam or key is None or key.policies is None else None

    return lookup


def _cacheable(key: KeyReply | None) -> bool:
    # No revocation is written when a key becomes valid, or when a trust has no uses left.
    return key is not None and not (key.parent or key.identity).trust_id


async def get_signer(service: Service, access: str) -> tuple[str, Identity] | None:
    """Return an access key's secret and identity, or None if the key is not valid.

    The key has its user's current roles on its project. If it was created through a trust or
    application credential, it is limited to those roles too.
    """
    async with service.database.read() as db:
        key = await credentials.get_ec2(db, service.vault, access)
        if key is None or not key["project_id"] or key["status"] == INACTIVE:
            return None
        user = await methods.find_user(db, EntityRef(id=key["user_id"]))
        if user is None:
            return None
        auth_result = AuthResult(user, ("ec2credential",))
        if key["application_credential_id"]:
            row = await rows.by_id(db, application_credential, key["application_credential_id"])
            now_us = service.now_us()
            if row is None or (row["expires_us"] is not None and now_us >= row["expires_us"]):
                return None
            auth_result = auth_result._replace(
                application_credential=row, expires_us=row["expires_us"]
            )
        elif key["trust_id"]:
            trust = await rows.by_id(db, trusts.TABLE, key["trust_id"])
            if trust is None or trusts.has_ended(trust, service.now_us()):
                return None
            auth_result = auth_result._replace(trust=trust)
        scope = Scope("project", EntityRef(id=key["project_id"]))
        try:
            identity = await tokens.identity_for(service, db, auth_result, scope)
        except Fault:
            return None
    if identity.project_id != key["project_id"]:
        return None
    return key["secret"], msgspec.structs.replace(identity, access_key=access)


async def get_key_holder(service: Service, access: str, token: str = "") -> KeyReply | None:
    """Return the secret and signer of an access key and optional session token.

    Return None if the key is not valid.

    An expired session or scoped key is still returned, with its `ends_us`, so that the caller can
    report the expiry to the client.
    """
    if not token:
        return await _lookup_access_key(service, access)
    session = sessions.decrypt_session(service.vault, access, token)
    parent = None if session is None else await _lookup_parent(service, session)
    if session is None or parent is None or not _is_issued_by(session, parent):
        return None
    if session.role_id:
        return await _lookup_role_session(service, session, parent)
    ends_us = min(session.ends_us, parent.ends_us or session.ends_us)
    return msgspec.structs.replace(parent, secret=session.secret, ends_us=ends_us)


async def _lookup_parent(service: Service, session: Session) -> KeyReply | None:
    """Return the access key or the service's grant on which a session depends, if it is valid."""
    role_of_grant = service.role_grants.get(session.owner_id)
    if role_of_grant is None:
        return await _lookup_access_key(service, session.parent)
    async with service.database.read() as db:
        grant = await role_of_grant(db, session.parent) if session.role_id else None
        identity = grant and await _iam_identity(service, db, grant.role, session.owner_id)
        if not grant or not identity:
            return None
        if grant.issuer is not None:
            if (issuer := await issuers.resolve(service, db, grant.issuer)) is None:
                return None
            # The issuer's revocations must also reach the cached copies of the session's key.
            identity = msgspec.structs.replace(
                issuer.identity,
                trustor_id=issuer.identity.trustor_id or issuer.identity.user_id,
                roles=(),
            )
    return KeyReply("", msgspec.structs.replace(identity, user_id=session.owner_id))


def _is_issued_by(session: Session, parent: KeyReply) -> bool:
    """Return False if the session was issued for another user's key with the same ID.

    A session without an owner comes from a release that has no scoped keys. Any user can create an
    EC2 credential with the ID of a scoped key, and that release issues sessions for it.
    """
    if not session.owner_id:
        return not parent.is_scoped
    return session.owner_id == parent.identity.user_id


async def _lookup_access_key(service: Service, access: str) -> KeyReply | None:
    async with service.database.read() as db:
        # Scoped keys come first, because any user can give an EC2 credential the same ID.
        if scoped := await scoped_keys.find(db, service.vault, access):
            return await _lookup_scoped_key(service, db, *scoped)
        key = await credentials.get_ec2(db, service.vault, access)
        if key is None or not key["project_id"] or key["status"] == INACTIVE:
            return None
        number = await numbers.get_number(db, key["project_id"])
        user = await rows.by_id(db, members.TABLE, key["user_id"])
        if user is not None:
            if user["project_id"] != key["project_id"]:
                return None
            if await methods.find_user(db, EntityRef(id=user["id"])) is None:
                return None
            identity = await _iam_identity(service, db, user, members.full_name(user))
            if identity is None:
                return None
            identity = msgspec.structs.replace(identity, access_key=access)
            limit = ((key["session_policy"],),) if key["session_policy"] else ()
            policy_sets = (await policies.get_documents(db, user), *limit)
            return KeyReply(key["secret"], identity, policies=policy_sets, account_number=number)
    signer = await get_signer(service, access)
    return None if signer is None else KeyReply(*signer, account_number=number)


async def _lookup_scoped_key(
    service: Service, db: Connection, row: DecryptedCredential, key: ScopedKey
) -> KeyReply | None:
    """Return a scoped key as its user without roles, authorized only by the key's policy."""
    user = await methods.find_user(db, EntityRef(id=row["user_id"]))
    if user is None or not row["project_id"]:
        return None
    scope = Scope("project", EntityRef(id=row["project_id"]))
    try:
        owner = await tokens.identity_for(service, db, AuthResult(user, ("ec2credential",)), scope)
    except Fault:
        return None
    policy = scoped_keys.policy_for(key, owner)
    if policy is None:
        return None
    return KeyReply(
        key.secret,
        msgspec.structs.replace(owner, roles=(), access_key=key.access),
        # The second group acts as a session policy, which no bucket policy or ACL can extend.
        policies=((policy,), (policy,)),
        account_number=await numbers.get_number(db, row["project_id"]),
        ends_us=key.expires_us,
        parent=owner,
    )


async def _lookup_role_session(
    service: Service, session: Session, parent: KeyReply
) -> KeyReply | None:
    async with service.database.read() as db:
        role = await rows.by_id(db, members.TABLE, session.role_id)
        if role is None:
            return None
        identity = await _iam_identity(service, db, role, f"{role['name']}/{session.name}")
        if identity is None:
            return None
        added = (session.added_policy,) if session.added_policy else ()
        policy_sets = ((*await policies.get_documents(db, role), *added),)
        number = await numbers.get_number(db, role["project_id"])
    return KeyReply(
        session.secret,
        msgspec.structs.replace(identity, access_key=session.parent),
        policies=(*policy_sets, (session.policy,)) if session.policy else policy_sets,
        role=members.full_name(role),
        account_number=number,
        ends_us=session.ends_us,
        parent=parent.identity,
    )


async def _iam_identity(
    service: Service, db: Connection, member: MemberRow, name: str
) -> Identity | None:
    """Return the Identity of an IAM user or role. It carries no Keystone roles.

    Return None if its project or domain is missing or disabled.
    """
    if (project_row := await enabled_project(db, member["project_id"])) is None:
        return None
    domain_id, now_us = project_row["domain_id"] or project_row["id"], service.now_us()
    return Identity(
        user_id=member["id"],
        user_name=name,
        user_domain_id=domain_id,
        project_id=project_row["id"],
        project_name=project_row["name"],
        project_domain_id=domain_id,
        methods=("ec2credential",),
        issued_us=now_us,
        expires_us=now_us + TOKEN_LIFETIME_S * 1_000_000,
    )
