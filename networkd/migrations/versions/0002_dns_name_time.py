"""Record when each port got its DNS name.

On a shared network, a name belongs to the port that had it first.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Add `named_us` to ports, initialised from the creation time."""
    with op.batch_alter_table("network_port", schema=None) as batch_op:
        batch_op.add_column(sa.Column("named_us", sa.BigInteger(), nullable=True))
    op.execute("UPDATE network_port SET named_us = created_us")
    with op.batch_alter_table("network_port", schema=None) as batch_op:
        batch_op.alter_column("named_us", existing_type=sa.BigInteger(), nullable=False)
