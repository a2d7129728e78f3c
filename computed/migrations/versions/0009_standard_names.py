"""Standard names for tables and columns."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"

RENAMED_COLUMNS = (
    ("compute_host", "seen_us", "heartbeat_us"),
    ("compute_host", "strangers", "unknown_guests"),
    ("compute_nic", "asked", "requested"),
    ("compute_nic", "made", "owns_port"),
    ("compute_server", "orders", "commands"),
    ("compute_server", "order_number", "command_number"),
    ("compute_server", "seen", "observed"),
    ("compute_server", "seen_fault", "observed_fault"),
    ("compute_server", "seen_order", "observed_command"),
    ("compute_server", "seen_power", "observed_power"),
    ("compute_server", "seen_vnc", "observed_vnc"),
)


def upgrade() -> None:
    """Rename columns and the job table in place, and copy two tables to their new names."""
    for table, old_name, new_name in RENAMED_COLUMNS:
        op.alter_column(table, old_name, new_column_name=new_name)

    # Renaming a table would leave the old constraint names, which SQLite cannot change.
    op.create_table(
        "compute_sent_state",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("host", sa.String(length=255), nullable=False),
        sa.Column("server_id", sa.String(length=64), nullable=False),
        sa.Column("devices", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_compute_sent_state")),
        sa.UniqueConstraint("host", "server_id", name=op.f("uq_compute_sent_state_host_server_id")),
    )
    op.execute(
        "INSERT INTO compute_sent_state (id, host, server_id, devices) "
        "SELECT id, host, server_id, devices FROM compute_told"
    )
    op.drop_table("compute_told")

    op.create_table(
        "compute_scheduling_result",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("reasons", sa.JSON(), nullable=False),
        sa.Column("host", sa.String(length=255), nullable=True),
        sa.Column("created_us", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_compute_scheduling_result")),
    )
    op.execute(
        "INSERT INTO compute_scheduling_result (id, reasons, host, created_us) "
        "SELECT id, reasons, host, created_us FROM compute_verdict"
    )
    op.drop_table("compute_verdict")

    op.drop_index("ix_compute_work_subject_id", "compute_work")
    op.rename_table("compute_work", "compute_job")
    op.create_index("ix_compute_job_subject_id", "compute_job", ["subject_id"])
    if op.get_bind().dialect.name == "postgresql":  # SQLite cannot rename a constraint.
        op.execute("ALTER TABLE compute_job RENAME CONSTRAINT pk_compute_work TO pk_compute_job")
