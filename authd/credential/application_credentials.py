"""Storage of application credentials and the access rules that restrict them."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

import sqlalchemy as sa

from authd import revocations
from authd.assignment import grants
from authd.lookup import get_or_404
from authd.tables import application_credential as tables
from authd.tables import role
from authd.tables.application_credential import (
    AccessRuleRow,
    ApplicationCredentialRoleRow,
    ApplicationCredentialRow,
    ApplicationCredentialRuleRow,
)
from authd.tables.role import RoleRow
from core.api.fault import conflict, forbidden, not_found
from core.auth.access_rules import type_of
from core.auth.revocation import APPLICATION_CREDENTIAL, USER
from core.sql import rows
from core.sql.database import Connection

TABLE = tables.application_credential
ROLES = tables.application_credential_role
RULES = tables.access_rule
RULE_SORT_KEY = itemgetter("service", "path", "method", "id")
RULE_LINKS = tables.application_credential_rule
PER_USER_MAX = 500
RULES_PER_USER_MAX = 5000  # Rules remain after their credential is deleted.


async def get(db: Connection, credential_id: str) -> ApplicationCredentialRow:
    """Return an application credential by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "application credential", credential_id)


async def get_by_name(db: Connection, user_id: str, name: str) -> ApplicationCredentialRow | None:
    """Return the user's application credential with this name, or None."""
    return await rows.first_by(db, TABLE, user_id=user_id, name=name)


async def get_roles(db: Connection, credential_id: str) -> list[RoleRow]:
    """Return a credential's roles, ordered by ID."""
    statement = (
        sa.select(role.role)
        .join(ROLES, ROLES.c.role_id == role.role.c.id)
        .where(ROLES.c.credential_id == credential_id)
        .order_by(role.role.c.id)
    )
    return await rows.fetch_all(db, statement)


async def get_rules(db: Connection, credential_id: str) -> list[AccessRuleRow]:
    """Return a credential's access rules in their original order."""
    statement = (
        sa.select(RULES)
        .join(RULE_LINKS, RULE_LINKS.c.access_rule_id == RULES.c.id)
        .where(RULE_LINKS.c.credential_id == credential_id)
        .order_by(RULE_LINKS.c.position, RULES.c.service, RULES.c.method, RULES.c.path)
    )
    return await rows.fetch_all(db, statement)


async def create(
    db: Connection,
    row: ApplicationCredentialRow,
    role_ids: Sequence[str],
    rules: Sequence[AccessRuleRow | str],
    parent: ApplicationCredentialRow | None = None,
) -> None:
    """Create an application credential.

    Each entry of `rules` is the ID of an existing rule or a complete new rule. A credential
    created by another one (`parent`) may not outlive it or allow additional requests.

    Raises:
        Fault: A limit or restriction is violated (403), a rule is unknown (404), or the name is in
            use (409).
    """
    if parent is not None:
        _limit_expiry(row, parent)
    if await get_by_name(db, row["user_id"], row["name"]) is not None:
        raise conflict(
            "Conflict occurred attempting to store application_credential - Duplicate entry "
            f"found with name {row['name']}."
        )
    if await rows.count(db, TABLE, TABLE.c.user_id == row["user_id"]) >= PER_USER_MAX:
        raise forbidden(
            f"Unable to create additional application credentials, maximum of {PER_USER_MAX} "
            "already exceeded for user."
        )
    await rows.insert(db, TABLE, row)
    role_links: list[ApplicationCredentialRoleRow] = [
        {"credential_id": row["id"], "role_id": role_id} for role_id in role_ids
    ]
    await rows.insert_all(db, ROLES, role_links)
    rule_ids = await _rule_ids(db, row["user_id"], rules)
    links: list[ApplicationCredentialRuleRow] = [
        {"credential_id": row["id"], "access_rule_id": rule_id, "position": position}
        for position, rule_id in enumerate(rule_ids)
    ]
    await rows.insert_all(db, RULE_LINKS, links)
    if parent is not None and parent["limited"]:
        await _check_rules_within_parent(db, row, parent)


def _limit_expiry(row: ApplicationCredentialRow, parent: ApplicationCredentialRow) -> None:
    """Default the expiry to that of `parent`, and raise a 403 Fault if it is later."""
    if row["expires_us"] is None:
        row["expires_us"] = parent["expires_us"]
    elif parent["expires_us"] is not None and row["expires_us"] > parent["expires_us"]:
        raise forbidden(
            "An application credential must not expire later than the credential that creates it."
        )


async def _check_rules_within_parent(
    db: Connection, row: ApplicationCredentialRow, parent: ApplicationCredentialRow
) -> None:
    """Raise a 403 Fault unless the credential's rules are a subset of `parent`'s."""
    parent_rules, child_rules = [
        {
            (type_of(rule["service"]), rule["method"], rule["path"])
            for rule in await get_rules(db, credential["id"])
        }
        for credential in (parent, row)
    ]
    if not child_rules or not child_rules <= parent_rules:
        raise forbidden(
            "An application credential with access rules can only create credentials with a "
            "subset of those rules."
        )


async def _rule_ids(
    db: Connection, user_id: str, rules: Sequence[AccessRuleRow | str]
) -> list[str]:
    """Return the IDs of the access rules, without duplicates, and store any new rules.

    Raises:
        Fault: The user has too many rules (403), or a rule ID is unknown (404).
    """
    existing = await rows.filter_by(db, RULES, user_id=user_id)
    existing_ids = {row["id"] for row in existing}
    ids_by_parts = {(row["service"], row["method"], row["path"]): row["id"] for row in existing}
    rule_ids: dict[str, None] = {}
    new_rules: list[AccessRuleRow] = []
    for rule in rules:
        if isinstance(rule, str):
            if rule not in existing_ids:
                raise not_found("access rule", rule)
            rule_ids[rule] = None
            continue
        parts = (rule["service"], rule["method"], rule["path"])
        if parts not in ids_by_parts:
            ids_by_parts[parts] = rule["id"]
            new_rules.append(rule)
        rule_ids[ids_by_parts[parts]] = None
    if len(existing) + len(new_rules) > RULES_PER_USER_MAX:
        raise forbidden(
            f"A user can have at most {RULES_PER_USER_MAX} access rules; delete some that are "
            "not used."
        )
    await rows.insert_all(db, RULES, new_rules)
    return list(rule_ids)


async def delete(db: Connection, row: ApplicationCredentialRow, now_us: int) -> None:
    """Delete a credential and revoke its tokens. Its access rules remain."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    parent_key = (USER, row["user_id"])
    await revocations.add_under_parent(db, parent_key, APPLICATION_CREDENTIAL, row["id"], now_us)


async def delete_with_lost_roles(db: Connection, user_id: str, now_us: int) -> None:
    """Delete a user's credentials that have a role the user has lost on the project."""
    for row in await rows.filter_by(db, TABLE, user_id=user_id):
        user_roles = await grants.effective_roles(db, user_id, "project", row["project_id"])
        required_ids = {role_row["id"] for role_row in await get_roles(db, row["id"])}
        if not required_ids <= {role_row["id"] for role_row in user_roles}:
            await delete(db, row, now_us)


async def get_rule(db: Connection, user_id: str, rule_id: str) -> AccessRuleRow:
    """Return a user's access rule by ID, or raise a 404 Fault."""
    row = await rows.by_id(db, RULES, rule_id)
    if row is None or row["user_id"] != user_id:
        raise not_found("access rule", rule_id)
    return row


async def delete_rule(db: Connection, row: AccessRuleRow) -> None:
    """Delete an access rule, or raise a 403 Fault if a credential uses it."""
    if await rows.first_by(db, RULE_LINKS, access_rule_id=row["id"]) is not None:
        raise forbidden(
            f"Can't delete access rule {row['id']}: it is used by an application credential."
        )
    await rows.delete(db, RULES, RULES.c.id == row["id"])
