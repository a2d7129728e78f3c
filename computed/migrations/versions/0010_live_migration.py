"""The state of live migrations."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0010"
down_revision = "0009"


def upgrade() -> None:
    """Add `compute_migration.live`, and an index that finds the migrations in progress."""
    op.add_column("compute_migration", sa.Column("live", sa.JSON(), nullable=True))
    op.create_index("ix_compute_migration_status", "compute_migration", ["status"])
