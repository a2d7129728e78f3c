"""Standard names for tables and columns."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"

RENAMED_COLUMNS = (
    ("network_change", "things", "resource_ids"),
    ("network_host", "kept", "retained"),
    ("network_host", "seen_us", "heartbeat_us"),
    ("network_port", "named_us", "dns_name_set_us"),
)


def upgrade() -> None:
    """Rename columns in place, and copy `network_told` to `network_sent_state`."""
    for table, old_name, new_name in RENAMED_COLUMNS:
        op.alter_column(table, old_name, new_column_name=new_name)

    # Renaming the table would leave the old constraint name, which SQLite cannot change.
    op.create_table(
        "network_sent_state",
        sa.Column("host", sa.String(length=255), nullable=False),
        sa.Column("resource_id", sa.String(length=64), nullable=False),
        sa.PrimaryKeyConstraint("host", "resource_id", name=op.f("pk_network_sent_state")),
    )
    op.execute(
        "INSERT INTO network_sent_state (host, resource_id) SELECT host, thing_id FROM network_told"
    )
    op.drop_table("network_told")
