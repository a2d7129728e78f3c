"""The length of disk serial numbers, which name the links in a guest's `/dev/disk/by-id`."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0008"
down_revision = "0007"


def upgrade() -> None:
    """Add `compute_disk.serial_chars`, the length of the serial number that a guest sees.

    Existing disks get 20, so that their serial numbers do not change.
    """
    op.add_column("compute_disk", sa.Column("serial_chars", sa.Integer(), nullable=True))
    op.execute("UPDATE compute_disk SET serial_chars = 20")
