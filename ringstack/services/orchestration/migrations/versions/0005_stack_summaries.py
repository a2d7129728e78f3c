"""Summary and size columns, so that listings need not load large templates."""

from __future__ import annotations

import json

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    """Add the `brief` and `size_bytes` columns, and fill `brief` for existing stacks."""
    with op.batch_alter_table("stack_stack", schema=None) as batch_op:
        batch_op.add_column(sa.Column("brief", sa.JSON(), server_default="{}", nullable=False))
    for name in ("stack_snapshot", "stack_change_set"):
        with op.batch_alter_table(name, schema=None) as batch_op:
            size = sa.Column("size_bytes", sa.BigInteger(), server_default="0", nullable=False)
            batch_op.add_column(size)
    stack = sa.table(
        "stack_stack",
        sa.column("id", sa.String),
        sa.column("wanted", sa.JSON),
        sa.column("brief", sa.JSON),
    )
    db = op.get_bind()
    for name in db.execute(sa.select(stack.c.id)).scalars().all():
        definition = db.execute(sa.select(stack.c.wanted).where(stack.c.id == name)).scalar_one()
        definition = json.loads(definition) if isinstance(definition, str) else definition
        template = definition.get("template") or {}
        description = template.get("description") or template.get("Description") or ""
        brief = {
            "description": str(description),
            "imports": sorted(definition.get("imports") or {}),
        }
        db.execute(sa.update(stack).where(stack.c.id == name).values(brief=brief))
