"""A parent key for user-triggered revocations, so that they can be counted."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"


def upgrade() -> None:
    """Add and index the `whole` column."""
    with op.batch_alter_table("identity_revocation", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("whole", sa.String(length=128), server_default="", nullable=False)
        )
        batch_op.create_index(batch_op.f("ix_identity_revocation_whole"), ["whole"])
