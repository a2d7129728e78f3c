"""Table that tracks which images are server backups.

Backups created before this revision are not counted in rotation.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Create the `compute_backup` table."""
    op.create_table(
        "compute_backup",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("server_id", sa.String(length=64), nullable=False),
        sa.Column("project_id", sa.String(length=64), nullable=False),
        sa.Column("kind", sa.String(length=255), nullable=False),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["server_id"],
            ["compute_server.id"],
            name=op.f("fk_compute_backup_server_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_compute_backup")),
    )
    with op.batch_alter_table("compute_backup", schema=None) as batch_op:
        batch_op.create_index(
            batch_op.f("ix_compute_backup_server_id"), ["server_id"], unique=False
        )
