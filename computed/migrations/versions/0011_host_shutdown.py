"""The time of each host's latest clean shutdown."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"


def upgrade() -> None:
    """Add the column `compute_host.shutdown_us`."""
    column = sa.Column("shutdown_us", sa.BigInteger(), nullable=False, server_default="0")
    op.add_column("compute_host", column)
