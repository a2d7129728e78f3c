"""The creator of a volume transfer. A transfer ends when its creator loses access."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Add `user_id`. Existing transfers belong to their project alone."""
    op.add_column(
        "block_transfer",
        sa.Column("user_id", sa.String(length=64), nullable=False, server_default=""),
    )
