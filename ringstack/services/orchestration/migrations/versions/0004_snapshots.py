"""Table for stack snapshots."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    """Create the snapshot table."""
    op.create_table(
        "stack_snapshot",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("stack_id", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=255), nullable=False),
        sa.Column("status", sa.String(length=64), nullable=False),
        sa.Column("reason", sa.Text(), nullable=False),
        sa.Column("data", sa.JSON(), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["stack_id"],
            ["stack_stack.id"],
            name=op.f("fk_stack_snapshot_stack_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_stack_snapshot")),
    )
    with op.batch_alter_table("stack_snapshot", schema=None) as batch_op:
        batch_op.create_index(batch_op.f("ix_stack_snapshot_stack_id"), ["stack_id"], unique=False)
