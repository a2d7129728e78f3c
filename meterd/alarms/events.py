"""Alarms on events hear of them: of servers that have come into another state.

What has happened is written down in the transaction in which it happens, which is one row whatever many alarms a project has. Who waits for it is
looked for afterwards, some in each transaction, so nobody's alarms keep a server from its work.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

import sqlalchemy as sa

from computed import servers
from core import rows
from core.database import Changes, Connection, after_commit
from core.jobs.queue import Job, Requester
from core.jobs.worker import Finish, JobHandler, Worker
from core.rows import Row
from meterd import departure
from meterd.alarms import notice, window
from meterd.alarms.alarms import TABLE, time_text
from meterd.alarms.definition import ALARM, EVENT
from meterd.alarms.evaluator import enter
from meterd.alarms.event import INTEGER, TEXT, decided, fits
from meterd.alarms.notice import JOBS, nothing
from meterd.service import Service
from meterd.tables.alarm import work

log = logging.getLogger("ringstack.alarms")

SERVER_CHANGED = "compute.instance.update"
KIND = "alarm.event"
AT_ONCE = 20  # alarms in one transaction
WAITING = (TABLE.c.type == EVENT, TABLE.c.enabled)


def subscribe(service: Service) -> None:
    """Have alarms hear of servers, and of the end of their projects."""
    departure.subscribe(service)

    async def hear(db: Connection, changes: Changes) -> None:
        if "server" not in changes:
            return
        try:
            async with db.begin_nested():
                await servers_changed(service, db, sorted(changes["server"]))
        except Exception:  # the transaction is not ours
            log.exception("alarms do not hear of servers now")

    service.database.accounts.append(hear)


async def servers_changed(service: Service, db: Connection, server_ids: Sequence[str]) -> None:
    """They are in other states."""
    table = servers.TABLE
    homes = sa.select(table.c.project_id).where(table.c.id.in_(server_ids))
    waiting = sa.select(TABLE.c.project_id).where(TABLE.c.project_id.in_(homes), *WAITING)
    projects = set((await db.execute(waiting.distinct())).scalars())
    if not projects:  # as nearly always
        return
    for server in await rows.among(db, table, "id", server_ids, "id"):
        if server["project_id"] not in projects:
            continue
        now_us, name = service.now_us(), service.new_id()
        told = {"event": server_event(server, name, now_us), "after": ""}
        by = Requester(server["project_id"], server["user_id"], f"req-{name}")
        job = Job(name, KIND, server["id"], by, now_us, notice.DEADLINE_S, 0, told)
        await JOBS.add(db, job)
    after_commit(db, "alarms", service.wake)


async def raise_all(service: Service, row: Row) -> Finish:
    """Tell an event to the alarms of its project, each once."""
    event, after = row["parameters"]["event"], row["parameters"]["after"]
    while True:
        async with service.database.write() as db:
            mine = (TABLE.c.project_id == row["project_id"], *WAITING, TABLE.c.id > after)
            some = sa.select(TABLE).where(*mine).order_by(TABLE.c.id).limit(AT_ONCE)
            alarms = await rows.rows(db, some)
            if not alarms:
                return nothing
            await occurred(db, service, alarms, event, row["created_us"])
            after = alarms[-1]["id"]
            parameters = {"parameters": {"event": event, "after": after}}
            await rows.update(db, work, row["id"], parameters)


def server_event(server: Row, name: str, now_us: int) -> Row:
    """What Ceilometer makes of Nova's word. Pure."""
    flavor = server["flavor"]
    texts = {
        "tenant_id": server["project_id"],
        "project_id": server["project_id"],
        "user_id": server["user_id"],
        "instance_id": server["id"],
        "resource_id": server["id"],
        "display_name": server["name"],
        "instance_flavor_id": server["flavor_id"],
        "instance_type": flavor["name"],
        "state": server["vm_state"],
    }
    numbers = {
        "vcpus": flavor["vcpus"],
        "memory_mb": flavor["ram_mb"],
        "root_gb": flavor["disk_gb"],
    }
    traits = [[key, TEXT, value] for key, value in texts.items()]
    traits += [[key, INTEGER, value] for key, value in numbers.items()]
    event: Row = {"message_id": name, "event_type": SERVER_CHANGED, "traits": traits}
    return event | {"generated": time_text(now_us)}


async def occurred(
    db: Connection, service: Service, alarms: Sequence[Row], event: Row, when_us: int
) -> None:
    """Raise those alarms that wait for an event; one that is raised already only when it repeats."""
    for alarm in alarms:
        if alarm["state"] == ALARM and not alarm["repeat_actions"]:
            continue
        if window.any_open(alarm["time_constraints"], when_us) and fits(alarm["rule"], event):
            await enter(db, service, alarm, decided(alarm, event))


def worker_of(service: Service) -> Worker[Service]:
    """One process's share of what alarms are to hear, and of what is to be said of them."""
    handlers = {KIND: JobHandler(raise_all), notice.KIND: notice.HANDLER}
    return Worker(service, JOBS, handlers | {departure.KIND: departure.HANDLER})
