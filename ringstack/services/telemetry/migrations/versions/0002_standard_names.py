"""Standard names for the lease table, the job table and the resource of a usage record."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"

TABLES = {"meter_turn": "meter_periodic_lease", "meter_alarm_work": "meter_alarm_job"}


def upgrade() -> None:
    """Rename two tables and `meter_usage.thing_id`, with their indexes and primary keys."""
    op.drop_index("ix_meter_alarm_work_subject_id", "meter_alarm_work")
    for old, new in TABLES.items():
        op.rename_table(old, new)
        if op.get_bind().dialect.name == "postgresql":  # SQLite cannot rename a constraint.
            op.execute(sa.text(f"ALTER TABLE {new} RENAME CONSTRAINT pk_{old} TO pk_{new}"))
    op.create_index("ix_meter_alarm_job_subject_id", "meter_alarm_job", ["subject_id"])

    op.drop_index("ix_meter_usage_kind_thing_id", "meter_usage")
    op.alter_column("meter_usage", "thing_id", new_column_name="resource_id")
    op.create_index("ix_meter_usage_kind_resource_id", "meter_usage", ["kind", "resource_id"])
