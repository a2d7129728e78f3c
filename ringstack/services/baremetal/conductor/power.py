"""Power actions, and the periodic comparison of recorded power states with the controllers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator

import sqlalchemy as sa

from core.errors import RingstackError, Unavailable, describe
from core.jobs.queue import SECOND_US
from core.jobs.worker import Finish
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.baremetal import diskless, states, tables
from ringstack.services.baremetal.conductor import records
from ringstack.services.baremetal.conductor.machine import Machine, controller_of
from ringstack.services.baremetal.drivers.catalog import DRIVERS
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import JobRow, NodeRow

log = logging.getLogger("ringstack.metald")

SYNC_INTERVAL_S = 60
SYNC_CONCURRENCY = 4  # Half of the Redfish threads, so that jobs always get one.
FAILURES_MAX = 3


async def change_power(service: Service, job: JobRow) -> Finish:
    """Perform the power action of a job."""
    async with service.database.read() as db:
        node = await records.get_node(db, job["subject_id"])
    target = job["parameters"]["target"]
    if node["provision_state"] == states.ACTIVE and states.POWER_RESULTS[target] == states.POWER_ON:
        await diskless.reconnect(service, node["id"])
    await Machine(service, node).switch(target, job["parameters"]["timeout_s"])

    async def finish(db: Connection) -> None:
        await records.add_event(
            service, db, node, "power", f"The power action '{target}' succeeded."
        )
        await _unlock(service, db, job, {"power_state": states.POWER_RESULTS[target]})

    return finish


async def record_power_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    """End a failed power action. The error of a failed transition stays in `last_error`."""
    node = await records.get_node(db, job["subject_id"])
    message = f"Failed to change power state to '{job['parameters']['target']}'. Error: {reason}"
    await records.add_event(service, db, node, "power", message, "ERROR")
    await _unlock(service, db, job, {"last_error": node["last_error"] or message})


async def _unlock(service: Service, db: Connection, job: JobRow, changes: Partial[NodeRow]) -> None:
    node = await records.get_node(db, job["subject_id"])
    reservation = node["reservation"] if node["provision_state"] in states.PHASES else None
    await records.update_node(
        service, db, node, {**changes, "target_power_state": None, "reservation": reservation}
    )


async def sync_power_forever(service: Service) -> None:
    """Query the controllers of all managed nodes once a minute.

    Each node has its own task and at most one query, so a hung controller delays no other.
    """
    slots, busy_ids = asyncio.Semaphore(SYNC_CONCURRENCY), set[str]()

    async def sync(node: NodeRow) -> None:
        with _logging_errors():
            async with slots:
                await _sync_power(service, node)
        busy_ids.remove(node["id"])

    async with asyncio.TaskGroup() as tasks:
        while True:
            await asyncio.sleep(SYNC_INTERVAL_S)
            with _logging_errors():
                for node in await _claim_due_nodes(service):
                    if node["id"] not in busy_ids:
                        busy_ids.add(node["id"])
                        tasks.create_task(sync(node))


@contextlib.contextmanager
def _logging_errors() -> Iterator[None]:
    try:
        yield
    except (Unavailable, sa.exc.SQLAlchemyError) as error:
        log.warning("power synchronization is waiting for the database: %s", error)
    except Exception:
        log.exception("power synchronization failed")


async def _claim_due_nodes(service: Service) -> list[NodeRow]:
    """Return the nodes to query, and mark them so that other API processes skip them."""
    if service.outside_effects.are_held():
        return []
    table, now_us = tables.node, service.now_us()
    is_due = sa.and_(
        table.c.driver.in_(
            [name for name, driver in DRIVERS.items() if driver.controller.is_remote]
        ),
        table.c.provision_state.not_in([states.ENROLL, *states.PHASES]),
        ~table.c.maintenance | (table.c.fault == states.POWER_FAILURE),
        table.c.power_sync_us <= now_us - (SYNC_INTERVAL_S - 1) * SECOND_US,
    )
    async with service.database.read() as db:
        if not await rows.count(db, table, is_due):
            return []
    async with service.database.write() as db:
        nodes = await rows.fetch_all(db, sa.select(table).where(is_due))
        await rows.update_where(db, table, {"power_sync_us": now_us}, is_due)
    return [node for node in nodes if not records.is_locked(node)]


async def _sync_power(service: Service, node: NodeRow) -> None:
    changes: Partial[NodeRow]
    try:
        state = await controller_of(service, node).power_state() or node["power_state"]
    except RingstackError as error:
        if node["maintenance"]:
            return
        changes, severity = {"power_failures": node["power_failures"] + 1}, "ERROR"
        event = f"Failed to get the power state: {describe(error)}"
        if node["power_failures"] + 1 >= FAILURES_MAX:
            changes |= {"maintenance": True, "maintenance_reason": event, "power_state": None}
            changes |= {"fault": states.POWER_FAILURE, "last_error": event}
    else:
        if state == node["power_state"] and not node["power_failures"]:
            return
        changes, severity = {"power_state": state, "power_failures": 0}, "INFO"
        event = f"The controller reports the power state '{state}'."
        if node["fault"] == states.POWER_FAILURE:
            changes |= {"maintenance": False, "maintenance_reason": None, "fault": None}
            changes["last_error"] = None
    async with service.database.write() as db:
        current = await rows.by_id(db, tables.node, node["id"])
        # After a concurrent change, the controller's response may be outdated.
        if current is not None and current["updated_us"] == node["updated_us"]:
            await records.add_event(service, db, node, "monitoring", event, severity)
            await records.update_node(service, db, node, changes)
