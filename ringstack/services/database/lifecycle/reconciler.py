"""The loop that completes the operations on instances and backups.

A pass decides in a read snapshot. If there is work, it decides again in a write transaction and
performs one action, so any number of API processes may run the loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

import sqlalchemy as sa

from core.errors import Refused, RingstackError
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import SECOND_US
from ringstack.services.database.lifecycle import backups
from ringstack.services.database.lifecycle.instances import Executor, read_replica_set
from ringstack.services.database.lifecycle.operations import RUNNING_BACKUP
from ringstack.services.database.lifecycle.plan import Planner
from ringstack.services.database.service import Service
from ringstack.services.database.tables import backup, instance

log = logging.getLogger("ringstack.database")

POLL_INTERVAL_S = 1.0  # While an operation is in progress.
SWEEP_INTERVAL_S = 10.0
MIN_INTERVAL_S = 0.05  # Limits the passes that a guest can cause with its reports.


async def reconcile_forever(service: Service) -> None:
    """Reconcile instances and backups until cancelled."""
    service.guests.on_report(service.wake_instance)
    sweep_us = 0
    while True:
        service.woken.clear()
        if is_sweep := abs(service.now_us() - sweep_us) >= SWEEP_INTERVAL_S * SECOND_US:
            sweep_us = service.now_us()
        is_busy = False
        try:
            is_busy = await _run_pass(service, is_sweep=is_sweep)
        except RingstackError as error:
            log.warning("failed to list the database instances: %s", error.message)
        await asyncio.sleep(MIN_INTERVAL_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL_S if is_busy else SWEEP_INTERVAL_S):
                await service.woken.wait()


async def _run_pass(service: Service, *, is_sweep: bool) -> bool:
    """Visit the replica sets and backups that may need work. Return True if any is in progress."""
    woken_ids = set(service.pending_ids)
    service.pending_ids.clear()
    has_expired = backup.c.expires_us.between(1, service.now_us() if is_sweep else 0)
    async with service.database.read() as db:
        columns = sa.select(instance.c.id, instance.c.replica_of, instance.c.step)
        instances = await rows.fetch_tuples(db, columns)
        due_backups = sa.select(backup.c.id).where(sa.or_(backups.IS_UNFINISHED, has_expired))
        backup_ids = await rows.fetch_values(db, due_backups.order_by(backup.c.id))
    due_sets = {
        primary_id or instance_id: instance_id
        for instance_id, primary_id, step in sorted(instances)
        if is_sweep or step or instance_id in woken_ids
    }
    for instance_id in due_sets.values():
        await _isolated(_reconcile_replica_set, service, instance_id)
    for backup_id in backup_ids:
        await _isolated(_reconcile_backup, service, backup_id)
    return bool(backup_ids) or any(step for _, _, step in instances)


async def _isolated(
    reconcile: Callable[[Service, str], Awaitable[None]], service: Service, resource_id: str
) -> None:
    try:
        await reconcile(service, resource_id)
    except RingstackError as error:
        log.warning("failed to reconcile %s, will retry: %s", resource_id, error.message)
    except Exception:  # Do not crash: the other services share this process.
        log.exception("failed to reconcile %s, will retry", resource_id)


async def _reconcile_replica_set(service: Service, instance_id: str) -> None:
    async with service.database.read() as db:
        members = await read_replica_set(db, service, instance_id)
    for member_id, member in members.items():
        if Planner(member, members, service.now_us()).next_action():
            await _isolated(_reconcile_instance, service, member_id)


async def _reconcile_instance(service: Service, instance_id: str) -> None:
    async with service.database.shared_transaction() as db:
        try:
            async with service.database.write():  # A savepoint.
                kind = await _perform(db, service, instance_id)
                # A guest must have its desired state before its agent can request it.
                while kind in {"create_guest", "issue_certificate"}:
                    kind = await _perform(db, service, instance_id)
        except Refused as error:
            log.warning("database instance %s: %s", instance_id, error.message)
            await _perform(db, service, instance_id, fault=error.message)


async def _perform(db: Connection, service: Service, instance_id: str, fault: str = "") -> str:
    """Perform an instance's next action, or record a fault. Return the action's kind, or ""."""
    members = await read_replica_set(db, service, instance_id)
    if (member := members.get(instance_id)) is None:
        return ""
    planner = Planner(member, members, service.now_us())
    if (action := planner.fail(fault) if fault else planner.next_action()) is None:
        return ""
    await Executor(db, service, member, members, action).run()
    return action.kind


async def _reconcile_backup(service: Service, backup_id: str) -> None:
    async with service.database.read() as db:
        if await backups.plan(db, service, backup_id) is None:
            return
    async with service.database.shared_transaction() as db:
        if (planned := await backups.plan(db, service, backup_id)) is None:
            return
        state, kind = planned
        try:
            async with service.database.write():  # A savepoint.
                await backups.perform(db, service, state, kind)
        except Refused as error:
            if state.row["status"] not in RUNNING_BACKUP:
                raise
            await backups.finish(db, service, state.row, error.message)
