"""Jobs that post to Zaqar queues: events for event sinks, and metadata for `ZAQAR_MESSAGE`.

The transaction that causes a message also adds the job, so each message is posted at least once.
"""

from __future__ import annotations

import logging
import re
from datetime import UTC, datetime

from core.errors import Refused
from core.jobs.queue import JobRow
from core.jobs.worker import Finish
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.messaging import OWNER_KEY, queue_path
from ringstack.services.orchestration.resources import zaqar_transport
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.registry import stored_type
from ringstack.services.orchestration.resources.wait_conditions import SECRET_PATTERN
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.event import EventRow
from ringstack.services.orchestration.tables.job import JobParameters
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.masking import HIDDEN

log = logging.getLogger("ringstack.stacks")

DEFAULT_TTL_S = 3600  # Heat's default.
EVENTS_PER_POST = 10


async def post_events(service: Service, job: JobRow[JobParameters]) -> Finish:
    """Post the next events of a stack to its event sinks, in order.

    Another job follows if more events exist. A sink that rejects the events loses them.
    """
    after, event = job["parameters"]["after_event"], stacks.EVENTS.c
    of_stack = stacks.EVENTS.select().where(event.stack_id == job["subject_id"])
    async with service.database.read() as db:
        stack = await rows.by_id(db, stacks.TABLE, job["subject_id"])
        next_events = of_stack.where(event.number > after).order_by(event.number)
        events = await rows.fetch_all(db, next_events.limit(EVENTS_PER_POST))
        may_post = stack and await service.roles_of(db, stack["project_id"], stack["user_id"])
    if stack and events and may_post:
        for sink in stacks.event_sinks(stack):
            await _post_to_sink(service, stack, sink, events)

    async def finish(db: Connection) -> None:
        last = events[-1]["number"] if events else after
        if stack and await rows.fetch_all(db, of_stack.where(event.number > last).limit(1)):
            await stacks.add_job(
                db, service, stack, stacks.POST_EVENTS, stack["id"], {"after_event": last}
            )

    return finish


async def _post_to_sink(
    service: Service, stack: StackRow, sink: JsonObject, events: list[EventRow]
) -> None:
    queue, messaging = sink["target"], service.messaging
    try:
        # The mark lets an `OS::Zaqar::Queue` of this stack take over a queue that is created here.
        await messaging.zaqar(stack, "PUT", queue_path(queue), {OWNER_KEY: stack["id"]})
        bodies = [_event_message(event) for event in events]
        await messaging.post(stack, queue, bodies, sink.get("ttl") or DEFAULT_TTL_S)
    except Refused as error:
        log.warning("queue %s rejected events of stack %s: %s", queue, stack["id"], error.message)


def _event_message(event: EventRow) -> JsonObject:
    """Return an event in Heat's format for event sinks."""
    payload: JsonObject = {
        "version": "0.1",
        "stack_id": event["stack_id"],
        "resource_name": event["resource_name"],
        "resource_type": event["resource_type"],
        "physical_resource_id": event["physical_id"],
        "resource_action": event["action"],
        "resource_status": event["status"],
        "resource_status_reason": re.sub(SECRET_PATTERN, HIDDEN, event["reason"])[:4096],
        "resource_properties": {},
    }
    created = datetime.fromtimestamp(event["created_us"] / 1e6, UTC).replace(tzinfo=None)
    envelope = {"id": event["id"], "type": "os.heat.event", "version": "0.1"}
    return {**envelope, "timestamp": created.isoformat(), "payload": payload}


async def post_metadata(service: Service, job: JobRow[JobParameters]) -> Finish:
    """Post the metadata and deployments of a server to its queue.

    Another job follows if they changed meanwhile. A rejection becomes an event of the server.
    """
    async with service.database.read() as db:
        context, document = await _server_document(db, service, job["subject_id"])
    failure = ""
    if context is not None:
        user = zaqar_transport.stack_user(context)
        try:
            await zaqar_transport.open_transport(context)
            await service.messaging.post(user, user["user_id"], [document], DEFAULT_TTL_S)
        except Refused as error:
            failure = f"The metadata could not be posted to the server's queue: {error.message}"

    async def finish(db: Connection) -> None:
        latest, latest_document = await _server_document(db, service, job["subject_id"])
        if latest is not None and failure:
            await stacks.record_event(db, service, latest.stack, {**latest.row, "reason": failure})
        if latest is not None and latest_document != document:
            await stacks.add_job(db, service, latest.stack, stacks.POST_METADATA, latest.row["id"])

    return finish


async def _server_document(
    db: Connection, service: Service, row_id: str
) -> tuple[ResourceContext | None, JsonObject]:
    row = await rows.by_id(db, stacks.RESOURCES, row_id)
    if row is None or row["action"] == stacks.DELETE or "secret" not in row["data"]:
        return None, {}
    stack = await stacks.get(db, row["stack_id"])
    context = ResourceContext(service, stack, row, row["properties"])
    return context, await stored_type(row).guest_document(db, context)


async def drop_job(
    service: Service, db: Connection, job: JobRow[JobParameters], reason: str
) -> None:
    """Give up a job at its deadline. The worker has logged the reason."""
    del service, db, job, reason
