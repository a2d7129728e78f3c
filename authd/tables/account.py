"""What a project has as an account of Amazon's IAM: its number, and users, groups and roles with their policies."""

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

# `kind` is "user", "group" or "role". The id of a user is that of an identity user who has no other rights.
member = sa.Table(
    "identity_account_member",
    metadata,
    id_column(),
    reference("user_id", "identity_user.id", nullable=True, index=True),
    reference("project_id", "identity_project.id"),
    text_column("kind", 8),
    text_column("name", NAME_CHARS),
    text_column("lookup", NAME_CHARS),  # the name in lower case: in an account there is one of each
    text_column("path", 512),
    text_column("description", 1000),
    sa.Column("trust", sa.Text, nullable=False),  # who may assume a role
    object_column("trusted", server_default="{}"),  # ids of the people it names, by its words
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
    text_column("policy_id", primary_key=True, index=True),  # or the name of a built-in one
)
