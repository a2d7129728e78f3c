"""Index for finding a stack's last event without a scan."""

from __future__ import annotations

from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Create the index on stack ID and event number."""
    op.create_index("ix_stack_event_stack_id_number", "stack_event", ["stack_id", "number"])
