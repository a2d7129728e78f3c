"""The placement of servers on new hosts, after the cloud was restored on other machines.

The restore marks every old host as lost. This loop evacuates their servers without starting them,
as soon as a host has room, and then deletes the old hosts.
"""

from __future__ import annotations

import asyncio
import logging

import sqlalchemy as sa

from computed.db import hosts, servers
from computed.evacuation.start import start_evacuation
from computed.jobs.live_migration_steps import interrupt_for_evacuation
from computed.jobs.move import fail_open_migrations
from computed.repair import LOST_SITE
from computed.scheduler import select_host
from computed.service import Service
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import Refused, RingstackError
from core.sql import rows

log = logging.getLogger("ringstack.compute")

DELAY_MIN_S, DELAY_MAX_S = 1.0, 30.0


async def lost_hosts(service: Service) -> frozenset[str]:
    """Return the names of the hosts of the original site."""
    async with service.database.read() as db:
        lost = await rows.filter_by(db, hosts.TABLE, disabled_reason=LOST_SITE, forced_down=True)
    return frozenset(host["name"] for host in lost)


async def place_servers_forever(service: Service) -> None:
    """Empty and delete the lost hosts, and then wait until cancelled."""
    delay_s = DELAY_MIN_S
    while True:
        await asyncio.sleep(delay_s := min(DELAY_MAX_S, delay_s * 1.2))
        try:
            if not (lost := await lost_hosts(service)):
                await asyncio.Event().wait()
            for name in sorted(lost):
                await _empty_host(service, name, lost)
        except (RingstackError, OSError, sa.exc.SQLAlchemyError) as error:
            log.info("could not place the restored servers, will retry: %s", error)


async def _empty_host(service: Service, name: str, lost: frozenset[str]) -> None:
    async with service.database.write() as db:
        remaining = await servers.list_on_host(db, name)
        resizing = await rows.filter_by(db, servers.TABLE, old_host=name, deleted_us=0)
        if not (remaining or resizing) and (host := await hosts.get_by_name(db, name)):
            await rows.delete(db, hosts.TABLE, hosts.TABLE.c.id == host["id"])
            await hosts.delete_provider(db, host)
    for row in remaining:
        try:
            await _place(service, row["id"], lost)
        except Refused as error:
            log.debug("restored server %s has no host yet: %s", row["id"], error.message)


async def _place(service: Service, server_id: str, lost: frozenset[str]) -> None:
    context = RequestContext(service.policy, SERVICE, request_id=f"req-{service.new_id()}")
    async with service.database.write() as db:
        if (row := await servers.get(db, server_id))["host"] not in lost:
            return
        row = await interrupt_for_evacuation(db, service, row)
        if row["task_state"] or not servers.is_built(row):
            return  # The server's job fails first.
        await fail_open_migrations(db, service, row)  # A resize keeps its new flavor.
        await servers.update(db, service, server_id, old_flavor=None, old_host=None)
        spec = await select_host.build_request_spec(db, row, excluded=lost)
        group_hosts = {name: n for name, n in spec.group_hosts.items() if name not in lost}
        spec = spec._replace(same_host=spec.same_host - lost, group_hosts=group_hosts)
        await start_evacuation(db, service, context, row, spec, power_on=False)
