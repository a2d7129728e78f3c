"""Column that marks a software config as structured."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"


def upgrade() -> None:
    """Add the `structured` column to software configs."""
    with op.batch_alter_table("stack_config", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("structured", sa.Boolean(), server_default=sa.false(), nullable=False)
        )
