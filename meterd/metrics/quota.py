"""Per-project quota on metrics and resource revisions."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.sql import rows
from core.sql.database import Connection
from meterd import tables
from meterd.metrics.fault import MetricFault

ROWS_MAX = 20_000
UNLIMITED = frozenset({"admin", "service"})  # Roles that meter the whole cloud are exempt.


async def check(db: Connection, call: ApiRequest) -> None:
    """Raise Fault 413 if the caller's project has reached a quota.

    A single request can exceed the quota, because only existing rows are counted.
    """
    identity = call.identity
    if UNLIMITED & set(identity.roles):
        return
    for table, label in ((tables.metric, "metrics"), (tables.resource, "resource revisions")):
        created_by_caller = table.c.creator_project_id == identity.project_id
        if not identity.project_id:
            created_by_caller &= table.c.creator_user_id == identity.user_id
        if await rows.count(db, table, created_by_caller) >= ROWS_MAX:
            raise MetricFault(
                413, f"A project can have at most {ROWS_MAX} {label}: delete some first"
            )
