"""Service-generated volume names for images, and a table of deleted image IDs.

Previously a volume had the same name as its image. Queued images get no volume, even if one with
their name exists.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    """Add the `image_former` table and the `volume_id` column."""
    op.create_table(
        "image_former",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("deleted_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_image_former")),
    )
    with op.batch_alter_table("image_image", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("volume_id", sa.String(length=64), nullable=False, server_default="")
        )
    op.execute("UPDATE image_image SET volume_id = id WHERE status <> 'queued'")
