"""Quarantine an address separately for each host that it has left."""

from __future__ import annotations

from alembic import op

revision = "0008"
down_revision = "0007"


def upgrade() -> None:
    """Add the host to the primary key of the quarantine table."""
    name = op.f("pk_network_quarantine")
    with op.batch_alter_table("network_quarantine", schema=None) as batch_op:
        batch_op.drop_constraint(name, type_="primary")
        batch_op.create_primary_key(name, ["subnet_id", "address", "host"])
