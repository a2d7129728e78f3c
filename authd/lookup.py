"""Row lookups that raise the Identity API's faults."""

from __future__ import annotations

from core.api.fault import not_found
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import R, Table


async def get_or_404(db: Connection, table: Table[R], kind: str, row_id: str) -> R:
    """Return the row with this ID, or raise a 404 Fault that names the resource type `kind`."""
    row = await rows.by_id(db, table, row_id)
    if row is None:
        raise not_found(kind, row_id)
    return row
