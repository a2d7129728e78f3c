"""Make deletion on hosts explicit, and tie the quarantine to change numbers.

An address stays quarantined until its host has applied the change that removed it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Create `network_told`, which records the ports and routers that were sent to each host.

    Add `network_host.kept`, the ports that a host still runs although the database has no record of
    them. Replace `network_quarantine.version` with `number`, the position in the change log at
    which the address was quarantined.
    """
    op.create_table(
        "network_told",
        sa.Column("host", sa.String(length=255), nullable=False),
        sa.Column("thing_id", sa.String(length=64), nullable=False),
        sa.PrimaryKeyConstraint("host", "thing_id", name=op.f("pk_network_told")),
    )
    with op.batch_alter_table("network_quarantine", schema=None) as batch_op:
        batch_op.add_column(sa.Column("number", sa.BigInteger(), nullable=True))
        batch_op.drop_column("version")
    with op.batch_alter_table("network_host", schema=None) as batch_op:
        batch_op.add_column(sa.Column("kept", sa.JSON(), nullable=True))
    op.execute("UPDATE network_quarantine SET number = 0")
    op.execute("UPDATE network_host SET kept = '{}'")
    with op.batch_alter_table("network_quarantine", schema=None) as batch_op:
        batch_op.alter_column("number", existing_type=sa.BigInteger(), nullable=False)
    with op.batch_alter_table("network_host", schema=None) as batch_op:
        batch_op.alter_column("kept", existing_type=sa.JSON(), nullable=False)
