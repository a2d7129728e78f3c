"""Networking quotas of projects."""

from __future__ import annotations

from collections.abc import Mapping

import sqlalchemy as sa

from core.errors import OverQuota
from core.sql.database import Connection
from core.sql.quota import Quota
from networkd.fault import NetworkFault
from networkd.tables import network, port, quota, router, security_group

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


def _over_quota(error: OverQuota) -> NetworkFault:
    return NetworkFault(409, "OverQuota", f"Quota exceeded for resources: {[error.resource]}.")


QUOTA = Quota(quota, DEFAULTS, TABLES, translate=_over_quota)


async def check(db: Connection, project_id: str, resource: str, more: int = 1) -> None:
    """Raise a 409 fault (OverQuota) unless the project may create `more` resources."""
    if project_id:
        await QUOTA.check(db, project_id, {resource: more})
