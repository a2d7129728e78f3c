"""Add `owned_us`, the time since which a volume's project has owned it."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    """Apply the migration.

    The creation time of a transfer can serve as `owned_us`, because a volume does not change while
    a transfer is pending.
    """
    with op.batch_alter_table("block_volume", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("owned_us", sa.BigInteger(), server_default="0", nullable=False)
        )
    op.execute(
        "UPDATE block_volume SET owned_us = COALESCE((SELECT MAX(one.created_us) FROM "
        "block_transfer AS one WHERE one.volume_id = block_volume.id AND one.accepted), "
        "block_volume.created_us)"
    )
