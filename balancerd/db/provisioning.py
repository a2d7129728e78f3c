"""The provisioning status: a change is pending until the load balancer's host has applied it."""

from __future__ import annotations

from typing import Any

from balancerd.db import operating
from balancerd.db.tree import CHILD_TABLES
from balancerd.service import Service
from balancerd.tables.tree import LoadBalancerRow, loadbalancer
from core.sql import rows
from core.sql.database import Connection

ACTIVE, ERROR = "ACTIVE", "ERROR"
PENDING_CREATE, PENDING_UPDATE = "PENDING_CREATE", "PENDING_UPDATE"
PENDING_DELETE = "PENDING_DELETE"
PENDING = (PENDING_CREATE, PENDING_UPDATE, PENDING_DELETE)


async def begin_change(
    db: Connection, service: Service, balancer: LoadBalancerRow, status: str = PENDING_UPDATE
) -> None:
    """Give a load balancer a new version and a pending status, after its rows have changed."""
    changes: Any = {
        "version": loadbalancer.c.version + 1,
        "provisioning_status": status,
        "updated_us": service.now_us(),
    }
    await rows.update(db, loadbalancer, balancer["id"], changes)


async def begin_failover(db: Connection, service: Service, balancer: LoadBalancerRow) -> None:
    """Restart a load balancer, on another host if there is one."""
    await begin_change(db, service, balancer)


async def finish_change(
    db: Connection, service: Service, balancer: LoadBalancerRow, *, failed: bool = False
) -> None:
    """End the pending change of a load balancer, whose host has reported its current version.

    Rows in `PENDING_DELETE` are deleted. Other pending rows become `ACTIVE`, or `ERROR` if the host
    has `failed` to apply the version.
    """
    if balancer["provisioning_status"] == PENDING_DELETE:
        await purge(db, service, balancer)
        return
    changes: Any = {
        "provisioning_status": ERROR if failed else ACTIVE,
        "updated_us": service.now_us(),
    }
    for table in CHILD_TABLES:
        in_tree, status = table.c.loadbalancer_id == balancer["id"], table.c.provisioning_status
        await rows.delete(db, table, in_tree, status == PENDING_DELETE)
        await rows.update_where(db, table, changes, in_tree, status != ACTIVE)
    await rows.update(
        db, loadbalancer, balancer["id"], {**changes, "applied_version": balancer["version"]}
    )
    if not failed:
        await operating.refresh(db, balancer["id"])


async def purge(db: Connection, service: Service, balancer: LoadBalancerRow) -> None:
    """Delete a load balancer's rows, and delete or release its VIP port."""
    await rows.delete(db, loadbalancer, loadbalancer.c.id == balancer["id"])
    port_id, device_id = balancer["vip_port_id"], vip_device_id(balancer["id"])
    if balancer["owns_vip_port"]:
        await service.networks.delete_port(db, port_id, device_id)
    else:
        await service.networks.release_port(db, port_id, device_id, released=True)


def vip_device_id(balancer_id: str) -> str:
    """Return the `device_id` of a load balancer's VIP port."""
    return f"lb-{balancer_id}"
