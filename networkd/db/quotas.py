"""Project quotas: limits, usage and the check inside the creating transaction.

Usage is counted from the rows, so it cannot drift. Writers are serialised, so two requests cannot
both take the last unit of a quota. A limit of -1 means unlimited.
"""

from __future__ import annotations

from collections.abc import Mapping

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.fault import over_quota
from networkd.tables import network, port, quota, router, security_group

LIMITS = quota.quota
DEFAULTS: Mapping[str, int] = {
    "network": 100,
    "subnet": 100,
    "subnetpool": -1,
    "port": 500,
    "router": 10,
    "floatingip": 50,
    "security_group": 10,
    "security_group_rule": 100,
}
TABLES: Mapping[str, sa.Table] = {
    "network": network.network,
    "subnet": network.subnet,
    "subnetpool": network.subnetpool,
    "port": port.port,
    "router": router.router,
    "floatingip": router.floatingip,
    "security_group": security_group.security_group,
    "security_group_rule": security_group.security_group_rule,
}


async def get_limits(db: Connection, project_id: str) -> dict[str, int]:
    """Return a project's limits by resource, including defaults."""
    overrides = await rows.filter_in(db, LIMITS, "project_id", [project_id])
    return {**DEFAULTS, **{row["resource"]: row["hard_limit"] for row in overrides}}


async def get_usage(db: Connection, project_id: str) -> dict[str, int]:
    """Return a project's usage of each resource."""
    return {
        name: await rows.count(db, table, table.c.project_id == project_id)
        for name, table in TABLES.items()
    }


async def check(db: Connection, project_id: str, resource: str, more: int = 1) -> None:
    """Raise a 409 fault (OverQuota) unless the project may create `more` resources."""
    if not project_id:
        return
    limit = (await get_limits(db, project_id))[resource]
    table = TABLES[resource]
    if limit >= 0 and await rows.count(db, table, table.c.project_id == project_id) + more > limit:
        raise over_quota(resource)
