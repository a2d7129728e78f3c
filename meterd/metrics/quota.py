"""How much a project may have of what users can make without end: metrics, and resources with all that they ever were."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.sql import rows
from core.sql.database import Connection
from meterd import tables
from meterd.metrics.fault import MetricFault

ROWS_MAX = 20_000
UNLIMITED = frozenset({"admin", "service"})  # who measures the whole cloud


async def check(db: Connection, call: ApiRequest) -> None:
    """Raises 413 when the caller's project has as much as it may; one request more than that is let through."""
    identity = call.identity
    if UNLIMITED & set(identity.roles):
        return
    for table, what in ((tables.metric, "metrics"), (tables.resource, "revisions of resources")):
        mine = table.c.creator_project_id == identity.project_id
        if not identity.project_id:
            mine &= table.c.creator_user_id == identity.user_id
        if await rows.count(db, table, mine) >= ROWS_MAX:
            raise MetricFault(413, f"A project has at most {ROWS_MAX} {what}: remove some")
