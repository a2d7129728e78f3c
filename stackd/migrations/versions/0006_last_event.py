"""A stack's last event is found without reading all others."""

from __future__ import annotations

from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Make the change."""
    op.create_index("ix_stack_event_stack_id_number", "stack_event", ["stack_id", "number"])
