"""IAM tables: a project's account number, users, groups, roles and policies."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.metadata import metadata
from core.sql.columns import (
    NAME_CHARS,
    id_column,
    number_column,
    object_column,
    reference,
    text_column,
    time_column,
)

account = sa.Table(
    "identity_account",
    metadata,
    reference("id", "identity_project.id", primary_key=True),
    text_column("number", 12, unique=True),
)

# `kind` is "user", "group" or "role". A user shares its ID with an identity user that has no other
# permissions.
member = sa.Table(
    "identity_account_member",
    metadata,
    id_column(),
    reference("user_id", "identity_user.id", nullable=True, index=True),
    reference("project_id", "identity_project.id"),
    text_column("kind", 8),
    text_column("name", NAME_CHARS),
    text_column("lookup", NAME_CHARS),  # The lower-case name, unique per kind in an account.
    text_column("path", 512),
    text_column("description", 1000),
    sa.Column("trust", sa.Text, nullable=False),  # A role's trust policy.
    # IDs of the trust policy's principals, keyed by their text.
    object_column("trusted", server_default="{}"),
    number_column("session_max_s"),
    object_column("tags"),
    time_column("created_us"),
    sa.UniqueConstraint("project_id", "kind", "lookup"),
)

membership = sa.Table(
    "identity_account_membership",
    metadata,
    reference("group_id", "identity_account_member.id", primary_key=True),
    reference("user_id", "identity_account_member.id", primary_key=True, index=True),
)

inline_policy = sa.Table(
    "identity_account_inline_policy",
    metadata,
    reference("member_id", "identity_account_member.id", primary_key=True),
    text_column("name", NAME_CHARS, primary_key=True),
    sa.Column("document", sa.Text, nullable=False),
)

policy = sa.Table(
    "identity_account_policy",
    metadata,
    id_column(),
    reference("project_id", "identity_project.id"),
    text_column("name", NAME_CHARS),
    text_column("lookup", NAME_CHARS),
    text_column("path", 512),
    text_column("description", 1000),
    number_column("default_version"),
    number_column("last_version"),
    object_column("tags"),
    time_column("created_us"),
    time_column("updated_us"),
    sa.UniqueConstraint("project_id", "lookup"),
)

policy_version = sa.Table(
    "identity_account_policy_version",
    metadata,
    reference("policy_id", "identity_account_policy.id", primary_key=True),
    sa.Column("number", sa.BigInteger, primary_key=True, autoincrement=False),
    sa.Column("document", sa.Text, nullable=False),
    time_column("created_us"),
)

attachment = sa.Table(
    "identity_account_attachment",
    metadata,
    reference("member_id", "identity_account_member.id", primary_key=True),
    # Or the name of a built-in policy.
    text_column("policy_id", primary_key=True, index=True),
)
