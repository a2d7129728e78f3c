"""Delivery of resource events to event alarms.

Events come from servers, volumes, snapshots, images and floating IPs.

An event is recorded as one job row in the transaction that causes it, regardless of the number of
alarms. Alarms are matched afterwards in batches, so they never delay a resource operation.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from core.jobs.queue import Job, Requester
from core.jobs.worker import Finish, JobHandler, Worker
from core.sql import rows
from core.sql.database import Changes, Connection, ResourceEvent, after_commit, recorded_events
from core.timestamps import format_naive_short
from ringstack.services.telemetry import project_cleanup
from ringstack.services.telemetry.accounting import billable_resources
from ringstack.services.telemetry.alarms import notifier, time_constraints
from ringstack.services.telemetry.alarms.alarms import TABLE
from ringstack.services.telemetry.alarms.definition import ALARM, EVENT
from ringstack.services.telemetry.alarms.evaluator import apply_decision
from ringstack.services.telemetry.alarms.event import event_decision, matches
from ringstack.services.telemetry.alarms.event_types import CHANGED, KINDS, traits_of
from ringstack.services.telemetry.alarms.notifier import JOBS, finish_unchanged
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.alarm import (
    AlarmRow,
    Event,
    JobParameters,
    JobRow,
    alarm_job,
)

KIND = "alarm.event"
BATCH_SIZE = 20  # Alarms per transaction.
IS_ENABLED = (TABLE.c.type == EVENT, TABLE.c.enabled)  # Matches only event alarms.


def subscribe(service: Service) -> None:
    """Subscribe alarms to resource events and to the deletion of their projects."""
    project_cleanup.subscribe(service)

    async def on_changes(db: Connection, changes: Changes) -> None:
        servers = sorted(changes.get("server", ()))
        changed = [ResourceEvent("server", CHANGED, {"id": name}) for name in servers]
        await queue_events(service, db, [*changed, *recorded_events(db)])

    service.database.accounting_hooks.append(on_changes)


async def queue_events(
    service: Service, db: Connection, resource_events: Sequence[ResourceEvent]
) -> None:
    """Queue a job for each event whose project has an enabled event alarm.

    Traits reflect the resource at the end of the transaction.
    """
    for resource_event in resource_events:
        kind = KINDS[resource_event.kind]
        if resource_event.action not in kind.types:
            continue
        table, _ = billable_resources.KINDS[resource_event.kind]
        row = await rows.by_id(db, table, resource_event.row["id"]) or dict(resource_event.row)
        project_id = row.get(kind.traits["project_id"])
        alarm_query = sa.select(TABLE.c.id).where(TABLE.c.project_id == project_id, *IS_ENABLED)
        # Most projects have no event alarms.
        if project_id is None or not await rows.fetch_values(db, alarm_query.limit(1)):
            continue
        now_us, name = service.now_us(), service.new_id()
        event: Event = {
            "message_id": name,
            "event_type": kind.types[resource_event.action],
            "traits": traits_of(kind, row),
            "generated": format_naive_short(now_us),
        }
        requester = Requester(project_id, row.get("user_id", ""), f"req-{name}")
        parameters: JobParameters = {"event": event, "after": ""}
        job = Job(name, KIND, row["id"], requester, now_us, notifier.DEADLINE_S, 0, parameters)
        await JOBS.add(db, job)
        after_commit(db, "alarms", service.wake)


async def handle_event_job(service: Service, row: JobRow) -> Finish:
    """Match the job's event once against each event alarm of its project."""
    event, after = row["parameters"]["event"], row["parameters"]["after"]
    while True:
        async with service.database.write() as db:
            conditions = TABLE.c.project_id == row["project_id"], *IS_ENABLED, TABLE.c.id > after
            batch_query = sa.select(TABLE).where(*conditions).order_by(TABLE.c.id).limit(BATCH_SIZE)
            alarms = await rows.fetch_all(db, batch_query)
            if not alarms:
                return finish_unchanged
            await fire_matching_alarms(db, service, alarms, event, row["created_us"])
            after = alarms[-1]["id"]
            parameters: JobParameters = {"event": event, "after": after}
            await rows.update(db, alarm_job, row["id"], {"parameters": parameters})


async def fire_matching_alarms(
    db: Connection, service: Service, alarms: Sequence[AlarmRow], event: Event, when_us: int
) -> None:
    """Fire the alarms that match an event.

    An alarm that is already firing fires again only with `repeat_actions`.
    """
    for alarm in alarms:
        if alarm["state"] == ALARM and not alarm["repeat_actions"]:
            continue
        is_open = time_constraints.any_open(alarm["time_constraints"], when_us)
        if is_open and matches(alarm["rule"], event):
            await apply_decision(db, service, alarm, event_decision(alarm, event))


def create_worker(service: Service) -> Worker[Service, JobParameters]:
    """Return this process's worker for event, notification and project cleanup jobs."""
    handlers = {KIND: JobHandler(handle_event_job), notifier.KIND: notifier.HANDLER}
    return Worker(service, JOBS, handlers | {project_cleanup.KIND: project_cleanup.HANDLER})
