"""The operating status, which follows from the configuration and from the members' health."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.load_balancer.db.tree import CHILD_TABLES, Tree, load_tree
from ringstack.services.load_balancer.tables.tree import ResourceRow, loadbalancer

ONLINE, OFFLINE, DEGRADED, ERROR = "ONLINE", "OFFLINE", "DEGRADED", "ERROR"
DRAINING, NO_MONITOR = "DRAINING", "NO_MONITOR"
REPORTED = (ONLINE, ERROR, DRAINING)  # The statuses that a host reports for a monitored member.


async def refresh(db: Connection, balancer_id: str) -> None:
    """Store the operating status of a load balancer and of each resource below it."""
    if (balancer := await rows.by_id(db, loadbalancer, balancer_id)) is None:
        return
    tree = await load_tree(db, balancer)
    statuses = operating_statuses(tree)
    groups: list[Sequence[ResourceRow]] = [[balancer], *tree[1:]]
    for table, group in zip((loadbalancer, *CHILD_TABLES), groups, strict=True):
        for row in group:
            if row["operating_status"] != statuses[row["id"]]:
                await rows.update(db, table, row["id"], {"operating_status": statuses[row["id"]]})


def operating_statuses(tree: Tree) -> dict[str, str]:
    """Return the operating status of each resource of a tree, by ID."""
    simple: list[ResourceRow] = [*tree.healthmonitors, *tree.l7policies, *tree.l7rules]
    statuses = {row["id"]: ONLINE if _is_enabled(row) else OFFLINE for row in simple}
    is_running = _is_enabled(tree.loadbalancer)
    pools_by_listener = {
        row["id"]: {row["default_pool_id"]}
        for row in tree.listeners
        if is_running and _is_enabled(row)
    }
    for policy in filter(_is_enabled, tree.l7policies):
        pools_by_listener.get(policy["listener_id"], set()).add(policy["redirect_pool_id"])
    linked = {pool_id for pool_ids in pools_by_listener.values() for pool_id in pool_ids}
    serving = {row["id"] for row in tree.pools if row["id"] in linked and _is_enabled(row)}
    monitored = {row["pool_id"] for row in tree.healthmonitors if _is_enabled(row)}
    health: dict[str, list[str]] = {row["id"]: [] for row in tree.pools}
    for member in tree.members:
        pool_id, status = member["pool_id"], member["operating_status"]
        if member["admin_state_up"] and pool_id not in monitored:
            status = NO_MONITOR
        elif not (member["admin_state_up"] and pool_id in serving and status in REPORTED):
            status = OFFLINE
        statuses[member["id"]] = status
        health[pool_id].append(status)
    for pool_id, members in health.items():
        statuses[pool_id] = _summarize(members) if pool_id in serving else OFFLINE
    for row in tree.listeners:
        pool_ids = pools_by_listener.get(row["id"])
        pools = [statuses[pool_id] for pool_id in pool_ids or () if pool_id]
        statuses[row["id"]] = OFFLINE if pool_ids is None else _summarize(pools)
    listeners = [statuses[row["id"]] for row in tree.listeners]
    return statuses | {tree.loadbalancer["id"]: _summarize(listeners) if is_running else OFFLINE}


def _is_enabled(row: ResourceRow) -> bool:
    return row["admin_state_up"] and row["provisioning_status"] != "PENDING_CREATE"


def _summarize(statuses: Iterable[str]) -> str:
    enabled = set(statuses) - {OFFLINE}
    if enabled == {ERROR}:
        return ERROR
    return DEGRADED if enabled & {ERROR, DEGRADED} else ONLINE
