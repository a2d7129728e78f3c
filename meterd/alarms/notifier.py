"""Says that an alarm's state has changed: at least once to each address, in order, and of one alarm one thing after the other.

What is to be said is a job that is written with the change of state, so neither is without the other. Who cannot be reached is asked again for ten
minutes. Nothing of an answer is kept but its status. Who has not heard it in the end stands in the alarm's history.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import msgspec

from core.errors import Refused, RingstackError, Unavailable
from core.http.external_client import GuardedClient
from core.http.ssrf import place
from core.jobs.queue import Job, JobQueue, Requester
from core.jobs.worker import Finish, JobHandler
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.rows import Row
from meterd.alarms import action, alarms
from meterd.alarms.definition import EVENT
from meterd.alarms.evaluation import Decision
from meterd.collection.settings import file_in
from meterd.service import Service
from meterd.tables.alarm import work

log = logging.getLogger("ringstack.alarms")

KIND = "alarm.notify"
DEADLINE_S = 600
TIMEOUT_S = 20.0
WAITING_MAX, PROJECT_WAITING_MAX = (
    100,
    1000,
)  # events that are still to be told, of one alarm and of all
MINUTE_US = 60_000_000
# not which address it has: names within the operator's networks are none of a tenant's business
NOT_ALLOWED = "its host has an address that is not public, or a port that is not allowed"
JOBS = JobQueue(work, alone=(KIND,))


async def announce(db: Connection, service: Service, alarm: Row, decision: Decision) -> None:
    """Have the actions of a state done.

    A state that goes on is not announced once more before the last time has been heard. Each event is, unless too many wait: that stands in the history.
    """
    urls = alarm["actions"][decision.state]
    if not urls:
        return
    if decision.state == alarm["state"] and await JOBS.has(db, alarm["id"], KIND):
        if alarm["type"] != EVENT:
            return
        if await _is_full(db, alarm):
            minute = alarms.time_text(service.now_us() // MINUTE_US * MINUTE_US)
            why = f"events of the minute from {minute} are not told: too many wait already"
            for url in urls:
                await alarms.record_failure(db, service, alarm["id"], url, why)
            return
    told = {
        "alarm_name": alarm["name"],
        "alarm_id": alarm["id"],
        "severity": alarm["severity"],
        "previous": alarm["state"],
        "current": decision.state,
        "reason": decision.reason,
        "reason_data": decision.data,
    }
    by = Requester(alarm["project_id"], alarm["user_id"], f"req-{service.new_id()}")
    parameters = {"urls": urls, "told": told}
    now_us = service.now_us()
    job = Job(service.new_id(), KIND, alarm["id"], by, now_us, DEADLINE_S, 0, parameters)
    await JOBS.add(db, job)
    after_commit(db, "alarms", service.wake)


async def _is_full(db: Connection, alarm: Row) -> bool:
    waiting = work, work.c.kind == KIND, work.c.project_id == alarm["project_id"]
    return (
        await rows.count(db, *waiting, work.c.subject_id == alarm["id"]) >= WAITING_MAX
        or await rows.count(db, *waiting) >= PROJECT_WAITING_MAX
    )


async def notify(service: Service, row: Row) -> Finish:
    """Tell all who have not heard it yet. Raises Unavailable while there is one."""
    left, told = list(row["parameters"]["urls"]), row["parameters"]["told"]
    failures = []
    for url in tuple(left):
        why = ""
        try:
            await _tell(service, row, url, told)
        except Refused as error:  # it would be no other the next time
            log.warning("alarm %s: an action is refused: %s", row["subject_id"], error.message)
            why = NOT_ALLOWED if error.code == "BadUrl" else error.message
        except RingstackError as error:
            failures.append(error.message)
            continue
        left.remove(url)
        async with service.database.write() as db:
            parameters = {"parameters": {"urls": left, "told": told}}
            await rows.update(db, work, row["id"], parameters)
            if why:
                await alarms.record_failure(db, service, row["subject_id"], url, why)
    if failures:
        raise Unavailable("NotHeard", "; ".join(failures)[:1000])
    return nothing


async def nothing(db: Connection) -> None:
    """There is nothing to be changed at the end."""
    del db


async def _given_up(service: Service, db: Connection, row: Row, reason: str) -> None:
    """Tell the owner who has not heard it. The worker has said more in the log."""
    del reason
    why = f"it was not reached, or did not take it, for {DEADLINE_S // 60} minutes"
    now = await rows.by_id(db, work, row["id"])
    for url in now["parameters"]["urls"] if now else ():
        await alarms.record_failure(db, service, row["subject_id"], url, why)


async def _tell(service: Service, row: Row, url: str, told: Any) -> None:
    """One address. Raises Refused, Unavailable."""
    if url.partition(":")[0].lower() in action.LOGS:
        names = ("alarm_id", "severity", "previous", "current", "reason")
        log.info("alarm %s with severity %s from %s to %s: %s", *(told[name] for name in names))
        return
    within = action.inside(url)
    if within is not None:
        await _signal(service, row, within, told)
        return
    try:
        async with asyncio.timeout(TIMEOUT_S):
            status = await post(service, url, told, row["request_id"])
    except TimeoutError:
        raise Unavailable("NotHeard", "it took too long") from None
    log.info("alarm %s: its webhook answers %s", row["subject_id"], status)
    _judge(status)


async def _signal(service: Service, row: Row, within: action.InternalAction, told: Any) -> None:
    """Something of this cloud, as the alarm's owner, who must still be there."""
    owner = row["project_id"], row["user_id"]
    if within.by_right:
        async with service.database.read() as db:
            roles = await service.roles_of(db, *owner)
        if not roles:
            raise Refused("Forbidden", "its owner may change nothing in its project any more")
    status, _ = await service.apps.ask(service.context(*owner), "POST", within.path, told)
    _judge(status)


def _judge(status: int) -> None:
    """Raise Refused, Unavailable for an answer that is no yes."""
    if status >= 500 or status in {408, 409, 429}:
        raise Unavailable("NotHeard", f"the answer is {status}")
    if status >= 300:
        raise Refused("NotHeard", f"the answer is {status}")


async def post(service: Service, url: str, told: Any, request_id: str) -> int:
    """Tell an address outside; its status. A redirect is not followed. Raises Refused, Unavailable."""
    where, body = place(url), msgspec.json.encode(told)
    headers = {"Content-Type": "application/json", "x-openstack-request-id": request_id}
    webhooks = file_in(service.choices).now().webhooks
    async with GuardedClient(webhooks.allow, webhooks.ports).ask(
        "POST", where, headers, body
    ) as answer:
        return answer.status


HANDLER: JobHandler[Service] = JobHandler(notify, _given_up)
