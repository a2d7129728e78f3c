"""Add a change log, so that a host's state is rebuilt only after a relevant change."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    """Create the `network_change` table."""
    op.create_table(
        "network_change",
        sa.Column("number", sa.BigInteger(), nullable=False),
        sa.Column("things", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("number", name=op.f("pk_network_change")),
    )
