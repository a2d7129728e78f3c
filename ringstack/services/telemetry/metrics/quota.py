"""Per-project quota on metrics and resource revisions."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.errors import OverQuota
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import check_limits
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics.fault import MetricFault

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
        used = await rows.count(db, table, created_by_caller)
        check_limits({label: ROWS_MAX}, {label: used}, {label: 1}, _over_quota)


def _over_quota(error: OverQuota) -> MetricFault:
    message = f"A project can have at most {error.limit} {error.resource}: delete some first"
    return MetricFault(413, message)
