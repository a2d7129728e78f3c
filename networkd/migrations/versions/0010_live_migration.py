"""The additional hosts of ports whose servers are live-migrated."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0010"
down_revision = "0009"


def upgrade() -> None:
    """Add the migration target and former hosts to ports, and the applied migrations to hosts."""
    op.add_column(
        "network_port",
        sa.Column("migrating_to", sa.String(length=255), nullable=False, server_default=""),
    )
    op.create_index("ix_network_port_migrating_to", "network_port", ["migrating_to"])
    op.add_column(
        "network_port", sa.Column("former_hosts", sa.Text(), nullable=False, server_default="")
    )
    op.add_column(
        "network_host", sa.Column("migrating_ports", sa.JSON(), nullable=False, server_default="{}")
    )
