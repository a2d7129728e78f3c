"""Add a sortable packed form of addresses, and index ports by network and host."""

from __future__ import annotations

import ipaddress

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"

ADDRESS = sa.table("network_address", sa.column("address"), sa.column("packed"))


def upgrade() -> None:
    """Add and fill the `packed` column, and replace the port index."""
    with op.batch_alter_table("network_address", schema=None) as batch_op:
        batch_op.add_column(sa.Column("packed", sa.String(length=64), nullable=True))
    connection = op.get_bind()
    texts = connection.execute(sa.select(ADDRESS.c.address).distinct()).scalars().all()
    packed = [{"text": text, "octets": ipaddress.ip_address(text).packed.hex()} for text in texts]
    if packed:
        statement = sa.update(ADDRESS).where(ADDRESS.c.address == sa.bindparam("text"))
        connection.execute(statement.values(packed=sa.bindparam("octets")), packed)
    with op.batch_alter_table("network_address", schema=None) as batch_op:
        batch_op.alter_column("packed", existing_type=sa.String(length=64), nullable=False)
        batch_op.create_unique_constraint(
            batch_op.f("uq_network_address_subnet_id_packed"), ["subnet_id", "packed"]
        )
    with op.batch_alter_table("network_port", schema=None) as batch_op:
        batch_op.drop_index(batch_op.f("ix_network_port_network_id"))
        batch_op.create_index(
            batch_op.f("ix_network_port_network_id_host"), ["network_id", "host"], unique=False
        )
