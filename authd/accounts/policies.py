"""Storage of managed policies, their versions and attachments, and inline policies.

Documents are plain strings here. The caller must validate them.
"""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from authd.accounts import members
from authd.service import Service
from authd.tables.account import (
    InlinePolicyRow,
    MemberRow,
    PolicyRow,
    PolicyVersionRow,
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
from core.sql.table import Partial

TABLE, VERSIONS = policy, policy_version
PER_ACCOUNT_MAX = 1500
VERSIONS_MAX = 5
ATTACHED_MAX = 10
# AWS quotas, in characters excluding white space.
INLINE_CHARS_MAX = {members.USER: 2048, members.GROUP: 5120, members.ROLE: 10_240}
_ALL_RESOURCES_SUFFIX = '"Resource":"*"}]}'

# The AWS managed policies that concern buckets.
BUILT_IN = {
    "AdministratorAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*",'
    + _ALL_RESOURCES_SUFFIX,
    "AmazonS3FullAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:*",'
    + _ALL_RESOURCES_SUFFIX,
    "AmazonS3ReadOnlyAccess": '{"Version":"2012-10-17","Statement":[{"Effect":"Allow",'
    '"Action":["s3:Get*","s3:List*"],' + _ALL_RESOURCES_SUFFIX,
}


class NewPolicy(TypedDict):
    """The columns that a client sets for a new managed policy."""

    project_id: str
    name: str
    path: str
    description: str
    tags: dict[str, str]


def _complete_row(new: NewPolicy, policy_id: str, created_us: int) -> PolicyRow:
    return {
        "id": policy_id,
        "lookup": new["name"].lower(),
        "default_version": 1,
        "last_version": 1,
        "created_us": created_us,
        "updated_us": created_us,
        **new,
    }


def built_in_row(name: str) -> PolicyRow:
    """Return a row for a built-in policy. Its ID is its name, and its `project_id` is empty."""
    new: NewPolicy = {"project_id": "", "name": name, "path": "/", "description": "", "tags": {}}
    return _complete_row(new, name, 0)


def _no_such_policy(name: str) -> Refused:
    return Refused("NoSuchEntity", f"Policy {name} does not exist or is not attachable.")


# -- managed policies -----------------------------------------------------------------------------


async def get(db: Connection, project_id: str, name: str) -> PolicyRow:
    """Return a managed policy by name, or raise Refused (NoSuchEntity)."""
    matches = await rows.filter_by(db, TABLE, project_id=project_id, lookup=name.lower())
    if not matches:
        raise _no_such_policy(name)
    return matches[0]


async def create(db: Connection, service: Service, row: NewPolicy, document: str) -> PolicyRow:
    """Create a managed policy with its first version.

    Raises:
        Refused: EntityAlreadyExists or LimitExceeded.
    """
    name, project_id = row["name"], row["project_id"]
    if await rows.filter_by(db, TABLE, project_id=project_id, lookup=name.lower()):
        message = f"A policy called {name} already exists. Duplicate names are not allowed."
        raise Refused("EntityAlreadyExists", message)
    if await rows.count(db, TABLE, TABLE.c.project_id == project_id) >= PER_ACCOUNT_MAX:
        message = f"Cannot exceed quota for PoliciesPerAccount: {PER_ACCOUNT_MAX}"
        raise Refused("LimitExceeded", message)
    now_us = service.now_us()
    policy_row = _complete_row(row, service.new_id(), now_us)
    await rows.insert(db, TABLE, policy_row)
    await _add_version(db, policy_row["id"], 1, document, now_us)
    return policy_row


async def delete(db: Connection, row: PolicyRow) -> None:
    """Delete a managed policy and its only version.

    Raises:
        Refused: The policy is attached or has several versions (DeleteConflict).
    """
    if await attached_count(db, row["id"]):
        raise Refused("DeleteConflict", "Cannot delete a policy attached to entities.")
    if len(await list_versions(db, row)) > 1:
        message = (
            "This policy has more than one version. Before you delete a policy, you must "
            "delete the policy's versions."
        )
        raise Refused("DeleteConflict", message)
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def list_versions(db: Connection, row: PolicyRow) -> list[PolicyVersionRow]:
    """Return all versions of a policy, newest first."""
    query = sa.select(VERSIONS).where(VERSIONS.c.policy_id == row["id"])
    return await rows.fetch_all(db, query.order_by(VERSIONS.c.number.desc()))


async def add_version(
    db: Connection, service: Service, row: PolicyRow, document: str, *, is_default: bool
) -> PolicyVersionRow:
    """Add a policy version, or raise Refused (LimitExceeded) if there are too many."""
    if len(await list_versions(db, row)) >= VERSIONS_MAX:
        message = (
            f"A managed policy can have up to {VERSIONS_MAX} versions. Before you create a "
            "new version, you must delete an existing version."
        )
        raise Refused("LimitExceeded", message)
    number, now_us = row["last_version"] + 1, service.now_us()
    await rows.update(db, TABLE, row["id"], {"last_version": number})
    version = await _add_version(db, row["id"], number, document, now_us)
    if is_default:
        await set_default(db, service, row, number)
    return version


async def _add_version(
    db: Connection, policy_id: str, number: int, document: str, now_us: int
) -> PolicyVersionRow:
    version: PolicyVersionRow = {
        "policy_id": policy_id,
        "number": number,
        "document": document,
        "created_us": now_us,
    }
    await rows.insert(db, VERSIONS, version)
    return version


async def set_default(db: Connection, service: Service, row: PolicyRow, number: int) -> None:
    """Set the default version of a policy."""
    changes: Partial[PolicyRow] = {"default_version": number, "updated_us": service.now_us()}
    await rows.update(db, TABLE, row["id"], changes)
    await members.invalidate_permissions(db, row["project_id"], service.now_us())


async def delete_version(db: Connection, row: PolicyRow, number: int) -> None:
    """Delete a policy version.

    Raises:
        Refused: It is the default version (DeleteConflict).
    """
    if number == row["default_version"]:
        raise Refused("DeleteConflict", "Cannot delete the default version of a policy.")
    await rows.delete(db, VERSIONS, VERSIONS.c.policy_id == row["id"], VERSIONS.c.number == number)


# -- attachments ----------------------------------------------------------------------------------


async def attach(db: Connection, service: Service, entity: MemberRow, policy_id: str) -> None:
    """Attach a managed policy by ID, or a built-in policy by name.

    The operation is idempotent.

    Raises:
        Refused: The entity has too many policies (LimitExceeded).
    """
    conditions = (attachment.c.member_id == entity["id"], attachment.c.policy_id == policy_id)
    if await rows.count(db, attachment, *conditions):
        return
    if await rows.count(db, attachment, attachment.c.member_id == entity["id"]) >= ATTACHED_MAX:
        message = (
            f"Cannot exceed quota for PoliciesPer{entity['kind'].capitalize()}: {ATTACHED_MAX}"
        )
        raise Refused("LimitExceeded", message)
    await rows.insert(db, attachment, {"member_id": entity["id"], "policy_id": policy_id})
    await members.invalidate_permissions(db, entity["project_id"], service.now_us())


async def detach(db: Connection, service: Service, entity: MemberRow, policy_id: str) -> None:
    """Detach a policy, or raise Refused (NoSuchEntity) if it is not attached."""
    conditions = (attachment.c.member_id == entity["id"], attachment.c.policy_id == policy_id)
    if not await rows.delete(db, attachment, *conditions):
        raise Refused("NoSuchEntity", f"The policy was not attached to {entity['name']}.")
    await members.invalidate_permissions(db, entity["project_id"], service.now_us())


async def attached_count(db: Connection, policy_id: str) -> int:
    """Return the number of entities that a policy is attached to."""
    return await rows.count(db, attachment, attachment.c.policy_id == policy_id)


async def attachment_counts(db: Connection, project_id: str) -> dict[str, int]:
    """Return the account's attachment counts by policy ID, omitting unused policies."""
    query = (
        sa.select(attachment.c.policy_id, sa.func.count().label("count"))
        .join(member, member.c.id == attachment.c.member_id)
        .where(member.c.project_id == project_id)
        .group_by(attachment.c.policy_id)
    )
    return dict(await rows.fetch_tuples(db, query))


async def list_attached(db: Connection, entity: MemberRow) -> list[PolicyRow]:
    """Return an entity's attached policies, including built-in ones, sorted by name."""
    ids = sa.select(attachment.c.policy_id).where(attachment.c.member_id == entity["id"])
    names = await rows.fetch_values(db, ids)
    policy_rows = await rows.fetch_all(db, sa.select(TABLE).where(TABLE.c.id.in_(names)))
    policy_rows += [built_in_row(name) for name in names if name in BUILT_IN]
    return sorted(policy_rows, key=lambda row: row["name"])


async def list_attached_entities(
    db: Connection, project_id: str, policy_id: str
) -> list[MemberRow]:
    """Return the account's entities that a policy is attached to."""
    ids = sa.select(attachment.c.member_id).where(attachment.c.policy_id == policy_id)
    query = sa.select(member).where(member.c.project_id == project_id, member.c.id.in_(ids))
    return await rows.fetch_all(db, query.order_by(member.c.lookup))


# -- inline policies ------------------------------------------------------------------------------


async def list_inline(db: Connection, entity: MemberRow) -> list[InlinePolicyRow]:
    """Return an entity's inline policies, sorted by name."""
    query = sa.select(inline_policy).where(inline_policy.c.member_id == entity["id"])
    return await rows.fetch_all(db, query.order_by(inline_policy.c.name))


async def put_inline(
    db: Connection, service: Service, entity: MemberRow, name: str, document: str
) -> None:
    """Add or replace an inline policy.

    Raises:
        Refused: The entity's inline policies would be too large (LimitExceeded).
    """
    others = [row for row in await list_inline(db, entity) if row["name"] != name]
    size = sum(
        len("".join(source.split())) for source in [document, *(r["document"] for r in others)]
    )
    max_size = INLINE_CHARS_MAX[entity["kind"]]
    if size > max_size:
        message = (
            f"Maximum policy size of {max_size} bytes exceeded "
            f"for {entity['kind']} {entity['name']}"
        )
        raise Refused("LimitExceeded", message)
    conditions = (inline_policy.c.member_id == entity["id"], inline_policy.c.name == name)
    await rows.delete(db, inline_policy, *conditions)
    row: InlinePolicyRow = {"member_id": entity["id"], "name": name, "document": document}
    await rows.insert(db, inline_policy, row)
    await members.invalidate_permissions(db, entity["project_id"], service.now_us())


async def get_inline(db: Connection, entity: MemberRow, name: str) -> InlinePolicyRow:
    """Return an inline policy by name, or raise Refused (NoSuchEntity)."""
    for row in await list_inline(db, entity):
        if row["name"] == name:
            return row
    message = f"The {entity['kind']} policy with name {name} cannot be found."
    raise Refused("NoSuchEntity", message)


async def delete_inline(db: Connection, service: Service, entity: MemberRow, name: str) -> None:
    """Delete an inline policy, or raise Refused (NoSuchEntity)."""
    await get_inline(db, entity, name)
    conditions = (inline_policy.c.member_id == entity["id"], inline_policy.c.name == name)
    await rows.delete(db, inline_policy, *conditions)
    await members.invalidate_permissions(db, entity["project_id"], service.now_us())


# -- effective policies ---------------------------------------------------------------------------


async def get_documents(db: Connection, entity: MemberRow) -> tuple[str, ...]:
    """Return all policy documents of a user or role, including those of its groups."""
    groups = sa.select(membership.c.group_id).where(membership.c.user_id == entity["id"])
    member_ids = [entity["id"], *await rows.fetch_values(db, groups)]
    inline_query = sa.select(inline_policy.c.document).where(
        inline_policy.c.member_id.in_(member_ids)
    )
    texts = await rows.fetch_values(db, inline_query)
    ids = sa.select(attachment.c.policy_id).where(attachment.c.member_id.in_(member_ids))
    names = set(await rows.fetch_values(db, ids))
    managed_query = sa.select(VERSIONS.c.document).where(
        VERSIONS.c.policy_id == TABLE.c.id,
        VERSIONS.c.number == TABLE.c.default_version,
        TABLE.c.id.in_(names),
    )
    texts += await rows.fetch_values(db, managed_query)
    return tuple(sorted({*texts, *(BUILT_IN[name] for name in names if name in BUILT_IN)}))
