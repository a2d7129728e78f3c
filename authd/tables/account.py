"""IAM tables: a project's account number, users, groups, roles and policies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, TypedDict

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class AccountRow(TypedDict):
    """The AWS account number of a project."""

    id: Annotated[str, reference("identity_project.id", primary_key=True)]
    number: Annotated[str, column(12, unique=True)]


account = define_table("identity_account", metadata, AccountRow)


class MemberRow(TypedDict):
    """An IAM user, group, role or instance profile."""

    # `kind` is "user", "group", "role" or "profile". A user shares its ID with an identity user
    # that has no other permissions.
    id: Id
    user_id: Annotated[str | None, reference("identity_user.id", index=True)]
    project_id: Annotated[str, reference("identity_project.id")]
    kind: Annotated[str, column(8)]
    name: Name
    lookup: Name  # The lower-case name, unique per kind in an account.
    path: Annotated[str, column(512)]
    description: Annotated[str, column(1000)]
    trust: Text  # A role's trust policy.
    # IDs of the trust policy's principals, keyed by their text.
    trusted: Annotated[dict[str, Sequence[str]], column(server_default="{}")]
    session_max_s: int
    tags: dict[str, str]
    created_us: int


member = define_table(
    "identity_account_member",
    metadata,
    MemberRow,
    sa.UniqueConstraint("project_id", "kind", "lookup"),
)


class MembershipRow(TypedDict):
    """The membership of an IAM user in an IAM group, or of a role in an instance profile."""

    group_id: Annotated[str, reference("identity_account_member.id", primary_key=True)]
    user_id: Annotated[str, reference("identity_account_member.id", primary_key=True, index=True)]


membership = define_table("identity_account_membership", metadata, MembershipRow)


class InlinePolicyRow(TypedDict):
    """A policy that is embedded in an IAM user, group or role."""

    member_id: Annotated[str, reference("identity_account_member.id", primary_key=True)]
    name: Annotated[Name, column(primary_key=True)]
    document: Text


inline_policy = define_table("identity_account_inline_policy", metadata, InlinePolicyRow)


class PolicyRow(TypedDict):
    """A managed IAM policy. Its documents are in its versions."""

    id: Id
    project_id: Annotated[str, reference("identity_project.id")]
    name: Name
    lookup: Name
    path: Annotated[str, column(512)]
    description: Annotated[str, column(1000)]
    default_version: int
    last_version: int
    tags: dict[str, str]
    created_us: int
    updated_us: int


policy = define_table(
    "identity_account_policy", metadata, PolicyRow, sa.UniqueConstraint("project_id", "lookup")
)


class PolicyVersionRow(TypedDict):
    """One version of a managed policy's document."""

    policy_id: Annotated[str, reference("identity_account_policy.id", primary_key=True)]
    number: Annotated[int, column(primary_key=True, autoincrement=False)]
    document: Text
    created_us: int


policy_version = define_table("identity_account_policy_version", metadata, PolicyVersionRow)


class AttachmentRow(TypedDict):
    """The attachment of a managed policy to an IAM user, group or role."""

    member_id: Annotated[str, reference("identity_account_member.id", primary_key=True)]
    # Or the name of a built-in policy.
    policy_id: Annotated[str, column(primary_key=True, index=True)]


attachment = define_table("identity_account_attachment", metadata, AttachmentRow)
