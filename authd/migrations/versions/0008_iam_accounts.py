"""Tables for IAM accounts: numbers, users, groups, roles and policies."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0008"
down_revision = "0007"


def upgrade() -> None:
    """Create the IAM tables."""
    op.create_table(
        "identity_account",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("number", sa.String(length=12), nullable=False),
        sa.ForeignKeyConstraint(
            ["id"], ["identity_project.id"], name=op.f("fk_identity_account_id"), ondelete="CASCADE"
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_identity_account")),
        sa.UniqueConstraint("number", name=op.f("uq_identity_account_number")),
    )
    op.create_table(
        "identity_account_member",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=True),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("kind", sa.String(length=8), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("lookup", sa.String(length=255), nullable=False),
        sa.Column("path", sa.String(length=512), nullable=False),
        sa.Column("description", sa.String(length=1000), nullable=False),
        sa.Column("trust", sa.Text(), nullable=False),
        sa.Column("session_max_s", sa.BigInteger(), nullable=False),
        sa.Column("tags", sa.JSON(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["project_id"],
            ["identity_project.id"],
            name=op.f("fk_identity_account_member_project_id"),
            ondelete="CASCADE",
        ),
        sa.ForeignKeyConstraint(
            ["user_id"],
            ["identity_user.id"],
            name=op.f("fk_identity_account_member_user_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_identity_account_member")),
        sa.UniqueConstraint(
            "project_id",
            "kind",
            "lookup",
            name=op.f("uq_identity_account_member_project_id_kind_lookup"),
        ),
    )
    with op.batch_alter_table("identity_account_member", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_identity_account_member_user_id"), ["user_id"], unique=False
        )

    op.create_table(
        "identity_account_policy",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("lookup", sa.String(length=255), nullable=False),
        sa.Column("path", sa.String(length=512), nullable=False),
        sa.Column("description", sa.String(length=1000), nullable=False),
        sa.Column("default_version", sa.BigInteger(), nullable=False),
        sa.Column("last_version", sa.BigInteger(), nullable=False),
        sa.Column("tags", sa.JSON(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.Column("updated_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["project_id"],
            ["identity_project.id"],
            name=op.f("fk_identity_account_policy_project_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_identity_account_policy")),
        sa.UniqueConstraint(
            "project_id", "lookup", name=op.f("uq_identity_account_policy_project_id_lookup")
        ),
    )
    op.create_table(
        "identity_account_attachment",
        sa.Column("member_id", sa.String(length=64), nullable=False),
        sa.Column("policy_id", sa.String(length=64), nullable=False),
        sa.ForeignKeyConstraint(
            ["member_id"],
            ["identity_account_member.id"],
            name=op.f("fk_identity_account_attachment_member_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint(
            "member_id", "policy_id", name=op.f("pk_identity_account_attachment")
        ),
    )
    with op.batch_alter_table("identity_account_attachment", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_identity_account_attachment_policy_id"), ["policy_id"], unique=False
        )

    op.create_table(
        "identity_account_inline_policy",
        sa.Column("member_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("document", sa.Text(), nullable=False),
        sa.ForeignKeyConstraint(
            ["member_id"],
            ["identity_account_member.id"],
            name=op.f("fk_identity_account_inline_policy_member_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint(
            "member_id", "name", name=op.f("pk_identity_account_inline_policy")
        ),
    )
    op.create_table(
        "identity_account_membership",
        sa.Column("group_id", sa.String(length=64), nullable=False),
        sa.Column("user_id", sa.String(length=64), nullable=False),
        sa.ForeignKeyConstraint(
            ["group_id"],
            ["identity_account_member.id"],
            name=op.f("fk_identity_account_membership_group_id"),
            ondelete="CASCADE",
        ),
        sa.ForeignKeyConstraint(
            ["user_id"],
            ["identity_account_member.id"],
            name=op.f("fk_identity_account_membership_user_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("group_id", "user_id", name=op.f("pk_identity_account_membership")),
    )
    with op.batch_alter_table("identity_account_membership", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_identity_account_membership_user_id"), ["user_id"], unique=False
        )

    op.create_table(
        "identity_account_policy_version",
        sa.Column("policy_id", sa.String(length=64), nullable=False),
        sa.Column("number", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("document", sa.Text(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["policy_id"],
            ["identity_account_policy.id"],
            name=op.f("fk_identity_account_policy_version_policy_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint(
            "policy_id", "number", name=op.f("pk_identity_account_policy_version")
        ),
    )
