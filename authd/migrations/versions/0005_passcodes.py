"""Table for used and failed one-time passwords."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    """Create the passcode table."""
    op.create_table(
        "identity_passcode",
        sa.Column("id", sa.String(length=64), nullable=False),
        sa.Column("used_window", sa.BigInteger(), nullable=False),
        sa.Column("failed_count", sa.BigInteger(), nullable=False),
        sa.Column("failed_us", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(
            ["id"], ["identity_user.id"], name=op.f("fk_identity_passcode_id"), ondelete="CASCADE"
        ),
        sa.PrimaryKeyConstraint("id", name=op.f("pk_identity_passcode")),
    )
