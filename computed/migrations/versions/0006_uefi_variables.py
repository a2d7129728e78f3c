"""Storage for UEFI variables, so that they follow a server between hosts."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Create the `compute_firmware` table."""
    op.create_table(
        "compute_firmware",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("variables", sa.LargeBinary(), nullable=False),
        sa.ForeignKeyConstraint(
            ["id"],
            ["compute_server.id"],
            name=op.f("fk_compute_firmware_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_compute_firmware")),
    )
