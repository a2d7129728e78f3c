"""The provisioning status: a change is pending until the load balancer's host has applied it."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from core.sql import rows
from core.sql.database import Connection, after_commit
from networkd.contract import BALANCER_PREFIX
from ringstack.services.load_balancer.db import operating, placement
from ringstack.services.load_balancer.db.tree import CHILD_TABLES
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import LoadBalancerRow, loadbalancer, member

log = logging.getLogger("ringstack.balancer")

ACTIVE, ERROR = "ACTIVE", "ERROR"
PENDING_CREATE, PENDING_UPDATE = "PENDING_CREATE", "PENDING_UPDATE"
PENDING_DELETE = "PENDING_DELETE"
PENDING = (PENDING_CREATE, PENDING_UPDATE, PENDING_DELETE)


async def begin_change(
    db: Connection, service: Service, balancer: LoadBalancerRow, status: str = PENDING_UPDATE
) -> None:
    """Send a load balancer's changed rows to its host, or delete it for PENDING_DELETE.

    If no host can run the load balancer, the change ends at once with `ERROR`.

    Raises:
        Fault: Networking cannot attach the load balancer to the subnets of its members.
    """
    if status == PENDING_DELETE:
        # The host stops HAProxy when Networking reports the ports as deleted.
        await rows.delete(db, loadbalancer, loadbalancer.c.id == balancer["id"])
        await service.ports.detach(db, balancer["id"], keep_vip_port=not balancer["owns_vip_port"])
        _wake(db, service, balancer["host"])
        return
    subnet_ids = {
        row["subnet_id"]
        for row in await rows.filter_by(db, member, loadbalancer_id=balancer["id"])
        if row["subnet_id"] and row["provisioning_status"] != PENDING_DELETE
    }
    await service.ports.attach(db, balancer["id"], subnet_ids, balancer["vip_sg_ids"])
    host = balancer["host"] or await placement.choose_host(db, service, balancer)
    await send_to_host(db, service, balancer, host, status)


async def begin_failover(db: Connection, service: Service, balancer: LoadBalancerRow) -> None:
    """Restart a load balancer, on another host if there is one."""
    await rows.update(db, loadbalancer, balancer["id"], {"failovers": balancer["failovers"] + 1})
    host = await placement.choose_host(db, service, balancer) or balancer["host"]
    await send_to_host(db, service, balancer, host, PENDING_UPDATE)


async def send_to_host(
    db: Connection, service: Service, balancer: LoadBalancerRow, host: str | None, status: str
) -> None:
    """Give a load balancer a new version, a pending status and a host, which may be a new one."""
    changes: Any = {
        "version": loadbalancer.c.version + 1,
        "provisioning_status": status,
        "host": host,
        "updated_us": service.now_us(),
    }
    await rows.update(db, loadbalancer, balancer["id"], changes)
    if host is None:
        await finish_change(db, service, balancer, fault=await placement.no_host_reason(db))
        return
    await service.ports.bind(db, balancer["id"], host)
    for name in (balancer["host"], host):
        _wake(db, service, name)


def _wake(db: Connection, service: Service, host: str | None) -> None:
    after_commit(db, f"balancer-host:{host}", partial(service.host_changes.wake, host))


async def finish_change(
    db: Connection, service: Service, balancer: LoadBalancerRow, *, fault: str = ""
) -> None:
    """End the pending change of a load balancer.

    Rows in `PENDING_DELETE` are deleted. Other pending rows become `ACTIVE`, or `ERROR` if there is
    a `fault`. A later success also makes the rows in `ERROR` active.
    """
    if fault:
        log.warning("load balancer %s: %s", balancer["id"], fault)
    changes: Any = {
        "provisioning_status": ERROR if fault else ACTIVE,
        "updated_us": service.now_us(),
    }
    for table in CHILD_TABLES:
        in_tree, status = table.c.loadbalancer_id == balancer["id"], table.c.provisioning_status
        await rows.delete(db, table, in_tree, status == PENDING_DELETE)
        await rows.update_where(db, table, changes, in_tree, status != ACTIVE)
    changes["fault"] = fault
    await rows.update(db, loadbalancer, balancer["id"], changes)
    if not fault:
        await operating.refresh(db, balancer["id"])


def vip_device_id(balancer_id: str) -> str:
    """Return the `device_id` of a load balancer's VIP port."""
    return BALANCER_PREFIX + balancer_id
