"""Background release of the DHCP ports that live-migrated guests no longer use."""

from __future__ import annotations

import asyncio
import logging

import sqlalchemy as sa

from core.errors import Unavailable
from core.sql import rows
from networkd.db import ports
from networkd.hostsync import agent_scheduler
from networkd.hostsync.invalidation import changing
from networkd.plan.dhcp import LEASE_S
from networkd.service import Service

log = logging.getLogger("ringstack.network")

INTERVAL_S = 3600.0
# The lease that a guest held during its migration has expired long before this time.
FORMER_HOST_US = 2 * LEASE_S * 1_000_000


async def release_former_hosts(service: Service) -> None:
    """Forget the former hosts of each port that has not changed for `FORMER_HOST_US`.

    A migration changes the port. A former host loses its DHCP port unless another guest needs it.
    """
    table = ports.TABLE
    is_due = (table.c.former_hosts != "") & (table.c.updated_us < service.now_us() - FORMER_HOST_US)
    async with service.database.read() as db:
        port_ids = await rows.fetch_values(db, sa.select(table.c.id).where(is_due))
    for port_id in port_ids:
        async with service.database.write() as db:
            row = await rows.fetch_one(db, sa.select(table).where(table.c.id == port_id, is_due))
            if row is None:
                continue
            async with changing(db, service, "port", port_id):
                await rows.update(db, table, port_id, {"former_hosts": ""})
                hosts = row["former_hosts"].split()
                await agent_scheduler.refresh_dhcp(db, service, row["network_id"], *hosts)


async def run_forever(service: Service) -> None:
    """Run `release_former_hosts` periodically. After a failure, the next run tries again."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            await release_former_hosts(service)
        except (Unavailable, sa.exc.SQLAlchemyError) as error:
            log.warning("could not release the DHCP ports of former hosts: %s", error)
