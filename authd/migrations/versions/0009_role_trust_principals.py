"""Storage of the resolved principals in each IAM role's trust policy."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"


def upgrade() -> None:
    """Add the `trusted` column."""
    with op.batch_alter_table("identity_account_member", schema=None) as batch_op:
        batch_op.add_column(sa.Column("trusted", sa.JSON(), server_default="{}", nullable=False))
