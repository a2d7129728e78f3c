"""Owner identity for console tokens, and an index to find undeleted servers."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    """Add the `identity` column and index servers by project and deletion time."""
    with op.batch_alter_table("compute_console", schema=None) as batch_op:
        batch_op.add_column(sa.Column("identity", sa.JSON(), server_default="{}", nullable=False))
    with op.batch_alter_table("compute_server", schema=None) as batch_op:
        batch_op.drop_index(batch_op.f("ix_compute_server_project_id"))
        batch_op.create_index(
            batch_op.f("ix_compute_server_project_id_deleted_us"), ["project_id", "deleted_us"]
        )
