"""Add `placed` to volumes and `volume_id` to unmanaged volumes.

`placed` is false for a volume that no backend could hold.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"


def upgrade() -> None:
    """Apply the migration."""
    with op.batch_alter_table("block_volume", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("placed", sa.Boolean(), server_default=sa.true(), nullable=False)
        )
    with op.batch_alter_table("block_unmanaged", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("volume_id", sa.String(length=64), server_default="", nullable=False)
        )
