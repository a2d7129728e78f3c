"""Database access for servers, their desired state and their action history."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple, Unpack

import sqlalchemy as sa

from computed import bare_metal
from computed.errors import conflict, not_found, resource_not_found
from computed.guest import image_properties
from computed.service import Service
from computed.states import check_action
from computed.tables import job as job_tables
from computed.tables import server as tables
from computed.tables.job import JobParameters, JobRow
from computed.tables.server import ActionRow, DiskRow, NicRow, ServerRow
from computed.tables.server_json import ActionEvent
from core.api.context import RequestContext
from core.errors import NotFound, Refused
from core.jobs.queue import Job, JobQueue, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit, changed, record_event
from core.sql.table import Partial

TABLE = tables.server
DISKS = tables.disk
NICS = tables.nic
ACTIONS = tables.action
BACKUPS = tables.backup
FIRMWARE = tables.firmware
# Jobs that move a server's disks and ports wait until no attach or detach is in progress.
MOVES = ("resize", "revert", "evacuate", "shelve", "unshelve", "rebuild", "reimage", "rescue")
JOBS = JobQueue(job_tables.job, [f"server.{move}" for move in (*MOVES, "unrescue", "live_migrate")])
UPDATE = sa.update(TABLE).where(TABLE.c.id == sa.bindparam("server_id")).returning(TABLE.c.host)
EVENTS_MAX = 50
# Columns that affect usage accounting.
USAGE_COLUMNS = frozenset({"deleted_us", "flavor", "launched_us", "vm_state"})


async def get(db: Connection, server_id: str) -> ServerRow:
    """Return an undeleted server without any access check, or raise NotFound."""
    row = await rows.by_id(db, TABLE, server_id)
    if row is None or row["deleted_us"]:
        raise resource_not_found("Instance", server_id)
    return row


async def get_disks(db: Connection, *server_ids: str) -> list[DiskRow]:
    """Return the disks of the given servers in order of position."""
    return await rows.filter_in(db, DISKS, "server_id", server_ids, "position", "created_us")


def is_attached_volume(disk: DiskRow) -> bool:
    """Return True for a tenant's volume, as opposed to a local or rescue disk."""
    return bool(disk["volume_id"]) and not disk["hidden"]


async def get_attached_disk(db: Connection, server_id: str, volume_id: str) -> DiskRow:
    """Return the disk row of a volume that is attached to a server, or raise NotFound."""
    for disk in filter(is_attached_volume, await get_disks(db, server_id)):
        if disk["volume_id"] == volume_id:
            return disk
    raise not_found(f"Instance {server_id} is not attached to volume {volume_id[:80]}.")


def volume_id_of(disk: DiskRow) -> str:
    """Return the ID of a disk's volume, or raise NotFound if the disk is not claimed yet."""
    if disk["volume_id"] is None:
        raise NotFound("NoVolume", f"disk {disk['id']} has no volume")
    return disk["volume_id"]


def attachment_id_of(disk: DiskRow) -> str:
    """Return the ID of a disk's attachment, or raise NotFound if the disk is not claimed yet."""
    if disk["attachment_id"] is None:
        raise NotFound("NoAttachment", f"disk {disk['id']} has no attachment")
    return disk["attachment_id"]


def host_of(server: ServerRow) -> str:
    """Return the name of a server's host, or raise Refused if the server has none."""
    if server["host"] is None:
        raise Refused("NoHost", f"server {server['id']} has no host")
    return server["host"]


async def detaching_disk_ids(db: Connection, server_id: str) -> set[str]:
    """Return the IDs of the disks that pending jobs are removing from a server."""
    table = JOBS.table
    kinds = table.c.kind.in_(("disk.detach", "disk.drop"))
    query = sa.select(table.c.parameters).where(table.c.subject_id == server_id, kinds)
    job_params = await rows.fetch_values(db, query)
    return {str(params.get("part_id") or params.get("disk_id")) for params in job_params}


async def get_nics(db: Connection, *server_ids: str) -> list[NicRow]:
    """Return the interfaces of the given servers in order of position."""
    return await rows.filter_in(db, NICS, "server_id", server_ids, "position", "created_us")


async def get_interfaces(db: Connection, service: Service, *server_ids: str) -> list[NicRow]:
    """Return the servers' interfaces for display, with their current network names."""
    nic_rows = await get_nics(db, *server_ids)
    names = await service.networks.network_names(db, {row["network_id"] for row in nic_rows})
    for row in nic_rows:
        row["network_name"] = names.get(row["network_id"], row["network_name"])
    return nic_rows


def notify_host(db: Connection, service: Service, host: str | None) -> None:
    """Wake a host's long poll for its desired state after this transaction commits."""
    after_commit(db, f"host {host}", partial(service.desired_state_changed.wake, host))


async def update(
    db: Connection, service: Service, server_id: str, **columns: Unpack[Partial[ServerRow]]
) -> None:
    """Update a server's columns and `updated_us`, and notify its host.

    If the update changes the server's host, only the new host is notified.
    """
    if not USAGE_COLUMNS.isdisjoint(columns):
        changed(db, "server", server_id)
    values = {**columns, "updated_us": service.now_us(), "server_id": server_id}
    notify_host(db, service, (await db.execute(UPDATE, values)).scalar())


def power_request_columns(
    row: ServerRow, power: str, command: str = "", argument: str = ""
) -> Partial[ServerRow]:
    """Return the server columns that set the desired power state to `power`.

    `command` queues a one-time action, such as a reboot, which the host runs even if the guest is
    already in that power state. This function is pure.
    """
    # The host remembers completed commands even if this database was restored from an older backup.
    number = max(row["command_number"], row["observed_command"])
    pending = [entry for entry in row["commands"] if entry["id"] > row["observed_command"]]
    if power != row["power"]:  # Cancel commands that were meant for a different power state.
        pending = [entry for entry in pending if entry["kind"] == "resize_disk"]
    if command:
        number += 1
        pending.append({"id": number, "kind": command, "argument": argument})
    return {"power": power, "commands": pending, "command_number": number}


def check_state(row: ServerRow, action: str) -> None:
    """Raise Conflict if the server's state does not allow the action.

    Raise Refused if the server is on bare metal, and the action is not supported there.
    """
    bare_metal.check_action(row, action)
    check_action(action, row["vm_state"], row["task_state"], row["id"])


def is_built(row: ServerRow) -> bool:
    """Return True if a server has ever launched, or its host is meant to have its guest defined.

    The resources of a failed server are released only if this returns False. This function is pure.
    """
    return bool(row["launched_us"] or row["present"])


def check_on_host(row: ServerRow) -> str:
    """Return the server's host, or raise Conflict if it has none or was never built."""
    if not (row["host"] and is_built(row)):
        raise conflict(f"Instance {row['id']} is not ready")
    return row["host"]


async def record_action_start(
    db: Connection,
    service: Service,
    context: RequestContext,
    server_id: str,
    action: str,
    *,
    event: str = "",
) -> str:
    """Record the start of an instance action and return its ID.

    If `event` is set, the action begins with an unfinished event of that name. The API looks up
    actions by request ID, so a request ID is generated if `context` has none.
    """
    now_us = service.now_us()
    action_id = service.new_id()
    events = [] if not event else [started_event(event, now_us)]
    row: ActionRow = {
        "id": action_id,
        "server_id": server_id,
        "request_id": context.request_id or f"req-{service.new_id()}",
        "action": action,
        "project_id": context.identity.project_id,
        "user_id": context.identity.user_id,
        "message": None,
        "events": events,
        "start_us": now_us,
        "updated_us": now_us,
    }
    await rows.insert(db, ACTIONS, row)
    return action_id


def started_event(event: str, now_us: int) -> ActionEvent:
    """Return the record of an event that has started but not finished."""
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
    """Record the result of an instance action and finish its open events."""
    row = await rows.by_id(db, ACTIONS, action_id) if action_id else None
    if row is None:
        return
    if not all(event["finish_us"] for event in row["events"]):
        event_name = f"{row['action']} failed" if error else row["action"]
        record_event(db, "server", event_name, {"id": row["server_id"]})
    now_us = service.now_us()
    events: list[ActionEvent] = [
        event
        if event["finish_us"]
        else {
            **event,
            "finish_us": now_us,
            "result": "Error" if error else "Success",
            "details": error or None,
            "host": host,
        }
        for event in row["events"]
    ]
    changes: Partial[ActionRow] = {"events": events[-EVENTS_MAX:], "updated_us": now_us}
    if error:
        changes["message"] = "Error"
    await rows.update(db, ACTIONS, action_id, changes)


async def add_job(
    db: Connection,
    service: Service,
    context: RequestContext,
    kind: str,
    server_id: str,
    *,
    deadline_s: int = 300,
    **parameters: Unpack[JobParameters],
) -> None:
    """Add the job that completes an operation, and wake the worker after the commit."""
    identity, now_us = context.identity, service.now_us()
    requester = Requester(identity.project_id, identity.user_id, context.request_id)
    job = Job(service.new_id(), kind, server_id, requester, now_us, deadline_s, 0, parameters)
    await JOBS.add(db, job)
    after_commit(db, "compute", service.wake)


async def add_followup_job(
    db: Connection,
    service: Service,
    parent_job: JobRow,
    kind: str,
    **parameters: Unpack[JobParameters],
) -> None:
    """Add a job with the same server and requester as the job row `parent_job`."""
    requester = Requester(parent_job["project_id"], parent_job["user_id"], parent_job["request_id"])
    server_id = parent_job["subject_id"]
    await JOBS.add(
        db,
        Job(service.new_id(), kind, server_id, requester, service.now_us(), 3600, 0, parameters),
    )


class ActionStart(NamedTuple):
    """An action to start: its recorded name, job kind, task state and deadline."""

    action: str
    job_kind: str
    task_state: str | None
    deadline_s: int = 300


async def start_action(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: ServerRow,
    action: ActionStart,
    columns: Partial[ServerRow] | None = None,
    **parameters: Unpack[JobParameters],
) -> None:
    """Start an action by recording it, setting the task state and adding its job.

    `columns` carries changes to the desired state.

    The job may wait for a guest shutdown. If the image allows a longer shutdown than the default,
    the extra time is added to the deadline.
    """
    event = f"compute_{action.action.replace('-', '_')}"
    action_id = await record_action_start(
        db, service, context, row["id"], action.action, event=event
    )
    changes: Partial[ServerRow] = {"task_state": action.task_state}
    await update(db, service, row["id"], **(changes | (columns or {})))
    parameters |= {"action_id": action_id, "task": action.task_state, "was": row["vm_state"]}
    deadline_s = action.deadline_s + max(
        0, image_properties.shutdown_timeout_s(row) - image_properties.SHUTDOWN_TIMEOUT_S
    )
    if bare_metal.is_bare_metal(row["flavor"]):
        deadline_s = max(deadline_s, bare_metal.DEADLINE_S)
    await add_job(
        db, service, context, action.job_kind, row["id"], deadline_s=deadline_s, **parameters
    )


async def list_on_host(db: Connection, host: str) -> list[ServerRow]:
    """Return the undeleted servers on a host."""
    server_rows = await rows.filter_by(db, TABLE, host=host, deleted_us=0)
    return sorted(server_rows, key=lambda row: row["number"])
