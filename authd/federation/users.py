"""Resolution of federated identities to local users, groups and project roles."""

from __future__ import annotations

from authd.assignment import grants, roles
from authd.federation.mapping import MappedUser, MappingResult, claims_of, map_claims, single_value
from authd.identity import users
from authd.login.auth_result import AuthResult
from authd.lookup import get_or_404
from authd.resource import domains, projects
from authd.service import Service
from authd.tables import federation
from authd.tables.federation import FederatedUserRow, IdentityProviderRow, MappingRow
from authd.tables.group import group
from authd.tables.mapping_rule import DomainReference
from authd.tables.user import UserRow
from core.api.fault import not_found, unauthorized
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

PROVIDERS = federation.identity_provider
PROTOCOLS = federation.protocol
MAPPINGS = federation.mapping
FEDERATED_USERS = federation.federated_user
SERVICE_PROVIDERS = federation.service_provider
UNIQUE_CHARS_MAX = 255


async def _provider_and_mapping(
    db: Connection, idp_id: str, protocol_id: str
) -> tuple[IdentityProviderRow, MappingRow]:
    """Return the enabled provider and the mapping of a protocol, or raise a 404 Fault."""
    provider = await rows.by_id(db, PROVIDERS, idp_id)
    protocol = await rows.first_by(db, PROTOCOLS, idp_id=idp_id, id=protocol_id)
    if provider is None or not provider["enabled"] or protocol is None:
        raise not_found("federation protocol", f"{idp_id}/{protocol_id}")
    return provider, await get_or_404(db, MAPPINGS, "mapping", protocol["mapping_id"])


async def authenticate(
    service: Service, idp_id: str, protocol_id: str, claims: JsonObject
) -> AuthResult:
    """Map verified claims to a local user and return the authentication result.

    Raises:
        Fault: The claims map to no enabled user in an enabled domain (401), or the protocol is
            unknown (404).
    """
    async with service.database.write() as db:
        provider, mapping = await _provider_and_mapping(db, idp_id, protocol_id)
        if provider["remote_ids"] and claims.get("iss") not in provider["remote_ids"]:
            raise unauthorized("The issuer is not one of the identity provider's remote ids.")
        mapped = map_claims(mapping["rules"], claims_of(claims))
        if mapped.user.kind == "local":
            user = await _local_user(db, mapped.user, provider["domain_id"])
        else:
            subject = str(claims.get("sub") or mapped.user.id or mapped.user.name)
            user = await _shadow_user(service, db, (provider, protocol_id, subject), mapped.user)
            await _provision(service, db, provider["domain_id"], user, mapped)
        domain = await rows.by_id(db, domains.TABLE, user["domain_id"])
        if not user["enabled"] or domain is None or not domain["enabled"]:
            raise unauthorized()  # This also rolls back the provisioning.
        groups = await _groups(db, mapped, provider["domain_id"])
    ttl = provider["authorization_ttl"]
    expires_us = None if not ttl else service.now_us() + ttl * 60_000_000
    return AuthResult(
        user, ("mapped",), expires_us, federation=(idp_id, protocol_id, tuple(groups))
    )


async def _domain_id(db: Connection, domain_ref: DomainReference, default_domain_id: str) -> str:
    """Return a mapped domain's ID, or raise a 401 Fault if a claim gave several IDs or names."""
    if domain_id := single_value(domain_ref.get("id", "")):
        return domain_id
    if name := single_value(domain_ref.get("name", "")):
        row = await domains.get_by_name(db, name)
        return row["id"] if row else ""
    return default_domain_id


async def _local_user(db: Connection, mapped_user: MappedUser, default_domain_id: str) -> UserRow:
    """Return an existing local user, or raise a 401 Fault."""
    if mapped_user.id:
        row = await rows.by_id(db, users.TABLE, mapped_user.id)
    else:
        row = await users.get_by_name(
            db, await _domain_id(db, mapped_user.domain, default_domain_id), mapped_user.name
        )
    if row is None:
        raise unauthorized()
    return row


async def _shadow_user(
    service: Service,
    db: Connection,
    federated_id: tuple[IdentityProviderRow, str, str],
    mapped_user: MappedUser,
) -> UserRow:
    """Return the shadow user for a federated identity, creating it on first login."""
    provider, protocol_id, subject = federated_id
    unique_id = subject[:UNIQUE_CHARS_MAX]
    links = await rows.filter_by(
        db, FEDERATED_USERS, idp_id=provider["id"], protocol_id=protocol_id, unique_id=unique_id
    )
    if links:
        return await users.get(db, links[0]["user_id"])
    domain_id = provider["domain_id"]
    name = mapped_user.name
    if await users.get_by_name(db, domain_id, name) is not None:
        name = f"{name} ({provider['id']}/{protocol_id}/{subject})"[:255]
    row = users.new_row(service.new_id(), domain_id, name, service.now_us())
    row["extra"] = {"email": mapped_user.email} if mapped_user.email else {}
    await users.create(db, row)
    link: FederatedUserRow = {
        "user_id": row["id"],
        "idp_id": provider["id"],
        "protocol_id": protocol_id,
        "unique_id": unique_id,
    }
    await rows.insert(db, FEDERATED_USERS, link)
    return row


async def _groups(db: Connection, mapped: MappingResult, default_domain_id: str) -> list[str]:
    """Return the IDs of the mapped groups that exist."""
    group_ids = [
        group_id
        for group_id in mapped.group_ids
        if await rows.by_id(db, group, group_id) is not None
    ]
    for name, domain in mapped.groups:
        domain_id = await _domain_id(db, domain, default_domain_id)
        group_ids += [
            row["id"] for row in await rows.filter_by(db, group, domain_id=domain_id, name=name)
        ]
    return list(dict.fromkeys(group_ids))


async def _provision(
    service: Service, db: Connection, domain_id: str, user: UserRow, mapped: MappingResult
) -> None:
    """Create any missing mapped projects, and grant the user the mapped roles."""
    for name, role_names in mapped.projects:
        project = await projects.get_by_name(db, domain_id, name)
        if project is None:
            project = projects.new_row(service.new_id(), domain_id, name)
            await projects.create(db, project)
        for role_name in role_names:
            role = await roles.get_by_name(db, "", role_name)
            if role is None:
                raise unauthorized(
                    f"The mapping refers to a role that does not exist: {role_name}."
                )
            await grants.grant(db, ("user", user["id"]), ("project", project["id"]), role["id"])
