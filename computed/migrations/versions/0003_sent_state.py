"""Storage for the state sent to each host and for each host's unknown guests."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"


def upgrade() -> None:
    """Create `compute_told`, which records the servers and devices sent to each host.

    Also add the host columns `version` and `strangers` (unknown guests), and delete jobs of
    obsolete kinds.
    """
    op.create_table(
        "compute_told",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("host", sa.String(length=255), nullable=False),
        sa.Column("server_id", sa.String(length=64), nullable=False),
        sa.Column("devices", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_compute_told")),
        sa.UniqueConstraint("host", "server_id", name=op.f("uq_compute_told_host_server_id")),
    )
    with op.batch_alter_table("compute_host", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("version", sa.String(length=64), server_default="", nullable=False)
        )
        batch_op.add_column(sa.Column("strangers", sa.JSON(), server_default="[]", nullable=False))
    # These job kinds are obsolete, because their work now happens in the request's transaction.
    op.execute("DELETE FROM compute_work WHERE kind IN ('nic.refresh', 'image.remove')")
