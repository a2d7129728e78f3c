"""Standard name for the job table."""

from __future__ import annotations

from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    """Rename `block_work` with its index and primary key."""
    op.drop_index("ix_block_work_subject_id", "block_work")
    op.rename_table("block_work", "block_job")
    op.create_index("ix_block_job_subject_id", "block_job", ["subject_id"])
    if op.get_bind().dialect.name == "postgresql":  # SQLite cannot rename a constraint.
        op.execute("ALTER TABLE block_job RENAME CONSTRAINT pk_block_work TO pk_block_job")
