"""Ordering of an application credential's access rules."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Add the `position` column."""
    with op.batch_alter_table("identity_application_credential_rule", schema=None) as batch_op:
        batch_op.add_column(
            sa.Column("position", sa.BigInteger(), server_default="0", nullable=False)
        )
