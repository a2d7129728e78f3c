"""Add the address quarantine, and enforce uniqueness rules in the database."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    """Create the quarantine table and unique constraints, and drop the notice table."""
    op.drop_table(
        "network_notice"
    )  # Compute is now notified in the transaction that changes an address.
    op.create_table(
        "network_quarantine",
        sa.Column("subnet_id", sa.String(length=64), nullable=False),
        sa.Column("address", sa.String(length=64), nullable=False),
        sa.Column("port_id", sa.String(length=64), nullable=False),
        sa.Column("host", sa.String(length=255), nullable=False),
        sa.Column("version", sa.String(length=64), nullable=False),
        sa.ForeignKeyConstraint(
            ["host"],
            ["network_host.host"],
            name=op.f("fk_network_quarantine_host"),
            ondelete="CASCADE",
        ),
        sa.ForeignKeyConstraint(
            ["subnet_id"],
            ["network_subnet.id"],
            name=op.f("fk_network_quarantine_subnet_id"),
            ondelete="CASCADE",
        ),
        sa.PrimaryKeyConstraint("subnet_id", "address", name=op.f("pk_network_quarantine")),
    )
    with op.batch_alter_table("network_quarantine", schema=None) as batch_op:
        batch_op.create_index(batch_op.f("ix_network_quarantine_host"), ["host"], unique=False)

    with op.batch_alter_table("network_floatingip", schema=None) as batch_op:
        batch_op.create_unique_constraint(
            batch_op.f("uq_network_floatingip_floating_network_id_floating_ip_address"),
            ["floating_network_id", "floating_ip_address"],
        )
        batch_op.create_unique_constraint(
            "uq_network_floatingip_inside", ["port_id", "fixed_ip_address", "floating_network_id"]
        )

    with op.batch_alter_table("network_port", schema=None) as batch_op:
        batch_op.create_index(
            "uq_network_port_dhcp",
            ["network_id", "device_id"],
            unique=True,
            sqlite_where=sa.text("device_owner = 'network:dhcp'"),
            postgresql_where=sa.text("device_owner = 'network:dhcp'"),
        )

    with op.batch_alter_table("network_security_group", schema=None) as batch_op:
        batch_op.create_index(
            "uq_network_security_group_default",
            ["project_id"],
            unique=True,
            sqlite_where=sa.text("is_default"),
            postgresql_where=sa.text("is_default"),
        )
