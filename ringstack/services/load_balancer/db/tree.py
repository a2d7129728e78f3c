"""A load balancer with all rows below it."""

from __future__ import annotations

from typing import Any, NamedTuple

from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from ringstack.services.load_balancer.tables import tree as tables

# In the order of the fields of `Tree`.
CHILD_TABLES: tuple[Table[Any], ...] = (
    tables.listener,
    tables.pool,
    tables.member,
    tables.healthmonitor,
    tables.l7policy,
    tables.l7rule,
)


class Tree(NamedTuple):
    """A load balancer and its resources, oldest first, including those in `PENDING_DELETE`."""

    loadbalancer: tables.LoadBalancerRow
    listeners: list[tables.ListenerRow]
    pools: list[tables.PoolRow]
    members: list[tables.MemberRow]
    healthmonitors: list[tables.HealthMonitorRow]
    l7policies: list[tables.L7PolicyRow]
    l7rules: list[tables.L7RuleRow]


async def load_tree(db: Connection, balancer: tables.LoadBalancerRow) -> Tree:
    """Return a load balancer's tree."""
    children = [
        await rows.filter_in(db, table, "loadbalancer_id", [balancer["id"]], "created_us", "id")
        for table in CHILD_TABLES
    ]
    return Tree(balancer, *children)
