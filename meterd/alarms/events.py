"""Alarms on events hear of them: of what has happened to servers, volumes, snapshots, images and floating addresses.

What has happened is written down in the transaction in which it happens, which is one row whatever many alarms a project has. Who waits for it is
looked for afterwards, some in each transaction, so nobody's alarms keep a server from its work.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from core.jobs.queue import Job, Requester
from core.jobs.worker import Finish, JobHandler, Worker
from core.sql import rows
from core.sql.database import Changes, Connection, ResourceEvent, after_commit, happenings
from core.sql.rows import Row
from meterd import project_cleanup
from meterd.accounting import billable_resources
from meterd.alarms import notifier, time_constraints
from meterd.alarms.alarms import TABLE, time_text
from meterd.alarms.definition import ALARM, EVENT
from meterd.alarms.evaluator import enter
from meterd.alarms.event import decided, matches
from meterd.alarms.event_types import CHANGED, KINDS, traits_of
from meterd.alarms.notifier import JOBS, nothing
from meterd.service import Service
from meterd.tables.alarm import work

KIND = "alarm.event"
AT_ONCE = 20  # alarms in one transaction
WAITING = (TABLE.c.type == EVENT, TABLE.c.enabled)


def subscribe(service: Service) -> None:
    """Have alarms hear of what happens, and of the end of their projects."""
    project_cleanup.subscribe(service)

    async def hear(db: Connection, changes: Changes) -> None:
        servers = sorted(changes.get("server", ()))
        changed = [ResourceEvent("server", CHANGED, {"id": name}) for name in servers]
        await tell(service, db, [*changed, *happenings(db)])

    service.database.accounts.append(hear)


async def tell(service: Service, db: Connection, several: Sequence[ResourceEvent]) -> None:
    """Write down those events for which an alarm waits, with things as they are at the end of the transaction."""
    for one in several:
        kind = KINDS[one.kind]
        if one.what not in kind.types:
            continue
        table, _, _ = billable_resources.KINDS[one.kind]
        row = await rows.by_id(db, table, one.row["id"]) or dict(one.row)
        project_id = row.get(kind.traits["project_id"])
        waiting = sa.select(TABLE.c.id).where(TABLE.c.project_id == project_id, *WAITING)
        if project_id is None or not await rows.fetch_one(db, waiting.limit(1)):  # as nearly always
            continue
        now_us, name = service.now_us(), service.new_id()
        event: Row = {"message_id": name, "event_type": kind.types[one.what]}
        event |= {"traits": traits_of(kind, row), "generated": time_text(now_us)}
        by = Requester(project_id, row.get("user_id", ""), f"req-{name}")
        told = {"event": event, "after": ""}
        await JOBS.add(db, Job(name, KIND, row["id"], by, now_us, notifier.DEADLINE_S, 0, told))
        after_commit(db, "alarms", service.wake)


async def raise_all(service: Service, row: Row) -> Finish:
    """Tell an event to the alarms of its project, each once."""
    event, after = row["parameters"]["event"], row["parameters"]["after"]
    while True:
        async with service.database.write() as db:
            mine = (TABLE.c.project_id == row["project_id"], *WAITING, TABLE.c.id > after)
            some = sa.select(TABLE).where(*mine).order_by(TABLE.c.id).limit(AT_ONCE)
            alarms = await rows.fetch_all(db, some)
            if not alarms:
                return nothing
            await occurred(db, service, alarms, event, row["created_us"])
            after = alarms[-1]["id"]
            parameters = {"parameters": {"event": event, "after": after}}
            await rows.update(db, work, row["id"], parameters)


async def occurred(
    db: Connection, service: Service, alarms: Sequence[Row], event: Row, when_us: int
) -> None:
    """Raise those alarms that wait for an event; one that is raised already only when it repeats."""
    for alarm in alarms:
        if alarm["state"] == ALARM and not alarm["repeat_actions"]:
            continue
        if time_constraints.any_open(alarm["time_constraints"], when_us) and matches(
            alarm["rule"], event
        ):
            await enter(db, service, alarm, decided(alarm, event))


def worker_of(service: Service) -> Worker[Service]:
    """One process's share of what alarms are to hear, and of what is to be said of them."""
    handlers = {KIND: JobHandler(raise_all), notifier.KIND: notifier.HANDLER}
    return Worker(service, JOBS, handlers | {project_cleanup.KIND: project_cleanup.HANDLER})
