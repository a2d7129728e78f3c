"""Stack, resource and event rows. Each action or status change records an event."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple, Unpack

import msgspec
import sqlalchemy as sa

from core.jobs.queue import Job, JobQueue, Requester
from core.json_types import JsonObject
from core.observability.request_scope import current_request_id
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial
from ringstack.services.orchestration import quota
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import deployment, event, job, resource, stack
from ringstack.services.orchestration.tables.deployment import DeploymentRow
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.event import EventRow
from ringstack.services.orchestration.tables.job import JobParameters
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRef, StackRow, StackSummary
from ringstack.services.orchestration.template import masking
from ringstack.services.orchestration.template.definition import (
    PseudoParameters,
    ResolvedTemplate,
    StackDefinition,
    secrets_of,
)
from ringstack.services.orchestration.template.hidden_values import hidden_in
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator

TABLE, RESOURCES, EVENTS = stack.stack, resource.resource, event.event
JOBS = JobQueue(job.job)
IN_PROGRESS, COMPLETE, FAILED = "IN_PROGRESS", "COMPLETE", "FAILED"
CREATE, UPDATE, DELETE, ROLLBACK = "CREATE", "UPDATE", "DELETE", "ROLLBACK"
CHECK, SUSPEND, RESUME = "CHECK", "SUSPEND", "RESUME"
SNAPSHOT, RESTORE = "SNAPSHOT", "RESTORE"
# Actions that neither create, update nor delete resources.
STACK_ACTIONS = (CHECK, SUSPEND, RESUME, SNAPSHOT)
# Failure reason for an interrupted action. It does not imply that the resource is unhealthy.
INTERRUPTED = "The operation was interrupted."
# Rows written by earlier versions still have the old text.
INTERRUPTED_REASONS = (INTERRUPTED, "it was broken off")
# The start of the reason for a failed check after which an update does not replace the resource.
RECOVERABLE = "The resource has failed, but still has its data: "
SIGNAL = "SIGNAL"  # The action of an event that records a signal.
# The statuses of such an event for `SignalResource`. See `orchestration.resources.creation_policy`.
SIGNAL_STATUSES = ("SUCCESS", "FAILURE")
ADOPT = "ADOPT"  # Takes over existing resources.
# Action of a stack that has only a change set, or of a resource not yet created or adopted.
INIT = "INIT"
# Resource data key: the resource was replaced before the last update began.
REPLACED_EARLIER = "past"
# Resource data key: the resource was healthy when its deletion was rejected.
DELETE_REJECTED = "untouched"
# Other resource data keys:
REMOVED_BEFORE_UPDATE = "gone_before"  # A group's removed member names when the update began.
# Dependencies that only a nested stack's retired resources have.
RETIRED_DEPENDENCIES = "former_needs"
NEEDS_UPDATE = "needs_update"  # A rollback has exchanged resources inside this nested stack.
PORTS_RELEASED = "released"  # The resource has detached its ports for a replacement.
UPDATE_REJECTED = "rejected"  # [revision, reason] of an update that was rejected before it began.

NO_DEADLINE_S = 10 * 365 * 86_400
POST_EVENTS, POST_METADATA = (
    "stack.post_events",
    "stack.post_metadata",
)  # See `orchestration.queue_jobs`.
POST_DEADLINE_S = 86_400
DEPTH_MAX = 5
STACKS_MAX = 512  # Per project, excluding nested stacks.
EVENTS_MAX = 1000  # Per stack.
LAST_EVENT = sa.select(sa.func.max(EVENTS.c.number)).where(
    EVENTS.c.stack_id == sa.bindparam("stack")
)


def new_row(service: Service, **columns: Unpack[Partial[StackRow]]) -> StackRow:
    """Return a row for a new root stack. `columns` overrides the defaults."""
    now_us, stack_id = service.now_us(), service.new_id()
    row = placeholder(id=stack_id, root_id=stack_id, created_us=now_us, started_us=now_us)
    return {**row, **columns}


def placeholder(**columns: Unpack[Partial[StackRow]]) -> StackRow:
    """Return a row for a stack that is only validated. `columns` overrides the defaults."""
    return {
        "id": "",
        "name": "",
        "project_id": "",
        "user_id": "",
        "user_name": "",
        "owner_id": None,
        "root_id": "",
        "action": CREATE,
        "status": IN_PROGRESS,
        "reason": "Stack CREATE started",
        "revision": 1,
        "definition": {},
        "previous_definition": None,
        "timeout_min": None,
        "disable_rollback": True,
        "tags": [],
        "created_us": 0,
        "updated_us": None,
        "started_us": 0,
        "deleted_us": 0,
        "summary": {"description": "", "imports": []},
        **columns,
    }


def summary(definition: StoredDefinition, *, had_hidden: bool = False) -> StackSummary:
    """Return the summary that listings use instead of the possibly large definition.

    `had_hidden` means that the stack had hidden parameters before, whose values may remain in its
    resources.
    """
    template = definition.get("template") or {}
    description = template.get("description") or template.get("Description") or ""
    imports = sorted(definition.get("imports") or {})
    return {
        "description": str(description),
        "imports": imports,
        "bytes": quota.size_of(definition),
        "hides": had_hidden or bool(definition.get("secrets") or hidden_in(template)),
    }


async def has_hidden_parameters(db: Connection, root_id: str) -> bool:
    """Return True if a root stack or any nested stack has or had hidden parameters."""
    summaries = await rows.fetch_values(
        db, sa.select(TABLE.c.summary).where(TABLE.c.root_id == root_id)
    )
    return any(stack_summary.get("hides", True) for stack_summary in summaries)


def without_hidden(row: StackRow, reason: str) -> str:
    """Mask hidden values in a message from a service or guest.

    Every reader of the stack can see these messages.
    """
    secrets = secrets_of(load_definition(row["definition"]))
    return str(masking.masked(reason, masking.SecretMatcher(secrets))) if secrets else reason


async def get(db: Connection, stack_id: str) -> StackRow:
    """Return a stack by ID. Raises Fault 404 if it does not exist."""
    row = await rows.by_id(db, TABLE, stack_id)
    if row is None:
        raise not_found(stack_id)
    return row


def not_found(name: str) -> StackFault:
    """Return Heat's 404 error for a missing stack."""
    return StackFault(404, "EntityNotFound", f"The Stack ({name[:255]}) could not be found.")


def tree(stack_id: str, depth: int = DEPTH_MAX) -> sa.CompoundSelect[Any]:
    """Return a query for the IDs of a stack and its nested stacks, down to `depth`.

    Deleted stacks are included.
    """
    levels = [sa.select(TABLE.c.id).where(TABLE.c.id == stack_id).correlate(None)]
    for _ in range(depth):
        levels.append(sa.select(TABLE.c.id).where(TABLE.c.owner_id.in_(levels[-1])).correlate(None))
    return sa.union_all(*levels)


async def list_resources(db: Connection, *stack_ids: str) -> list[ResourceRow]:
    """Return the resources of these stacks, oldest first."""
    return await rows.filter_in(db, RESOURCES, "stack_id", stack_ids, "created_us", "id")


async def resources_by_name(db: Connection, stack_id: str, *names: str) -> list[ResourceRow]:
    """Return a stack's current resources with these names, oldest first."""
    columns = RESOURCES.c
    statement = RESOURCES.select().where(columns.stack_id == stack_id, columns.name.in_(names))
    matches = await rows.fetch_all(db, statement.where(~columns.replaced))
    return sorted(matches, key=lambda row: (row["created_us"], row["id"]))


async def insert(db: Connection, service: Service, row: StackRow) -> None:
    """Insert a new stack. If it is a root stack with status IN_PROGRESS, also enqueue its job.

    Raises:
        Fault: 409 if the name is taken, or 403 if a limit is reached.
    """
    not_deleted = (TABLE.c.project_id == row["project_id"], TABLE.c.deleted_us == 0)
    if row["owner_id"] is None:
        if await rows.count(db, TABLE, *not_deleted, TABLE.c.name == row["name"]):
            raise StackFault(409, "StackExists", f"The Stack ({row['name']}) already exists.")
        if await rows.count(db, TABLE, *not_deleted, TABLE.c.owner_id.is_(None)) >= STACKS_MAX:
            text = f"You have reached the maximum stacks per tenant, {STACKS_MAX}."
            raise StackFault(403, "RequestLimitExceeded", text)
    stack_summary = summary(row["definition"])
    check_quota = quota.check if row["owner_id"] is None else quota.check_nested
    await check_quota(db, row["project_id"], stack_summary["bytes"])
    await rows.insert(db, TABLE, {**row, "summary": stack_summary})
    await record_event(db, service, row, None)
    if row["owner_id"] is None and row["status"] == IN_PROGRESS:
        await enqueue(db, service, row)


def require_root_stack(row: StackRow) -> None:
    """Raise Fault 409 for a nested stack. Only root stacks have jobs and accept changes."""
    if row["owner_id"] is not None:
        message = f"{row['name']} is a nested stack: change the root stack instead"
        raise StackFault(409, "ActionInProgress", message)


async def enqueue(db: Connection, service: Service, row: StackRow, *, force: bool = False) -> None:
    """Ensure that a stack has a job and wake its worker.

    `force` adds a job even if one exists. Use it when the existing job is about to end.
    """
    require_root_stack(row)
    if force or not await JOBS.has(db, row["root_id"], "stack.advance"):
        requester = Requester(row["project_id"], row["user_id"], current_request_id())
        job_id, now_us = service.new_id(), service.now_us()
        await JOBS.add(
            db, Job(job_id, "stack.advance", row["root_id"], requester, now_us, NO_DEADLINE_S)
        )
    await wake_worker(db, service, row["root_id"])


async def add_job(
    db: Connection,
    service: Service,
    row: StackRow,
    kind: str,
    subject_id: str,
    parameters: JobParameters | None = None,
) -> None:
    """Add a job that posts to a queue for a stack, and wake the worker."""
    requester = Requester(row["project_id"], row["user_id"], current_request_id())
    job_id, now_us = service.new_id(), service.now_us()
    await JOBS.add(
        db, Job(job_id, kind, subject_id, requester, now_us, POST_DEADLINE_S, parameters=parameters)
    )
    after_commit(db, "stack", service.wake)


async def post_server_metadata(
    db: Connection, service: Service, project_id: str, server_id: str
) -> None:
    """Ensure that a job posts a server's metadata, if the server uses `ZAQAR_MESSAGE`."""
    for row in await rows.filter_in(db, RESOURCES, "physical_id", [server_id]):
        if row["properties"].get("software_config_transport") == "ZAQAR_MESSAGE":
            stack_row = await get(db, row["stack_id"])
            is_pending = await JOBS.has(db, row["id"], POST_METADATA)
            if stack_row["project_id"] == project_id and not is_pending:
                await add_job(db, service, stack_row, POST_METADATA, row["id"])


def event_sinks(row: StackRow) -> list[JsonObject]:
    """Return the `event_sinks` of a stack's environment."""
    return row["definition"].get("environment", {}).get("event_sinks", [])


def start_columns(service: Service, row: StackRow, action: str) -> Partial[StackRow]:
    """Return the column changes that start an action on a stack."""
    return {
        "action": action,
        "status": IN_PROGRESS,
        "reason": f"Stack {action} started",
        "revision": row["revision"] + 1,
        "started_us": service.now_us(),
    }


async def start_action(
    db: Connection, service: Service, row: StackRow, action: str, columns: Partial[StackRow]
) -> None:
    """Start an action, also changing `columns`. Raises Fault 409 for a nested stack."""
    row = await update_stack(db, service, row, **start_columns(service, row, action) | columns)
    await enqueue(db, service, row)


async def wake_worker(db: Connection, service: Service, root_id: str) -> None:
    """Make a stack's waiting job due immediately, because the stack has changed."""
    table = JOBS.table
    is_unclaimed = (table.c.subject_id == root_id, table.c.owner.is_(None))
    await rows.update_where(db, table, {"lease_us": service.now_us()}, *is_unclaimed)
    after_commit(db, "stack", service.wake)


async def update_stack(
    db: Connection, service: Service, row: StackRow, **columns: Unpack[Partial[StackRow]]
) -> StackRow:
    """Update a stack's columns, recording an event for a new action or status."""
    if "definition" in columns:
        columns["summary"] = summary(
            columns["definition"], had_hidden=row["summary"].get("hides", True)
        )
    # A superseding update retains the earlier rollback point.
    if "previous_definition" in columns and row["status"] != IN_PROGRESS:
        await set_rollback_point(db, row["id"])
        if columns["previous_definition"] is not None:
            columns["previous_definition"] = {
                **columns["previous_definition"],
                "rollback_point_us": service.now_us(),
            }
    await rows.update(db, TABLE, row["id"], columns)
    after: StackRow = {**row, **columns}
    if {"action", "status"} & columns.keys():
        await record_event(db, service, after, None)
    return after


async def set_rollback_point(db: Connection, stack_id: str) -> None:
    """Make the current resources of a stack tree the state to which a rollback returns."""
    for group_id, data in await groups_with_removals(db, stack_id):
        del data[REMOVED_BEFORE_UPDATE]
        await rows.update(db, RESOURCES, group_id, {"data": data})
    retired = RESOURCES.select().where(
        RESOURCES.c.stack_id.in_(tree(stack_id)), RESOURCES.c.replaced
    )
    for resource_row in await rows.fetch_all(db, retired):
        data = {**resource_row["data"], REPLACED_EARLIER: True}
        await rows.update(db, RESOURCES, resource_row["id"], {"data": data})


async def groups_with_removals(db: Connection, stack_id: str) -> list[tuple[str, JsonObject]]:
    """Return the ID and data of the groups in a tree whose member removals a rollback must undo.

    These groups have applied `removal_policies` since the last `set_rollback_point`.
    """
    columns = RESOURCES.c
    statement = sa.select(columns.id, columns.data).where(
        columns.stack_id.in_(tree(stack_id)), columns.resolved_type == "OS::Heat::ResourceGroup"
    )
    groups = await rows.fetch_tuples(db, statement)
    return [(group_id, data) for group_id, data in groups if REMOVED_BEFORE_UPDATE in data]


async def interrupt(db: Connection, service: Service, owner_id: str) -> None:
    """Mark the operations in progress in a failed stack and its nested stacks as failed.

    The operations resume only with the next requested action.
    """
    in_progress = RESOURCES.c.stack_id == owner_id, RESOURCES.c.status == IN_PROGRESS
    waiting = sa.select(RESOURCES.c.id).where(*in_progress)
    table = deployment.deployment
    columns: Partial[DeploymentRow] = {
        "status": FAILED,
        "status_reason": "The operation was interrupted because the stack failed.",
    }
    await rows.update_where(
        db, table, columns, table.c.id.in_(waiting), table.c.status == IN_PROGRESS
    )
    # Nothing polls these resources any more, and the next action must query them again.
    in_stack_action = RESOURCES.c.action.in_(STACK_ACTIONS)
    interrupted: Partial[ResourceRow] = {"status": FAILED, "reason": INTERRUPTED}
    await rows.update_where(db, RESOURCES, interrupted, *in_progress, in_stack_action)
    for nested in await rows.filter_in(db, TABLE, "owner_id", [owner_id], "created_us"):
        if nested["status"] == IN_PROGRESS and nested["action"] != DELETE:
            text = f"Stack {nested['action']} cancelled: the parent stack failed"
            revision = nested["revision"] + 1
            await update_stack(db, service, nested, status=FAILED, reason=text, revision=revision)
            await interrupt(db, service, nested["id"])


async def record_event(
    db: Connection, service: Service, stack_row: StackRow, resource_row: ResourceRow | None
) -> None:
    """Record an event for a stack, or for one of its resources."""
    number = int((await db.execute(LAST_EVENT, {"stack": stack_row["id"]})).scalar() or 0) + 1
    subject = resource_row or stack_row
    event_row: EventRow = {
        "id": service.new_id(),
        "stack_id": stack_row["id"],
        "number": number,
        "resource_name": subject["name"],
        "resource_type": "OS::Heat::Stack" if resource_row is None else resource_row["type"],
        "physical_id": stack_row["id"] if resource_row is None else resource_row["physical_id"],
        "action": subject["action"],
        "status": subject["status"],
        "reason": subject["reason"],
        "created_us": service.now_us(),
    }
    await rows.insert(db, EVENTS, event_row)
    if event_sinks(stack_row) and not await JOBS.has(db, stack_row["id"], POST_EVENTS):
        cursor: JobParameters = {"after_event": number - 1}
        await add_job(db, service, stack_row, POST_EVENTS, stack_row["id"], cursor)
    if number % 100 == 0:
        is_old = EVENTS.c.stack_id == stack_row["id"], EVENTS.c.number <= number - EVENTS_MAX
        await rows.delete(db, EVENTS, *is_old, ~is_signal(stack_row["started_us"]))


def is_signal(since_us: int) -> sa.ColumnElement[bool]:
    """Return a condition that matches the `SignalResource` events from `since_us` on."""
    return sa.and_(EVENTS.c.status.in_(SIGNAL_STATUSES), EVENTS.c.created_us >= since_us)


def with_files(row: StackRow, files: dict[str, str]) -> StackRow:
    """Return a nested stack's row with the root stack's files, which are stored once."""
    return {**row, "definition": {**row["definition"], "files": files}}


def pseudo_parameters(row: StackRef) -> PseudoParameters:
    """Return the `OS::` pseudo parameters of a stack."""
    return {
        "OS::stack_name": row["name"],
        "OS::stack_id": row["id"],
        "OS::project_id": row["project_id"],
    }


def load_definition(raw: StoredDefinition) -> StackDefinition:
    """Convert a stored definition to a StackDefinition."""
    return msgspec.convert(raw, StackDefinition)


def resolve_template(row: StackRow) -> ResolvedTemplate:
    """Return a stack's resolved template. Raises TemplateFault if it is invalid."""
    return ResolvedTemplate(
        load_definition(row["definition"]), pseudo_parameters(row), evaluate=YaqlEvaluator()
    )


class Outputs(NamedTuple):
    """Output values by name, and the errors of outputs that failed to evaluate."""

    values: dict[str, Any]
    failures: dict[str, str]


def outputs(row: StackRow, resource_rows: Iterable[ResourceRow]) -> Outputs:
    """Evaluate a stack's outputs from its resources. This can be slow."""
    return outputs_of(resolve_template(row), resource_rows)


def outputs_of(resolved: ResolvedTemplate, resource_rows: Iterable[ResourceRow]) -> Outputs:
    """Evaluate the outputs of an already resolved template."""
    resolved.add_resource_data(resource_rows)
    values = {name: resolved.output(name) for name in resolved.template.outputs}
    return Outputs(values, resolved.failures)
