"""Removal of the per-host console address, since the API serves consoles."""

from __future__ import annotations

from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    """Drop `compute_host.console`."""
    with op.batch_alter_table("compute_host", schema=None) as batch_op:
        batch_op.drop_column("console")
