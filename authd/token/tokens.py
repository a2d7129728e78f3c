"""Token creation from an authentication result and scope, and token rendering."""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from authd.assignment import grants, roles
from authd.catalog import render as catalog_render
from authd.credential import application_credentials
from authd.default_endpoints import Origins
from authd.identity import users
from authd.login import mfa_rules
from authd.login.auth_result import AuthResult
from authd.login.scope import EntityRef, Scope
from authd.resource import domains, projects
from authd.service import TOKEN_LIFETIME_S, Service
from authd.tables.application_credential import (
    AccessRuleRow,
    ApplicationCredentialRow,
    application_credential,
    application_credential_role,
)
from authd.tables.federation import service_provider
from authd.tables.project import ProjectRow
from authd.tables.trust import TrustRow, trust, trust_role
from core.api.fault import forbidden, not_found, unauthorized
from core.auth.identity import Identity
from core.auth.key_scope import STACK_USER_DOMAIN_ID
from core.auth.token import NONCE_BYTES, audit_text, encrypt_identity
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_microseconds


class _ScopeAttributes(TypedDict, total=False):
    """The attributes of an Identity that depend on its scope or delegation."""

    user_id: str
    user_name: str
    user_domain_id: str
    project_id: str
    project_name: str
    project_domain_id: str
    domain_id: str
    system: bool
    roles: tuple[str, ...]
    trust_id: str
    trustor_id: str
    application_credential_id: str
    access_limited: bool


async def identity_for(
    service: Service, db: Connection, auth_result: AuthResult, scope: Scope
) -> Identity:
    """Return the identity for an authentication result and a scope.

    Raises:
        Fault: The user has no role on the scope or lacks a required factor (401), a stack user's
            stack has no active owner (401), or a trust is unusable (403).
    """
    if not mfa_rules.is_satisfied(auth_result.user["options"], auth_result.methods):
        raise unauthorized()
    is_stack_user = auth_result.user["domain_id"] == STACK_USER_DOMAIN_ID
    if is_stack_user and await service.stack_owner_of(db, auth_result.user["id"]) is None:
        raise unauthorized()
    now_us = service.now_us()
    expires_us = now_us + TOKEN_LIFETIME_S * 1_000_000
    if auth_result.expires_us is not None:
        expires_us = min(expires_us, auth_result.expires_us)
    audit_ids = [audit_text(service.env.random_bytes(16))]
    if auth_result.chain_id:
        audit_ids.append(auth_result.chain_id)
    if auth_result.application_credential is not None:
        target = await _application_credential_scope(db, auth_result.application_credential, scope)
    elif auth_result.trust is not None:
        target = await _trust_scope(db, auth_result.trust)
        trust_expires_us = auth_result.trust["expires_us"]
        expires_us = expires_us if trust_expires_us is None else min(expires_us, trust_expires_us)
    else:
        target = await _requested_scope(db, auth_result, scope)
    attributes: _ScopeAttributes = {
        "user_id": auth_result.user["id"],
        "user_name": auth_result.user["name"],
        "user_domain_id": auth_result.user["domain_id"],
        **target,
    }
    return Identity(
        methods=auth_result.methods,
        issued_us=auth_result.read_us or now_us,
        expires_us=expires_us,
        audit_ids=tuple(audit_ids),
        federation=auth_result.federation,
        thumbprint=auth_result.thumbprint,
        **attributes,
    )


async def _application_credential_scope(
    db: Connection, credential: ApplicationCredentialRow, scope: Scope
) -> _ScopeAttributes:
    """Return the project and roles for an application credential's token, as Identity attributes.

    The roles are those of the credential that its user still has on the project.
    """
    project_id = credential["project_id"]
    if scope.kind and (scope.kind, scope.name.id) != ("project", project_id):
        raise unauthorized("Application credentials cannot request a scope.")
    project = await _get_enabled_project(db, EntityRef(id=project_id))
    user_roles = await grants.effective_roles(db, credential["user_id"], "project", project_id)
    link = application_credential_role
    statement = sa.select(link.c.role_id).where(link.c.credential_id == credential["id"])
    role_ids = set(await rows.fetch_values(db, statement))
    names = tuple(role["name"] for role in user_roles if role["id"] in role_ids)
    if not names:
        raise unauthorized()
    return {
        **_project_attributes(project),
        "roles": names,
        "application_credential_id": credential["id"],
        "access_limited": credential["limited"],
    }


async def _trust_scope(db: Connection, trust_row: TrustRow) -> _ScopeAttributes:
    """Return a trust's project, if any, and its roles.

    The trustor must still have all of the roles.
    """
    trustor = await rows.by_id(db, users.TABLE, trust_row["trustor_user_id"])
    domain = await rows.by_id(db, domains.TABLE, trustor["domain_id"]) if trustor else None
    if trustor is None or domain is None or not (trustor["enabled"] and domain["enabled"]):
        raise forbidden("The trustor is disabled.")
    target: _ScopeAttributes = {"trust_id": trust_row["id"], "trustor_id": trustor["id"]}
    if trust_row["impersonation"]:
        target["user_id"] = trustor["id"]
        target["user_name"] = trustor["name"]
        target["user_domain_id"] = trustor["domain_id"]
    if not trust_row["project_id"]:
        return target
    project = await _get_enabled_project(db, EntityRef(id=trust_row["project_id"]))
    trustor_roles = await grants.effective_roles(db, trustor["id"], "project", project["id"])
    link = trust_role
    statement = sa.select(link.c.role_id).where(link.c.trust_id == trust_row["id"])
    role_ids = set(await rows.fetch_values(db, statement))
    if not role_ids.issubset({role["id"] for role in trustor_roles}):
        raise forbidden("The trustor no longer has the roles of the trust.")
    delegated_roles = await grants.with_implied(
        db, {r["id"]: r for r in trustor_roles if r["id"] in role_ids}
    )
    names = tuple(role["name"] for role in delegated_roles)
    return {**target, **_project_attributes(project), "roles": names}


def _project_attributes(project: ProjectRow) -> _ScopeAttributes:
    return {
        "project_id": project["id"],
        "project_name": project["name"],
        "project_domain_id": project["domain_id"] or project["id"],
    }


async def _requested_scope(
    db: Connection, auth_result: AuthResult, scope: Scope
) -> _ScopeAttributes:
    """Return the scope and roles as Identity attributes."""
    if scope.kind == "":
        return await _default_scope(db, auth_result)
    if scope.kind == "project":
        project = await _get_enabled_project(db, scope.name)
        role_names = await _require_role_names(db, auth_result, "project", project["id"])
        return {**_project_attributes(project), "roles": role_names}
    if scope.kind == "domain":
        domain = await _get_enabled_domain(db, scope.name.id, scope.name.name)
        role_names = await _require_role_names(db, auth_result, "domain", domain["id"])
        return {"domain_id": domain["id"], "roles": role_names}
    if scope.kind == "system":
        role_names = await _require_role_names(db, auth_result, "system", "system")
        return {"system": True, "roles": role_names}
    return {}


async def _default_scope(db: Connection, auth_result: AuthResult) -> _ScopeAttributes:
    """Return the user's default project and roles on it, as Identity attributes.

    Return {} if the project or its domain is missing or disabled, or if the user has no role on the
    project.
    """
    user = auth_result.user
    project_id = user["default_project_id"]
    project = await rows.by_id(db, projects.TABLE, project_id) if project_id else None
    if project is None or not project["enabled"]:
        return {}
    domain = await rows.by_id(db, domains.TABLE, project["domain_id"] or project["id"])
    if domain is None or not domain["enabled"]:
        return {}
    role_names = await _role_names(db, auth_result, "project", project["id"])
    return {**_project_attributes(project), "roles": role_names} if role_names else {}


async def _role_names(
    db: Connection, auth_result: AuthResult, target: str, target_id: str
) -> tuple[str, ...]:
    """Return the user's effective role names on a target, including those of federated groups."""
    user_id, federation = auth_result.user["id"], auth_result.federation
    group_ids = federation[2] if federation else ()
    role_rows = await grants.effective_roles(db, user_id, target, target_id, group_ids=group_ids)
    return tuple(role["name"] for role in role_rows)


async def _require_role_names(
    db: Connection, auth_result: AuthResult, target: str, target_id: str
) -> tuple[str, ...]:
    if role_names := await _role_names(db, auth_result, target, target_id):
        return role_names
    raise unauthorized(f"User {auth_result.user['id']} has no access to the requested {target}.")


async def _get_enabled_domain(db: Connection, domain_id: str, name: str) -> ProjectRow:
    if domain_id:
        row = await rows.by_id(db, domains.TABLE, domain_id)
    else:
        row = await domains.get_by_name(db, name)
    if row is None or not row["is_domain"] or not row["enabled"]:
        raise unauthorized()
    return row


async def _get_enabled_project(db: Connection, name: EntityRef) -> ProjectRow:
    if name.id:
        row = await rows.by_id(db, projects.TABLE, name.id)
    else:
        domain = await _get_enabled_domain(db, name.domain_id, name.domain_name)
        row = await projects.get_by_name(db, domain["id"], name.name)
    if row is None or not row["enabled"]:
        raise unauthorized()
    if not row["is_domain"]:
        await _get_enabled_domain(db, row["domain_id"], "")
    return row


def encrypt_token(service: Service, identity: Identity) -> str:
    """Encrypt an identity into a token."""
    key = service.keyring.primary
    assert key is not None
    return encrypt_identity(key, service.env.random_bytes(NONCE_BYTES), identity)


async def render(
    db: Connection, identity: Identity, origins: Origins | None, *, with_catalog: bool
) -> JsonObject:
    """Return a token's response body, `{"token": …}`, with the default endpoints at `origins`."""
    user = await users.get(db, identity.user_id)
    names = await _domain_names(
        db, user["domain_id"], identity.project_domain_id, identity.domain_id
    )
    password = await users.current_password(db, user["id"])
    token: JsonObject = {
        "methods": list(identity.methods),
        "user": {
            "id": user["id"],
            "name": user["name"],
            "domain": {"id": user["domain_id"], "name": names[user["domain_id"]]},
            "password_expires_at": format_microseconds(
                password["expires_us"] if password else None
            ),
        },
        "audit_ids": list(identity.audit_ids),
        "expires_at": format_microseconds(identity.expires_us),
        "issued_at": format_microseconds(identity.issued_us),
    }
    await _render_delegation(db, identity, token)
    if identity.unscoped:
        return {"token": token}
    if identity.project_id:
        project = await projects.get(db, identity.project_id)
        domain_id = project["domain_id"] or project["id"]
        token["project"] = {
            "id": project["id"],
            "name": project["name"],
            "domain": {"id": domain_id, "name": names[domain_id]},
        }
        token["is_domain"] = project["is_domain"]
    elif identity.domain_id:
        token["domain"] = {"id": identity.domain_id, "name": names[identity.domain_id]}
    else:
        token["system"] = {"all": True}
    token["roles"] = await _render_roles(db, identity.roles)
    if with_catalog:
        token["catalog"] = await catalog_render.catalog_for(db, identity, origins)
        providers = await _service_providers(db)
        if providers:
            token["service_providers"] = providers
    return {"token": token}


async def _service_providers(db: Connection) -> list[JsonObject]:
    """Return the enabled federation service providers: other clouds that trust this one."""
    providers = await rows.filter_by(db, service_provider, enabled=True)
    return [
        {"id": row["id"], "auth_url": row["auth_url"], "sp_url": row["sp_url"]} for row in providers
    ]


async def _render_delegation(db: Connection, identity: Identity, token: JsonObject) -> None:
    """Add the federation, application credential or trust details to a token body."""
    if identity.federation is not None:
        provider, protocol, groups = identity.federation
        token["user"]["OS-FEDERATION"] = {
            "identity_provider": {"id": provider},
            "protocol": {"id": protocol},
            "groups": [{"id": group} for group in groups],
        }
    if identity.application_credential_id:
        row = await rows.by_id(db, application_credential, identity.application_credential_id)
        if row is not None:
            token["application_credential"] = {
                "id": row["id"],
                "name": row["name"],
                "restricted": not row["unrestricted"],
            }
            if row["limited"]:
                rules = await application_credentials.get_rules(db, row["id"])
                token["application_credential"]["access_rules"] = [
                    render_access_rule(rule) for rule in rules
                ]
    if identity.trust_id:
        trust_row = await rows.by_id(db, trust, identity.trust_id)
        if trust_row is not None:
            token["OS-TRUST:trust"] = {
                "id": trust_row["id"],
                "trustor_user": {"id": trust_row["trustor_user_id"]},
                "trustee_user": {"id": trust_row["trustee_user_id"]},
                "impersonation": trust_row["impersonation"],
            }
    if identity.thumbprint:
        token["oauth2_credential"] = {"x5t#S256": identity.thumbprint}


def render_access_rule(row: AccessRuleRow) -> JsonObject:
    """Render an access rule as part of a token or an application credential."""
    return {
        "id": row["id"],
        "service": row["service"],
        "method": row["method"],
        "path": row["path"],
    }


async def _domain_names(db: Connection, *ids: str) -> dict[str, str]:
    """Return domain names by ID, or raise a 404 Fault for a deleted domain."""
    table = domains.TABLE
    statement = sa.select(table.c.id, table.c.name).where(table.c.id.in_(ids))
    names = dict(await rows.fetch_tuples(db, statement))
    for domain_id in ids:
        if domain_id and domain_id not in names:
            raise not_found("domain", domain_id)
    return names


async def _render_roles(db: Connection, names: tuple[str, ...]) -> list[JsonObject]:
    table = roles.TABLE
    statement = sa.select(table.c.id, table.c.name).where(
        table.c.domain_id == "", table.c.name.in_(names)
    )
    pairs = await rows.fetch_tuples(db, statement.order_by(table.c.name))
    return [{"id": role_id, "name": name} for role_id, name in pairs]
