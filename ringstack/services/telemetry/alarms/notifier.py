"""Delivery of alarm notifications, at least once per URL and in order per alarm.

The notification job is written in the same transaction as the state change. An unreachable URL is
retried for ten minutes. Only the status of a response is used. A delivery that finally fails is
recorded in the alarm's history.
"""

from __future__ import annotations

import asyncio
import logging

import msgspec

from core.errors import Refused, RingstackError, Unavailable
from core.http.external_client import GuardedClient
from core.http.ssrf import parse_url
from core.jobs.queue import Job, JobQueue, Requester
from core.jobs.worker import Finish, JobHandler
from core.json_types import JsonObject
from core.rpc.queue_events import send_document, send_events
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.timestamps import format_naive_short
from ringstack.services.telemetry.alarms import (
    action,
    alarms,
    email_action,
    queue_action,
    topic_action,
)
from ringstack.services.telemetry.alarms.definition import EVENT
from ringstack.services.telemetry.alarms.evaluation import Decision
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of
from ringstack.services.telemetry.tables.alarm import AlarmRow, JobParameters, JobRow, alarm_job

log = logging.getLogger("ringstack.alarms")

KIND = "alarm.notify"
DEADLINE_S = 600
TIMEOUT_S = 20.0
# Limits on pending event notifications, per alarm and per project.
PENDING_MAX, PROJECT_PENDING_MAX = 100, 1000
MINUTE_US = 60_000_000
# The resolved address is omitted, so that tenants cannot probe the operator's internal names.
NOT_ALLOWED = (
    f"the webhook's address is not public, or its port is not allowed. {action.ALLOW_HINT}"
)
NO_ACCESS = "the alarm owner no longer has write access to the project"
JOBS = JobQueue(alarm_job, exclusive=(KIND,))


async def queue_actions(
    db: Connection, service: Service, alarm: AlarmRow, decision: Decision
) -> None:
    """Queue a job that notifies the action URLs of an alarm's new state.

    If the state is unchanged and an earlier notification is still pending, nothing is queued. Event
    alarms are the exception: they queue a notification for every event. If too many are pending,
    the notification is dropped and the alarm's history records that.
    """
    urls = alarm["actions"][decision.state]
    if not urls:
        return
    if decision.state == alarm["state"] and await JOBS.has(db, alarm["id"], KIND):
        if alarm["type"] != EVENT:
            return
        if await _is_queue_full(db, alarm):
            minute = format_naive_short(service.now_us() // MINUTE_US * MINUTE_US)
            reason = (
                f"notifications dropped for events in the minute starting {minute}: too many "
                "are already queued"
            )
            for url in urls:
                await alarms.record_failure(db, service, alarm["id"], url, reason)
            return
    payload = {
        "alarm_name": alarm["name"],
        "alarm_id": alarm["id"],
        "severity": alarm["severity"],
        "previous": alarm["state"],
        "current": decision.state,
        "reason": decision.reason,
        "reason_data": decision.data,
    }
    requester = Requester(alarm["project_id"], alarm["user_id"], f"req-{service.new_id()}")
    parameters: JobParameters = {"urls": urls, "told": payload}
    now_us = service.now_us()
    job = Job(service.new_id(), KIND, alarm["id"], requester, now_us, DEADLINE_S, 0, parameters)
    await JOBS.add(db, job)
    after_commit(db, "alarms", service.wake)


async def _is_queue_full(db: Connection, alarm: AlarmRow) -> bool:
    pending = alarm_job, alarm_job.c.kind == KIND, alarm_job.c.project_id == alarm["project_id"]
    return (
        await rows.count(db, *pending, alarm_job.c.subject_id == alarm["id"]) >= PENDING_MAX
        or await rows.count(db, *pending) >= PROJECT_PENDING_MAX
    )


async def notify(service: Service, row: JobRow) -> Finish:
    """Notify the job's remaining URLs. Raise Unavailable to have the job retried."""
    remaining, payload = list(row["parameters"]["urls"]), row["parameters"]["told"]
    failures = []
    for url in tuple(remaining):
        reason = ""
        try:
            await _deliver(service, row, url, payload)
        except Refused as error:  # A retry would fail in the same way.
            log.warning("alarm %s: action rejected: %s", row["subject_id"], error.message)
            reason = NOT_ALLOWED if error.code == "BadUrl" else error.message
        except RingstackError as error:
            failures.append(error.message)
            continue
        remaining.remove(url)
        async with service.database.write() as db:
            parameters: JobParameters = {"urls": remaining, "told": payload}
            await rows.update(db, alarm_job, row["id"], {"parameters": parameters})
            if reason:
                await alarms.record_failure(db, service, row["subject_id"], url, reason)
    if failures:
        raise Unavailable("NotHeard", "; ".join(failures)[:1000])
    return finish_unchanged


async def finish_unchanged(db: Connection) -> None:
    """Finish a job without changing any rows."""
    del db


async def _on_failure(service: Service, db: Connection, row: JobRow, reason: str) -> None:
    """Record a failed notification job's undelivered URLs in the alarm's history.

    `reason` is not recorded, because the job worker has already logged it.
    """
    del reason
    minutes = DEADLINE_S // 60
    outcome = f"was unreachable or did not accept the notification for {minutes} minutes"
    current = await rows.by_id(db, alarm_job, row["id"])
    for url in current["parameters"]["urls"] if current else ():
        target = "the target" if action.recipient_of(url) is None else "the mail server"
        await alarms.record_failure(db, service, row["subject_id"], url, f"{target} {outcome}")


async def _deliver(service: Service, row: JobRow, url: str, payload: JsonObject) -> None:
    """Notify one URL. A permanent failure raises Refused, and a temporary one Unavailable."""
    if url.partition(":")[0].lower() in action.LOG_SCHEMES:
        names = ("alarm_id", "severity", "previous", "current", "reason")
        log.info("alarm %s with severity %s from %s to %s: %s", *(payload[name] for name in names))
        return
    async with service.database.read() as db:
        if not await service.is_owner_active(db, row["project_id"], row["user_id"]):
            raise Refused("Forbidden", NO_ACCESS)
    service.outside_effects.check("alarm notification")
    if (recipient := action.recipient_of(url)) is not None:
        await email_action.deliver(service, row, recipient, payload)
        return
    if queue_action.is_queue_action(url):
        await _post_to_queue(service, row, url, payload)
        return
    if topic_action.ARN.fullmatch(url):
        await _publish(service, row, url, payload)
        return
    target = action.internal_action(url)
    if target is not None:
        await _send_signal(service, row, target, payload)
        return
    try:
        async with asyncio.timeout(TIMEOUT_S):
            status = await post(service, url, payload, row["request_id"])
    except TimeoutError:
        raise Unavailable("NotHeard", "the webhook timed out") from None
    log.info("alarm %s: webhook returned %s", row["subject_id"], status)
    _raise_for_status(status)


async def _send_signal(
    service: Service, row: JobRow, target: action.InternalAction, payload: JsonObject
) -> None:
    """Signal a stack resource, such as a scaling policy, on behalf of the alarm's owner.

    For a `trust+` action URL, raise Refused if the owner no longer has write access to the alarm's
    project.
    """
    owner = row["project_id"], row["user_id"]
    if target.as_owner:
        await _require_write_access(service, row)
    status, _ = await service.apps.request(service.context(*owner), "POST", target.path, payload)
    _raise_for_status(status)


async def _post_to_queue(service: Service, row: JobRow, url: str, payload: JsonObject) -> None:
    """Post to a Zaqar queue, with a signed URL or with the permissions of the alarm's owner."""
    if service.queues is None:
        raise Refused("Disabled", "message queues are disabled")
    document = queue_action.document_of(url, row["project_id"], row["subject_id"], payload)
    if document.signed_url is None:
        await _require_write_access(service, row)
    await send_document(service.queues, msgspec.structs.replace(document, user_id=row["user_id"]))


async def _publish(service: Service, row: JobRow, arn: str, payload: JsonObject) -> None:
    """Publish a state change to an SNS topic. As in CloudWatch, a repeated state is not sent."""
    if service.queues is None:
        raise Refused("Disabled", "message queues are disabled")
    if payload["previous"] != payload["current"]:
        await _require_write_access(service, row)
        time = format_naive_short(row["created_us"])
        events = topic_action.events_of(arn, row["project_id"], payload, time)
        await send_events(service.queues, events)


async def _require_write_access(service: Service, row: JobRow) -> None:
    async with service.database.read() as db:
        roles = await service.roles_of(db, row["project_id"], row["user_id"])
    if not roles:
        raise Refused("Forbidden", NO_ACCESS)


def _raise_for_status(status: int) -> None:
    """Raise Unavailable for a retryable status, or Refused for another failure."""
    if status >= 500 or status in {408, 409, 429}:
        raise Unavailable("NotHeard", f"the target returned HTTP {status}")
    if status >= 300:
        raise Refused("NotHeard", f"the target returned HTTP {status}")


async def post(service: Service, url: str, payload: JsonObject, request_id: str) -> int:
    """POST to an external webhook and return the status, without following redirects.

    Raises:
        Refused: The URL is not allowed.
        Unavailable: The webhook is unreachable.
    """
    parsed_url, body = parse_url(url), msgspec.json.encode(payload)
    headers = {"Content-Type": "application/json", "x-openstack-request-id": request_id}
    webhooks = settings_of(service).webhooks
    client = GuardedClient(webhooks.allow, webhooks.ports)
    async with client.request("POST", parsed_url, headers, body) as response:
        return response.status


HANDLER: JobHandler[Service, JobParameters] = JobHandler(notify, _on_failure)
