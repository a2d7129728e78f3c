"""Standard names for columns."""

from __future__ import annotations

from alembic import op

revision = "0010"
down_revision = "0009"


def upgrade() -> None:
    """Rename two columns and an index."""
    op.alter_column("identity_credential", "sealed", new_column_name="encrypted_blob")
    # Batch mode would recreate the table on SQLite and could reuse revocation numbers.
    op.drop_index(op.f("ix_identity_revocation_whole"), table_name="identity_revocation")
    op.alter_column("identity_revocation", "whole", new_column_name="parent")
    op.create_index(op.f("ix_identity_revocation_parent"), "identity_revocation", ["parent"])
