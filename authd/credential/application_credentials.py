"""Application credentials, and the access rules that narrow them to certain requests."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Any

import sqlalchemy as sa

from authd.assignment import grants
from authd.tables import application_credential as tables
from authd.tables import role
from authd.token import revocations
from core.api.fault import conflict, forbidden, not_found
from core.auth.access_rules import type_of
from core.auth.revocation import APPLICATION_CREDENTIAL, USER
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = tables.application_credential
ROLES = tables.application_credential_role
RULES = tables.access_rule
IN_ORDER = itemgetter("service", "path", "method", "id")
RULE_LINKS = tables.application_credential_rule
OF_USER_MAX = 500
RULES_OF_USER_MAX = 5000  # they stay when their credential goes
RULE_PARTS = ("service", "method", "path")


async def get(db: Connection, credential_id: str) -> Row:
    """The application credential. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, credential_id)
    if row is None:
        raise not_found("application credential", credential_id)
    return row


async def named(db: Connection, user_id: str, name: str) -> Row | None:
    """The application credential of this name that a user has."""
    found = await rows.filter_by(db, TABLE, user_id=user_id, name=name)
    return found[0] if found else None


async def roles_of(db: Connection, credential_id: str) -> list[Row]:
    """Its roles, in order of their ids."""
    statement = (
        sa.select(role.role)
        .join(ROLES, ROLES.c.role_id == role.role.c.id)
        .where(ROLES.c.credential_id == credential_id)
        .order_by(role.role.c.id)
    )
    return await rows.fetch_all(db, statement)


async def rules_of(db: Connection, credential_id: str) -> list[Row]:
    """Its access rules, in the order in which they were given."""
    statement = (
        sa.select(RULES)
        .join(RULE_LINKS, RULE_LINKS.c.access_rule_id == RULES.c.id)
        .where(RULE_LINKS.c.credential_id == credential_id)
        .order_by(RULE_LINKS.c.position, *(RULES.c[name] for name in RULE_PARTS))
    )
    return await rows.fetch_all(db, statement)


async def create(
    db: Connection,
    row: Row,
    role_ids: Sequence[str],
    rules: Sequence[dict[str, Any]],
    maker: Row | None = None,
) -> None:
    """Add one; `rules` name known rules by `id` or are added as they are.

    One that is made by another (`maker`) ends no later and may make no other requests. Raises Fault 403, 404, 409.
    """
    if maker is not None:
        _bound_end(row, maker)
    if await named(db, row["user_id"], row["name"]) is not None:
        raise conflict(
            "Conflict occurred attempting to store application_credential - Duplicate entry found"
            f" with name {row['name']}."
        )
    if await rows.count(db, TABLE, TABLE.c.user_id == row["user_id"]) >= OF_USER_MAX:
        raise forbidden(
            f"Unable to create additional application credentials, maximum of {OF_USER_MAX} already exceeded"
            " for user."
        )
    await rows.insert(db, TABLE, row)
    given = [{"credential_id": row["id"], "role_id": role_id} for role_id in role_ids]
    await rows.insert_all(db, ROLES, given)
    rule_ids = await _rule_ids(db, row["user_id"], rules)
    links = [
        {"credential_id": row["id"], "access_rule_id": rule_id, "position": position}
        for position, rule_id in enumerate(rule_ids)
    ]
    await rows.insert_all(db, RULE_LINKS, links)
    if maker is not None and maker["limited"]:
        await _check_rules_below(db, row, maker)


def _bound_end(row: Row, maker: Row) -> None:
    """Make a credential end with the one it is made by, or before. Raises Fault 403."""
    if row["expires_us"] is None:
        row["expires_us"] = maker["expires_us"]
    elif maker["expires_us"] is not None and row["expires_us"] > maker["expires_us"]:
        raise forbidden("An application credential must not outlive the one that makes it.")


async def _check_rules_below(db: Connection, row: Row, maker: Row) -> None:
    """Refuse a credential for other requests than the one it is made by may make. Raises Fault 403."""
    own, made = [
        {
            (type_of(rule["service"]), rule["method"], rule["path"])
            for rule in await rules_of(db, one["id"])
        }
        for one in (maker, row)
    ]
    if not made or not made <= own:
        raise forbidden("An application credential with access rules can only pass on these.")


async def _rule_ids(db: Connection, user_id: str, rules: Sequence[dict[str, Any]]) -> list[str]:
    """Ids of access rules of the user, each once: those they have, and new ones. Raises Fault 403, 404."""
    held = await rows.filter_by(db, RULES, user_id=user_id)
    own = {row["id"] for row in held}
    known = {tuple(row[name] for name in RULE_PARTS): row["id"] for row in held}
    found: dict[str, None] = {}
    fresh: list[Row] = []
    for rule in rules:
        parts = tuple(rule.get(name) for name in RULE_PARTS)
        if None in parts:
            if rule["id"] not in own:
                raise not_found("access rule", rule["id"])
            found[rule["id"]] = None
            continue
        if parts not in known:
            known[parts] = rule["id"]
            fresh.append(
                {"id": rule["id"], "user_id": user_id, **dict(zip(RULE_PARTS, parts, strict=True))}
            )
        found[known[parts]] = None
    if len(held) + len(fresh) > RULES_OF_USER_MAX:
        raise forbidden(
            f"A user has at most {RULES_OF_USER_MAX} access rules; delete some that are not used."
        )
    await rows.insert_all(db, RULES, fresh)
    return list(found)


async def delete(db: Connection, row: Row, now_us: int) -> None:
    """Remove one; its tokens are revoked, its access rules stay."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    whole = (USER, row["user_id"])
    await revocations.add_part(db, whole, APPLICATION_CREDENTIAL, row["id"], now_us)


async def forget_unfounded(db: Connection, user_id: str, now_us: int) -> None:
    """Remove those of a user that hold a role which the user has lost on the project."""
    for row in await rows.filter_by(db, TABLE, user_id=user_id):
        held = await grants.effective(db, user_id, "project", row["project_id"])
        wanted = {one["id"] for one in await roles_of(db, row["id"])}
        if not wanted <= {one["id"] for one in held}:
            await delete(db, row, now_us)


async def get_rule(db: Connection, user_id: str, rule_id: str) -> Row:
    """A user's access rule. Raises Fault 404."""
    row = await rows.by_id(db, RULES, rule_id)
    if row is None or row["user_id"] != user_id:
        raise not_found("access rule", rule_id)
    return row


async def delete_rule(db: Connection, row: Row) -> None:
    """Remove an access rule. Raises Fault 403 while a credential has it."""
    statement = sa.select(RULE_LINKS).where(RULE_LINKS.c.access_rule_id == row["id"])
    if await rows.fetch_one(db, statement) is not None:
        raise forbidden(
            f"Can't delete access rule {row['id']}: it is used by an application credential."
        )
    await rows.delete(db, RULES, RULES.c.id == row["id"])
