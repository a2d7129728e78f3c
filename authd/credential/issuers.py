"""The check of the issuers that bearer grants record (`core.auth.issuer`)."""

from __future__ import annotations

from msgspec.structs import replace

from authd.accounts import members
from authd.assignment import owners
from authd.credential import trusts
from authd.login.auth_result import AuthResult
from authd.login.methods import find_user
from authd.login.scope import EntityRef, Scope
from authd.service import TOKEN_LIFETIME_S, Service
from authd.tables.application_credential import application_credential
from authd.tables.federation import identity_provider
from authd.tables.user import UserRow
from authd.token import tokens
from core.api.fault import Fault
from core.auth import service_token
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.auth.issuer import Issuer
from core.auth.key_scope import MEMBER_ROLES, STACK_USER_DOMAIN_ID
from core.sql import rows
from core.sql.database import Connection

# These users exist in no table.
_WITHOUT_USER = frozenset({"", service_token.USER_ID, service_token.MACHINE_ID})


async def resolve(service: Service, db: Connection, issuer: Issuer) -> KeyReply | None:
    """Return an issuer as a key without a secret, or None if its grants have ended.

    The project must be enabled. The user must be enabled and have a role that can modify the
    project, through the issuer's trust or application credential if it has one. An IAM user or role
    only needs to exist. A stack user resolves to the owner of its stack.

    A revocation that matches the key's identity may end the issuer, so `core.auth.key_cache` can
    cache the result. `ends_us` is the expiry of the trust or application credential.
    """
    now_us = service.now_us()
    identity = Identity(
        user_id=issuer.user_id,
        project_id=issuer.project_id,
        expires_us=now_us + TOKEN_LIFETIME_S * 1_000_000,
    )
    if issuer.project_id == service_token.PROJECT_ID:
        return KeyReply("", identity)
    if (project := await owners.enabled_project(db, issuer.project_id)) is None:
        return None
    identity = replace(identity, project_domain_id=project["domain_id"] or project["id"])
    if issuer.user_id in _WITHOUT_USER:
        return KeyReply("", identity)
    member = await rows.by_id(db, members.TABLE, issuer.user_id)
    user = await find_user(db, EntityRef(id=issuer.user_id))
    if member is not None and (user is not None or member["kind"] == members.ROLE):
        return KeyReply("", identity, policies=())
    if user is None:
        return None
    if user["domain_id"] == STACK_USER_DOMAIN_ID:
        owner = await service.stack_owner_of(db, user["id"])
        return None if owner is None else await resolve(service, db, owner)
    if key := await _by_roles(service, db, issuer, user):
        return key
    # An administrator's stack acts in a project in which the administrator has no role.
    is_delegated = issuer.application_credential_id or issuer.trust_id
    if is_delegated or not await owners.roles_of(db, issuer.project_id, user["id"]):
        return None
    return KeyReply("", replace(identity, user_domain_id=user["domain_id"]))


async def _by_roles(
    service: Service, db: Connection, issuer: Issuer, user: UserRow
) -> KeyReply | None:
    """Return the issuer if a new login of the same kind would get a member's rights."""
    # The user's options would demand a second factor, which the original login has provided.
    login = AuthResult({**user, "options": {}}, (), federation=issuer.federation)
    if issuer.federation is not None:
        provider = await rows.by_id(db, identity_provider, issuer.federation[0])
        if provider is None or not provider["enabled"]:
            return None
    if issuer.application_credential_id:
        credential = await rows.by_id(db, application_credential, issuer.application_credential_id)
        if credential is None:
            return None
        login = login._replace(
            application_credential=credential, expires_us=credential["expires_us"]
        )
    elif issuer.trust_id:
        trust = await rows.by_id(db, trusts.TABLE, issuer.trust_id)
        if trust is None or await find_user(db, EntityRef(id=trust["trustee_user_id"])) is None:
            return None
        login = login._replace(trust=trust, expires_us=trust["expires_us"])
    try:
        scope = Scope("project", EntityRef(id=issuer.project_id))
        identity = await tokens.identity_for(service, db, login, scope)
    except Fault:
        return None
    if identity.expires_us <= service.now_us() or MEMBER_ROLES.isdisjoint(identity.roles):
        return None
    return KeyReply("", identity, ends_us=login.expires_us or 0)
