"""Store the MTUs that hosts report for traffic between them."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"


def upgrade() -> None:
    """Add the `mtus` column to hosts."""
    with op.batch_alter_table("network_host", schema=None) as batch_op:
        batch_op.add_column(sa.Column("mtus", sa.JSON(), nullable=True))
    op.execute("UPDATE network_host SET mtus = '{}'")
    with op.batch_alter_table("network_host", schema=None) as batch_op:
        batch_op.alter_column("mtus", existing_type=sa.JSON(), nullable=False)
