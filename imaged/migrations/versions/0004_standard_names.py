"""Standard names for the table of deleted image IDs and the job table."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    """Copy `image_former` to `image_deleted_id`, and rename the job table."""
    # Renaming the table would leave the old constraint name, which SQLite cannot change.
    op.create_table(
        "image_deleted_id",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("deleted_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_image_deleted_id")),
    )
    op.execute(
        "INSERT INTO image_deleted_id (id, deleted_us) SELECT id, deleted_us FROM image_former"
    )
    op.drop_table("image_former")

    op.drop_index("ix_image_work_subject_id", "image_work")
    op.rename_table("image_work", "image_job")
    op.create_index("ix_image_job_subject_id", "image_job", ["subject_id"])
    if op.get_bind().dialect.name == "postgresql":  # SQLite cannot rename a constraint.
        op.execute("ALTER TABLE image_job RENAME CONSTRAINT pk_image_work TO pk_image_job")
