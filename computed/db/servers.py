"""Servers in SQL: rows, what is wanted of them, and the record of what was done with them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import sqlalchemy as sa

from computed.fault import absent
from computed.guest import image_properties
from computed.service import Service
from computed.states import refusal_of
from computed.tables import server as tables
from computed.tables import work as work_tables
from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.fault import conflict
from core.jobs.queue import Job, JobQueue, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit, changed, happened
from core.sql.rows import Row

TABLE = tables.server
DISKS = tables.disk
NICS = tables.nic
ACTIONS = tables.action
BACKUPS = tables.backup
FIRMWARE = tables.firmware
# what moves a machine's disks and ports waits until none of them is being plugged in or out
MOVES = ("resize", "revert", "evacuate", "shelve", "unshelve", "rebuild", "reimage", "rescue")
JOBS = JobQueue(work_tables.work, [f"server.{move}" for move in (*MOVES, "unrescue")])
EVENTS_MAX = 50
ACCOUNTED = frozenset({"deleted_us", "flavor", "launched_us", "vm_state"})  # who pays for what


async def get(db: Connection, server_id: str) -> Row:
    """A server that is there, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, server_id)
    if row is None or row["deleted_us"]:
        raise absent("Instance", server_id)
    return row


async def disks_of(db: Connection, *server_ids: str) -> list[Row]:
    """Their disks, in order."""
    return await rows.filter_in(db, DISKS, "server_id", server_ids, "position", "created_us")


async def leaving_disks(db: Connection, server_id: str) -> set[str]:
    """Ids of disks that jobs are taking out of a server."""
    table = JOBS.table
    kinds = table.c.kind.in_(("disk.detach", "disk.drop"))
    found = sa.select(table.c.parameters).where(table.c.subject_id == server_id, kinds)
    asked = [row["parameters"] for row in await rows.fetch_all(db, found)]
    return {str(one.get("part_id") or one.get("disk_id")) for one in asked}


async def nics_of(db: Connection, *server_ids: str) -> list[Row]:
    """Their interfaces, in order."""
    return await rows.filter_in(db, NICS, "server_id", server_ids, "position", "created_us")


async def interfaces_of(db: Connection, service: Service, *server_ids: str) -> list[Row]:
    """The same for who looks at them: with the names that their networks have now."""
    found = await nics_of(db, *server_ids)
    names = await service.networks.network_names(db, {row["network_id"] for row in found})
    for row in found:
        row["network_name"] = names.get(row["network_id"], row["network_name"])
    return found


def notify_host(db: Connection, service: Service, host: str | None) -> None:
    """Have a host look, once this is committed, at what it is to have."""
    after_commit(db, f"host {host}", partial(service.wanted.wake, host))


async def change(db: Connection, service: Service, server_id: str, **columns: Any) -> None:
    """Change a server; its `updated` says when. The host that it is on then hears of it."""
    if not ACCOUNTED.isdisjoint(columns):
        changed(db, "server", server_id)
    changes = {**columns, "updated_us": service.now_us()}
    update = sa.update(TABLE).where(TABLE.c.id == server_id).values(changes)
    host = (await db.execute(update.returning(TABLE.c.host))).scalar_one_or_none()
    notify_host(db, service, host)


def power_request_columns(row: Row, power: str, order: str = "", argument: str = "") -> Row:
    """Columns that make a host bring a server to a power state, by an order if it has to happen anew. Pure."""
    columns: Row = {"power": power}
    # a host remembers what it has carried out, also when this database was put back to an older copy
    number = max(row["order_number"], row["seen_order"])
    kept = [one for one in row["orders"] if one["id"] > row["seen_order"]]
    if power != row["power"]:  # what led elsewhere is taken back
        kept = [one for one in kept if one["kind"] == "resize_disk"]
    if order:
        number += 1
        kept.append({"id": number, "kind": order, "argument": argument})
    return {**columns, "orders": kept, "order_number": number}


def check(row: Row, action: str) -> None:
    """Raises Fault 409 when an action is not allowed now."""
    refused = refusal_of(action, row["vm_state"], row["task_state"], row["id"])
    if refused is not None:
        raise refused


def check_unlocked(call: ApiRequest, row: Row) -> None:
    """Raises Fault 409 for a server that somebody has locked, unless the caller may override it."""
    if row["locked"] and not call.may("os_compute_api:os-lock-server:unlock:unlock_override"):
        raise conflict(f"Instance {row['id']} is locked")


def is_built(row: Row) -> bool:
    """Whether a server has ever had a machine, or a host is told to make it. What another one has of others is given back. Pure."""
    return bool(row["launched_us"] or row["present"])


def check_placed(row: Row) -> None:
    """Raises Fault 409 for a server that is on no host, or has not come to anything there."""
    if not (row["host"] and is_built(row)):
        raise conflict(f"Instance {row['id']} is not ready")


async def record_action_start(
    db: Connection,
    service: Service,
    call: RequestContext,
    server_id: str,
    action: str,
    *,
    event: str = "",
) -> str:
    """Record that an action was asked for; its id. `event` is the step that is recorded with it.

    Records are found by the request: what a service does without one gets a name of its own.
    """
    now_us = service.now_us()
    action_id = service.new_id()
    events = [] if not event else [begun(event, now_us)]
    row = {
        "id": action_id,
        "server_id": server_id,
        "request_id": call.request_id or f"req-{service.new_id()}",
        "action": action,
        "project_id": call.identity.project_id,
        "user_id": call.identity.user_id,
        "message": None,
        "events": events,
        "start_us": now_us,
        "updated_us": now_us,
    }
    await rows.insert(db, ACTIONS, row)
    return action_id


def begun(event: str, now_us: int) -> Row:
    """An event that has begun."""
    return {
        "event": event,
        "start_us": now_us,
        "finish_us": None,
        "result": None,
        "traceback": None,
        "host": None,
        "details": None,
    }


async def record_action_finish(
    db: Connection, service: Service, action_id: str, *, host: str | None, error: str = ""
) -> None:
    """Record how an action ended."""
    row = await rows.by_id(db, ACTIONS, action_id) if action_id else None
    if row is None:
        return
    if not all(one["finish_us"] for one in row["events"]):
        what = f"{row['action']} failed" if error else row["action"]
        happened(db, "server", what, {"id": row["server_id"]})
    now_us = service.now_us()
    events = [
        one
        if one["finish_us"]
        else {
            **one,
            "finish_us": now_us,
            "result": "Error" if error else "Success",
            "details": error or None,
            "host": host,
        }
        for one in row["events"]
    ]
    changes: Row = {"events": events[-EVENTS_MAX:], "updated_us": now_us}
    if error:
        changes["message"] = "Error"
    await rows.update(db, ACTIONS, action_id, changes)


async def add_job(
    db: Connection,
    service: Service,
    call: RequestContext,
    kind: str,
    server_id: str,
    *,
    deadline_s: int = 300,
    **parameters: Any,
) -> None:
    """Write the job that ends what begins in this transaction."""
    request_id = call.request_id
    requester = Requester(call.identity.project_id, call.identity.user_id, request_id)
    await JOBS.add(
        db,
        Job(
            service.new_id(),
            kind,
            server_id,
            requester,
            service.now_us(),
            deadline_s,
            0,
            parameters,
        ),
    )


async def add_followup_job(
    db: Connection, service: Service, before: Row, kind: str, **parameters: Any
) -> None:
    """Add another job for whom another row of work was."""
    requester = Requester(before["project_id"], before["user_id"], before["request_id"])
    name = before["subject_id"]
    await JOBS.add(
        db,
        Job(service.new_id(), kind, name, requester, service.now_us(), 3600, 0, parameters),
    )


class ActionStart(NamedTuple):
    """What is begun: the action as it is recorded, the work that ends it, and what it is called meanwhile."""

    action: str
    work: str
    task: str | None
    deadline_s: int = 300


async def begin(
    db: Connection,
    service: Service,
    call: RequestContext,
    row: Row,
    doing: ActionStart,
    columns: Row | None = None,
    **parameters: Any,
) -> None:
    """Start an action: the task is shown, the wish is written, and work promises its end.

    It may have to wait for the guest to power itself off: one that may take longer than others has that time beside the action's own.
    """
    event = f"compute_{doing.action.replace('-', '_')}"
    action_id = await record_action_start(db, service, call, row["id"], doing.action, event=event)
    await change(db, service, row["id"], task_state=doing.task, **(columns or {}))
    parameters |= {"action_id": action_id, "task": doing.task, "was": row["vm_state"]}
    deadline_s = doing.deadline_s + max(0, image_properties.stop_s(row) - image_properties.STOP_S)
    await add_job(db, service, call, doing.work, row["id"], deadline_s=deadline_s, **parameters)


async def of_host(db: Connection, name: str) -> list[Row]:
    """Servers that are on a host."""
    found = sa.select(TABLE).where(TABLE.c.host == name, TABLE.c.deleted_us == 0)
    return await rows.fetch_all(db, found.order_by(TABLE.c.number))


async def project_of(db: Connection, ids: Sequence[str]) -> dict[str, str]:
    """Projects of servers, by id."""
    found = await rows.fetch_all(
        db, sa.select(TABLE.c.id, TABLE.c.project_id).where(TABLE.c.id.in_(ids))
    )
    return {row["id"]: row["project_id"] for row in found}
