"""The background loop that moves load balancers off dead hosts and ends overdue changes."""

from __future__ import annotations

import asyncio
import logging

import sqlalchemy as sa

from core.errors import RingstackError
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.load_balancer.db import placement, provisioning
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import LoadBalancerRow, loadbalancer

log = logging.getLogger("ringstack.balancer")

INTERVAL_S = 3.0
CHANGE_TIMEOUT_US = 60_000_000
ANY_BALANCER = sa.select(loadbalancer.c.id).limit(1)


async def recover_forever(service: Service) -> None:
    """Call `recover` periodically. Any number of API processes may do so."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            await recover(service)
        except RingstackError as error:
            log.warning("failed to check the hosts of load balancers: %s", error.message)


async def recover(service: Service) -> None:
    """Place the load balancers that lack a live host, and fail the changes that are overdue."""
    async with service.database.read() as db:
        if not await rows.fetch_values(db, ANY_BALANCER):
            return
        surviving = await service.ports.surviving_hosts(db)
        statement = sa.select(loadbalancer).where(
            sa.func.coalesce(loadbalancer.c.host, "").not_in(surviving)
            | loadbalancer.c.provisioning_status.in_(provisioning.PENDING)
        )
        candidates = await rows.fetch_all(db, statement.order_by(loadbalancer.c.id))
        due = [row["id"] for row in candidates if any(await _remedy(db, service, row))]
    for balancer_id in due:
        async with service.database.write() as db:
            if (row := await rows.by_id(db, loadbalancer, balancer_id)) is None:
                continue
            host, fault = await _remedy(db, service, row)
            if host:
                log.info("load balancer %s moves to %s", balancer_id, host)
                await provisioning.send_to_host(db, service, row, host, provisioning.PENDING_UPDATE)
            elif fault:
                await provisioning.finish_change(db, service, row, fault=fault)


async def _remedy(db: Connection, service: Service, row: LoadBalancerRow) -> tuple[str, str]:
    """Return a load balancer's new host, and the fault that ends its change. Both may be empty."""
    is_pending = row["provisioning_status"] in provisioning.PENDING
    changed_us, outages = row["updated_us"] or row["created_us"], service.database.outages
    age_us = outages.heartbeat_age_us(changed_us, service.now_us()) if is_pending else 0
    if row["host"] in await service.ports.surviving_hosts(db):
        is_overdue = age_us > CHANGE_TIMEOUT_US
        return "", "The load balancer's host did not apply the change in time." * is_overdue
    if host := await placement.choose_host(db, service, row):
        return host, ""
    return "", await placement.no_host_reason(db) if is_pending else ""
