"""Standard names for stack and resource columns, and for the job table."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"

COLUMNS = (
    ("stack_stack", "wanted", "definition"),
    ("stack_stack", "former", "previous_definition"),
    ("stack_stack", "brief", "summary"),
    ("stack_stack", "begun_us", "started_us"),
    ("stack_resource", "kind", "resolved_type"),
    ("stack_resource", "needs", "requires"),
)


def upgrade() -> None:
    """Rename the columns, and rename `stack_work` with its index and primary key."""
    for table, old, new in COLUMNS:
        op.alter_column(table, old, new_column_name=new)
    op.drop_index("ix_stack_work_subject_id", "stack_work")
    op.rename_table("stack_work", "stack_job")
    op.create_index("ix_stack_job_subject_id", "stack_job", ["subject_id"])
    if op.get_bind().dialect.name == "postgresql":  # SQLite cannot rename a constraint.
        op.execute(sa.text("ALTER TABLE stack_job RENAME CONSTRAINT pk_stack_work TO pk_stack_job"))
