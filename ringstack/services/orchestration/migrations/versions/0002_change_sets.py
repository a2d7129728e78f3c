"""Tables for change sets and stack exports."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Create the change set and export tables."""
    op.create_table(
        "stack_change_set",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("stack_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("description", sa.Text(), nullable=False),
        sa.Column("kind", sa.String(length=64), nullable=False),
        sa.Column("status", sa.String(length=64), nullable=False),
        sa.Column("reason", sa.Text(), nullable=False),
        sa.Column("execution", sa.String(length=64), nullable=False),
        sa.Column("request", sa.JSON(), nullable=False),
        sa.Column("changes", sa.JSON(), nullable=False),
        sa.Column("revision", sa.BigInteger(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["stack_id"],
            ["stack_stack.id"],
            name=op.f("fk_stack_change_set_stack_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_stack_change_set")),
    )
    with op.batch_alter_table("stack_change_set", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_stack_change_set_stack_id"), ["stack_id"], unique=False
        )
        batch_op.create_index(
            batch_op.f("ix_stack_change_set_stack_id_name"), ["stack_id", "name"], unique=True
        )

    op.create_table(
        "stack_export",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("value", sa.JSON(), nullable=False),
        sa.Column("stack_id", sa.String(length=64), nullable=False),
        sa.ForeignKeyConstraint(
            ["stack_id"],
            ["stack_stack.id"],
            name=op.f("fk_stack_export_stack_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_stack_export")),
    )
    with op.batch_alter_table("stack_export", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_stack_export_project_id_name"), ["project_id", "name"], unique=True
        )
        batch_op.create_index(batch_op.f("ix_stack_export_stack_id"), ["stack_id"], unique=False)
