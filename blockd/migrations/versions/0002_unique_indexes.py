"""Add unique indexes.

They cover a volume's library ID, a snapshot's pin, and the single attachment of a non-multiattach
volume.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Apply the migration.

    Existing attachments are not backfilled, because the code that adds an attachment also checks
    them.
    """
    with op.batch_alter_table("block_attachment") as table:
        table.add_column(sa.Column("sole_volume_id", sa.String(length=64), nullable=True))
        table.create_index("ix_block_attachment_sole_volume_id", ["sole_volume_id"], unique=True)
    with op.batch_alter_table("block_snapshot") as table:
        table.create_index(
            "ix_block_snapshot_engine_id_engine_snapshot_id",
            ["engine_id", "engine_snapshot_id"],
            unique=True,
        )
    with op.batch_alter_table("block_volume") as table:
        table.create_index("ix_block_volume_engine_id", ["engine_id"], unique=True)
