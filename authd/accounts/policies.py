"""Policies of an account: those with names of their own and versions, those inside a user, group or role, and who has which.

Documents are texts here; whoever gives one has had it checked.
"""

from __future__ import annotations

import sqlalchemy as sa

from authd.accounts import members
from authd.service import Service
from authd.tables.account import (
    attachment,
    inline_policy,
    member,
    membership,
    policy,
    policy_version,
)
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE, VERSIONS = policy, policy_version
OF_ACCOUNT_MAX = 1500
VERSIONS_MAX = 5
ATTACHED_MAX = 10
# characters without white space, by Amazon's quotas
INLINE_CHARS_MAX = {members.USER: 2048, members.GROUP: 5120, members.ROLE: 10_240}
_ALL = '"Resource":"*"}]}'

# Amazon's own, as far as they are about buckets
BUILT_IN = {
    "AdministratorAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*",'
    + _ALL,
    "AmazonS3FullAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:*",'
    + _ALL,
    "AmazonS3ReadOnlyAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow",'
    '"Action":["s3:Get*","s3:List*"],' + _ALL,
}


def _absent(what: str) -> Refused:
    return Refused("NoSuchEntity", f"Policy {what} does not exist or is not attachable.")


# -- with names of their own ---------------------------------------------------------------------


async def get(db: Connection, project_id: str, name: str) -> Row:
    """A policy of an account. Raises NoSuchEntity."""
    found = await rows.filter_by(db, TABLE, project_id=project_id, lookup=name.lower())
    if not found:
        raise _absent(name)
    return found[0]


async def create(db: Connection, authority: Service, row: Row, document: str) -> Row:
    """Add one with its first version. Raises EntityAlreadyExists, LimitExceeded."""
    name, project_id = row["name"], row["project_id"]
    if await rows.filter_by(db, TABLE, project_id=project_id, lookup=name.lower()):
        text = f"A policy called {name} already exists. Duplicate names are not allowed."
        raise Refused("EntityAlreadyExists", text)
    if await rows.count(db, TABLE, TABLE.c.project_id == project_id) >= OF_ACCOUNT_MAX:
        text = f"Cannot exceed quota for PoliciesPerAccount: {OF_ACCOUNT_MAX}"
        raise Refused("LimitExceeded", text)
    now_us = authority.now_us()
    made: Row = {
        "id": authority.new_id(),
        "lookup": name.lower(),
        "default_version": 1,
        "last_version": 1,
        "created_us": now_us,
        "updated_us": now_us,
        **row,
    }
    await rows.insert(db, TABLE, made)
    await _add_version(db, made["id"], 1, document, now_us)
    return made


async def delete(db: Connection, row: Row) -> None:
    """Remove one that nobody has, with its one version. Raises DeleteConflict."""
    if await attached_count(db, row["id"]):
        raise Refused("DeleteConflict", "Cannot delete a policy attached to entities.")
    if len(await versions(db, row)) > 1:
        text = "This policy has more than one version. Before you delete a policy, you must delete the policy's versions."
        raise Refused("DeleteConflict", text)
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def versions(db: Connection, row: Row) -> list[Row]:
    """All versions, newest first."""
    found = sa.select(VERSIONS).where(VERSIONS.c.policy_id == row["id"])
    return await rows.fetch_all(db, found.order_by(VERSIONS.c.number.desc()))


async def add_version(
    db: Connection, authority: Service, row: Row, document: str, *, is_default: bool
) -> Row:
    """Add a version. Raises LimitExceeded."""
    if len(await versions(db, row)) >= VERSIONS_MAX:
        text = f"A managed policy can have up to {VERSIONS_MAX} versions. Before you create a new version, you must delete an existing version."
        raise Refused("LimitExceeded", text)
    number, now_us = row["last_version"] + 1, authority.now_us()
    await rows.update(db, TABLE, row["id"], {"last_version": number})
    made = await _add_version(db, row["id"], number, document, now_us)
    if is_default:
        await set_default(db, authority, row, number)
    return made


async def _add_version(
    db: Connection, policy_id: str, number: int, document: str, now_us: int
) -> Row:
    made = {"policy_id": policy_id, "number": number, "document": document, "created_us": now_us}
    await rows.insert(db, VERSIONS, made)
    return made


async def set_default(db: Connection, authority: Service, row: Row, number: int) -> None:
    """Have a version count."""
    changes = {"default_version": number, "updated_us": authority.now_us()}
    await rows.update(db, TABLE, row["id"], changes)
    await members.changed(db, row["project_id"], authority.now_us())


async def delete_version(db: Connection, row: Row, number: int) -> None:
    """Remove a version that does not count. Raises DeleteConflict."""
    if number == row["default_version"]:
        raise Refused("DeleteConflict", "Cannot delete the default version of a policy.")
    await rows.delete(db, VERSIONS, VERSIONS.c.policy_id == row["id"], VERSIONS.c.number == number)


# -- who has them --------------------------------------------------------------------------------


async def attach(db: Connection, authority: Service, holder: Row, policy_id: str) -> None:
    """Give a policy, or the built-in one of this name, whether they have it or not. Raises LimitExceeded."""
    same = (attachment.c.member_id == holder["id"], attachment.c.policy_id == policy_id)
    if await rows.count(db, attachment, *same):
        return
    if await rows.count(db, attachment, attachment.c.member_id == holder["id"]) >= ATTACHED_MAX:
        text = f"Cannot exceed quota for PoliciesPer{holder['kind'].capitalize()}: {ATTACHED_MAX}"
        raise Refused("LimitExceeded", text)
    await rows.insert(db, attachment, {"member_id": holder["id"], "policy_id": policy_id})
    await members.changed(db, holder["project_id"], authority.now_us())


async def detach(db: Connection, authority: Service, holder: Row, policy_id: str) -> None:
    """Take it away. Raises NoSuchEntity."""
    same = (attachment.c.member_id == holder["id"], attachment.c.policy_id == policy_id)
    if not await rows.delete(db, attachment, *same):
        raise Refused("NoSuchEntity", f"The policy was not attached to {holder['name']}.")
    await members.changed(db, holder["project_id"], authority.now_us())


async def attached_count(db: Connection, policy_id: str) -> int:
    """How many have it."""
    return await rows.count(db, attachment, attachment.c.policy_id == policy_id)


async def attachment_counts(db: Connection, project_id: str) -> dict[str, int]:
    """How many of an account have each policy, by id; those that nobody has are not there."""
    counted = (
        sa.select(attachment.c.policy_id, sa.func.count().label("count"))
        .join(member, member.c.id == attachment.c.member_id)
        .where(member.c.project_id == project_id)
        .group_by(attachment.c.policy_id)
    )
    return {row["policy_id"]: row["count"] for row in await rows.fetch_all(db, counted)}


async def attached(db: Connection, holder: Row) -> list[Row]:
    """What somebody was given, by name; of a built-in policy only `id` and `name`."""
    ids = sa.select(attachment.c.policy_id).where(attachment.c.member_id == holder["id"])
    names = [row["policy_id"] for row in await rows.fetch_all(db, ids)]
    found = await rows.fetch_all(db, sa.select(TABLE).where(TABLE.c.id.in_(names)))
    found += [{"id": name, "name": name} for name in names if name in BUILT_IN]
    return sorted(found, key=lambda row: str(row["name"]))


async def holders(db: Connection, project_id: str, policy_id: str) -> list[Row]:
    """Who of an account has a policy."""
    ids = sa.select(attachment.c.member_id).where(attachment.c.policy_id == policy_id)
    mine = sa.select(member).where(member.c.project_id == project_id, member.c.id.in_(ids))
    return await rows.fetch_all(db, mine.order_by(member.c.lookup))


# -- inside of a user, group or role -------------------------------------------------------------


async def inline(db: Connection, holder: Row) -> list[Row]:
    """Those that are part of somebody, by name."""
    found = sa.select(inline_policy).where(inline_policy.c.member_id == holder["id"])
    return await rows.fetch_all(db, found.order_by(inline_policy.c.name))


async def put_inline(
    db: Connection, authority: Service, holder: Row, name: str, document: str
) -> None:
    """Add or replace one. Raises LimitExceeded."""
    others = [row for row in await inline(db, holder) if row["name"] != name]
    size = sum(len("".join(one.split())) for one in [document, *(r["document"] for r in others)])
    most = INLINE_CHARS_MAX[holder["kind"]]
    if size > most:
        text = f"Maximum policy size of {most} bytes exceeded for {holder['kind']} {holder['name']}"
        raise Refused("LimitExceeded", text)
    same = (inline_policy.c.member_id == holder["id"], inline_policy.c.name == name)
    await rows.delete(db, inline_policy, *same)
    row = {"member_id": holder["id"], "name": name, "document": document}
    await rows.insert(db, inline_policy, row)
    await members.changed(db, holder["project_id"], authority.now_us())


async def get_inline(db: Connection, holder: Row, name: str) -> Row:
    """One of them. Raises NoSuchEntity."""
    for row in await inline(db, holder):
        if row["name"] == name:
            return row
    text = f"The {holder['kind']} policy with name {name} cannot be found."
    raise Refused("NoSuchEntity", text)


async def delete_inline(db: Connection, authority: Service, holder: Row, name: str) -> None:
    """Remove one. Raises NoSuchEntity."""
    await get_inline(db, holder, name)
    same = (inline_policy.c.member_id == holder["id"], inline_policy.c.name == name)
    await rows.delete(db, inline_policy, *same)
    await members.changed(db, holder["project_id"], authority.now_us())


# -- all together --------------------------------------------------------------------------------


async def documents(db: Connection, holder: Row) -> tuple[str, ...]:
    """All policies that a user or role has, themselves or by a group."""
    groups = sa.select(membership.c.group_id).where(membership.c.user_id == holder["id"])
    whose = [holder["id"], *(row["group_id"] for row in await rows.fetch_all(db, groups))]
    inside = sa.select(inline_policy.c.document).where(inline_policy.c.member_id.in_(whose))
    texts = [row["document"] for row in await rows.fetch_all(db, inside)]
    ids = sa.select(attachment.c.policy_id).where(attachment.c.member_id.in_(whose))
    names = {row["policy_id"] for row in await rows.fetch_all(db, ids)}
    counting = sa.select(VERSIONS.c.document).where(
        VERSIONS.c.policy_id == TABLE.c.id,
        VERSIONS.c.number == TABLE.c.default_version,
        TABLE.c.id.in_(names),
    )
    texts += [row["document"] for row in await rows.fetch_all(db, counting)]
    return tuple(sorted({*texts, *(BUILT_IN[name] for name in names if name in BUILT_IN)}))
