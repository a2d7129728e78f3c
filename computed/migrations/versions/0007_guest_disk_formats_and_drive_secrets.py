"""File systems of ephemeral and swap disks, and the secrets on config drives."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"


def upgrade() -> None:
    """Add the columns `compute_disk.filesystem` and `compute_server.drive_secrets`.

    Existing disks get a NULL `filesystem`, so they are never formatted.
    """
    op.add_column("compute_disk", sa.Column("filesystem", sa.JSON(), nullable=True))
    op.add_column("compute_server", sa.Column("drive_secrets", sa.JSON(), nullable=True))
