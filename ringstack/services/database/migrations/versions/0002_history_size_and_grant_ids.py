"""The size of an instance's history, the position of its tombstones, and the IDs of grants."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Add three columns, and exempt existing projects from the quota, which deletes history."""
    for table, name, kind, default in (
        ("database_instance", "history_bytes", sa.BigInteger(), "0"),
        ("database_instance", "tombstone_position", sa.BigInteger(), "-1"),
        ("database_user", "grant_ids", sa.JSON(), "{}"),
    ):
        op.add_column(table, sa.Column(name, kind, server_default=default, nullable=False))
    op.execute(
        "INSERT INTO database_quota (project_id, resource, hard_limit) "
        "SELECT DISTINCT project_id, 'history', -1 FROM database_instance"
    )
