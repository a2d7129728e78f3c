"""Rows of stacks: made, found, changed; each change of `action` or `status` is an event."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from core.jobs.queue import Job, JobQueue, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.rows import Row
from stackd import quota
from stackd.fault import StackFault
from stackd.service import Service
from stackd.tables import deployment, event, resource, stack, work
from stackd.template import masking
from stackd.template.definition import (
    Facts,
    ResolvedTemplate,
    StackDefinition,
    hidden_in,
    secrets_of,
)
from stackd.template.yaql_client import Expressions

TABLE, RESOURCES, EVENTS = stack.stack, resource.resource, event.event
JOBS = JobQueue(work.work)
IN_PROGRESS, COMPLETE, FAILED = "IN_PROGRESS", "COMPLETE", "FAILED"
CREATE, UPDATE, DELETE, ROLLBACK = "CREATE", "UPDATE", "DELETE", "ROLLBACK"
CHECK, SUSPEND, RESUME = "CHECK", "SUSPEND", "RESUME"
SNAPSHOT, RESTORE = "SNAPSHOT", "RESTORE"
ROUNDS = (CHECK, SUSPEND, RESUME, SNAPSHOT)  # they change no resource
BROKEN_OFF = "it was broken off"  # a reason that says nothing of how well a resource is
ADOPT = "ADOPT"  # it takes up what there is
INIT = "INIT"  # a stack that has a change set and nothing else; a resource that was not found yet
PAST = "past"  # in a resource's data: it had been replaced before the last change began
UNTOUCHED = "untouched"  # there, too: it was well when its removal was refused
# More keys in a resource's data.
GONE_BEFORE = "gone_before"  # A group's removed member names when the update began.
FORMER_NEEDS = "former_needs"  # Dependencies that only a nested stack's retired resources have.
NEEDS_UPDATE = "needs_update"  # A rollback has exchanged resources inside this nested stack.
RELEASED = "released"  # The resource has detached its ports for a replacement.
REJECTED = "rejected"  # [revision, reason] of an update that was rejected before it began.
# Key in a stack's `former` definition: the time of the state to which a rollback returns.
ROLLBACK_POINT_US = "rollback_point_us"
FOR_EVER_S = 10 * 365 * 86_400
DEPTH_MAX = 5
STACKS_MAX = 512  # of a project, nested ones left out
EVENTS_MAX = 1000  # of a stack
LAST_EVENT = sa.select(sa.func.max(EVENTS.c.number)).where(
    EVENTS.c.stack_id == sa.bindparam("stack")
)


def new_row(service: Service, name: str, project_id: str, user_id: str, **columns: Any) -> Row:
    """A stack that is about to be made; `columns` say what is not as usual."""
    now_us, stack_id = service.now_us(), service.new_id()
    return {
        "id": stack_id,
        "name": name,
        "project_id": project_id,
        "user_id": user_id,
        "user_name": "",
        "owner_id": None,
        "root_id": stack_id,
        "action": CREATE,
        "status": IN_PROGRESS,
        "reason": "Stack CREATE started",
        "revision": 1,
        "wanted": {},
        "former": None,
        "timeout_min": None,
        "disable_rollback": True,
        "tags": [],
        "created_us": now_us,
        "updated_us": None,
        "begun_us": now_us,
        "deleted_us": 0,
        **columns,
    }


def summary(wanted: Row, *, hid: bool = False) -> Row:
    """What lists tell of a stack without its templates, which may be megabytes. What it `hid` once may still be in its resources. Pure."""
    template = wanted.get("template") or {}
    told = template.get("description") or template.get("Description") or ""
    imports = sorted(wanted.get("imports") or {})
    found = {"description": str(told), "imports": imports, "bytes": quota.size_of(wanted)}
    return {**found, "hides": hid or bool(wanted.get("secrets") or hidden_in(template))}


async def hides(db: Connection, root_id: str) -> bool:
    """Whether an outermost stack, or one within it, has or had hidden parameters."""
    every = await rows.fetch_all(db, sa.select(TABLE.c.brief).where(TABLE.c.root_id == root_id))
    return any(one["brief"].get("hides", True) for one in every)


def without_hidden(row: Row, reason: str) -> str:
    """Words of a service or a guest, which all read who see the stack. Pure."""
    secrets = secrets_of(load_definition(row["wanted"]))
    return str(masking.masked(reason, masking.Texts(secrets))) if secrets else reason


async def get(db: Connection, stack_id: str) -> Row:
    """One that is there. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, stack_id)
    if row is None:
        raise absent(stack_id)
    return row


def absent(name: str) -> StackFault:
    """404 as Heat words it."""
    return StackFault(404, "EntityNotFound", f"The Stack ({name[:255]}) could not be found.")


def tree(stack_id: str, depth: int = DEPTH_MAX) -> sa.CompoundSelect[Any]:
    """Ids of a stack and of those within it, so many levels deep; also of those that have gone."""
    levels = [sa.select(TABLE.c.id).where(TABLE.c.id == stack_id).correlate(None)]
    for _ in range(depth):
        levels.append(sa.select(TABLE.c.id).where(TABLE.c.owner_id.in_(levels[-1])).correlate(None))
    return sa.union_all(*levels)


async def resources_of(db: Connection, *stack_ids: str) -> list[Row]:
    """Their resources, oldest first."""
    return await rows.filter_in(db, RESOURCES, "stack_id", stack_ids, "created_us", "id")


async def named(db: Connection, stack_id: str, *names: str) -> list[Row]:
    """Those of its resources that have these names now, oldest first."""
    held = RESOURCES.c
    found = RESOURCES.select().where(held.stack_id == stack_id, held.name.in_(names))
    several = await rows.fetch_all(db, found.where(~held.replaced))
    return sorted(several, key=lambda row: (row["created_us"], row["id"]))


async def insert(db: Connection, service: Service, row: Row) -> None:
    """Write a new stack and the job that makes it. Raises Fault 409 for a name that is taken, 403 for too many."""
    alive = (TABLE.c.project_id == row["project_id"], TABLE.c.deleted_us == 0)
    if row["owner_id"] is None:
        if await rows.count(db, TABLE, *alive, TABLE.c.name == row["name"]):
            raise StackFault(409, "StackExists", f"The Stack ({row['name']}) already exists.")
        if await rows.count(db, TABLE, *alive, TABLE.c.owner_id.is_(None)) >= STACKS_MAX:
            text = f"You have reached the maximum stacks per tenant, {STACKS_MAX}."
            raise StackFault(403, "RequestLimitExceeded", text)
    brief = summary(row["wanted"])
    check_room = quota.check if row["owner_id"] is None else quota.check_within
    await check_room(db, row["project_id"], brief["bytes"])
    await rows.insert(db, TABLE, {**row, "brief": brief})
    await note(db, service, row, None)
    if row["owner_id"] is None and row["status"] == IN_PROGRESS:
        await enqueue(db, service, row)


def check_outermost(row: Row) -> None:
    """Only such a stack has a job, and only of it is a change asked. Raises Fault 409."""
    if row["owner_id"] is not None:
        raise StackFault(409, "ActionInProgress", f"{row['name']} is within a stack: change that")


async def enqueue(db: Connection, service: Service, row: Row, *, anew: bool = False) -> None:
    """Somebody works on a stack from now on, or still; `anew`: who did is just ending."""
    check_outermost(row)
    if anew or not await JOBS.has(db, row["root_id"], "stack.advance"):
        requester = Requester(row["project_id"], row["user_id"])
        job = Job(
            service.new_id(),
            "stack.advance",
            row["root_id"],
            requester,
            service.now_us(),
            FOR_EVER_S,
        )
        await JOBS.add(db, job)
    await wake_worker(db, service, row["root_id"])


async def wake_worker(db: Connection, service: Service, root_id: str) -> None:
    """Something has happened to a stack that may be waited for: whoever is to look at it later does so now."""
    table = JOBS.table
    waits = (table.c.subject_id == root_id, table.c.owner.is_(None))
    await rows.update_where(db, table, {"lease_us": service.now_us()}, *waits)
    after_commit(db, "stack", service.wake)


async def change(db: Connection, service: Service, row: Row, **columns: Any) -> Row:
    """Change a stack; what it does and how that stands is an event."""
    if "wanted" in columns:
        columns["brief"] = summary(columns["wanted"], hid=row["brief"].get("hides", True))
    if "former" in columns and row["status"] != IN_PROGRESS:  # else it goes back as far as before
        await set_rollback_point(db, row["id"])
        if columns["former"] is not None:
            columns["former"] = {**columns["former"], ROLLBACK_POINT_US: service.now_us()}
    await rows.update(db, TABLE, row["id"], columns)
    after = {**row, **columns}
    if {"action", "status"} & columns.keys():
        await note(db, service, after, None)
    return after


async def set_rollback_point(db: Connection, stack_id: str) -> None:
    """Make the current resources of a stack tree the state to which a rollback returns."""
    for group in await groups_with_removals(db, stack_id):
        del group["data"][GONE_BEFORE]
        await rows.update(db, RESOURCES, group["id"], {"data": group["data"]})
    left = RESOURCES.select().where(RESOURCES.c.stack_id.in_(tree(stack_id)), RESOURCES.c.replaced)
    for one in await rows.fetch_all(db, left):
        await rows.update(db, RESOURCES, one["id"], {"data": {**one["data"], PAST: True}})


async def groups_with_removals(db: Connection, stack_id: str) -> list[Row]:
    """Return the groups in a stack tree that applied removal policies since the rollback point."""
    columns = RESOURCES.c
    statement = sa.select(columns.id, columns.data).where(
        columns.stack_id.in_(tree(stack_id)), columns.kind == "OS::Heat::ResourceGroup"
    )
    return [group for group in await rows.fetch_all(db, statement) if GONE_BEFORE in group["data"]]


async def break_off(db: Connection, service: Service, owner_id: str) -> None:
    """What is still being done in a stack that has failed, and in those within it, waits until somebody asks for more."""
    at_it = RESOURCES.c.stack_id == owner_id, RESOURCES.c.status == IN_PROGRESS
    waiting = sa.select(RESOURCES.c.id).where(*at_it)
    table = deployment.deployment
    columns = {"status": FAILED, "status_reason": "Nobody waits for it any more."}
    await rows.update_where(
        db, table, columns, table.c.id.in_(waiting), table.c.status == IN_PROGRESS
    )
    asked = RESOURCES.c.action.in_(
        ROUNDS
    )  # nobody sees after them, and the next action is to ask them
    ended = {"status": FAILED, "reason": BROKEN_OFF}
    await rows.update_where(db, RESOURCES, ended, *at_it, asked)
    for inner in await rows.filter_in(db, TABLE, "owner_id", [owner_id], "created_us"):
        if inner["status"] == IN_PROGRESS and inner["action"] != DELETE:
            text = f"Stack {inner['action']} cancelled: the stack around it has failed"
            changes = {"status": FAILED, "reason": text, "revision": inner["revision"] + 1}
            await change(db, service, inner, **changes)
            await break_off(db, service, inner["id"])


async def note(db: Connection, service: Service, owner: Row, one: Row | None) -> None:
    """An event of a stack, or of one of its resources."""
    number = int((await db.execute(LAST_EVENT, {"stack": owner["id"]})).scalar() or 0) + 1
    about = one or owner
    await rows.insert(
        db,
        EVENTS,
        {
            "id": service.new_id(),
            "stack_id": owner["id"],
            "number": number,
            "resource_name": about["name"],
            "resource_type": "OS::Heat::Stack" if one is None else one["type"],
            "physical_id": owner["id"] if one is None else one["physical_id"],
            "action": about["action"],
            "status": about["status"],
            "reason": about["reason"],
            "created_us": service.now_us(),
        },
    )
    if number % 100 == 0:
        await rows.delete(
            db, EVENTS, EVENTS.c.stack_id == owner["id"], EVENTS.c.number <= number - EVENTS_MAX
        )


def with_files(row: Row, files: Mapping[str, str]) -> Row:
    """A stack within has the files of the outermost one, where they are kept once for all."""
    return {**row, "wanted": {**row["wanted"], "files": files}}


def facts_of(row: Row) -> Facts:
    """The parameters that every template has."""
    return {
        "OS::stack_name": row["name"],
        "OS::stack_id": row["id"],
        "OS::project_id": row["project_id"],
    }


def load_definition(raw: Mapping[str, Any]) -> StackDefinition:
    """As it was stored."""
    return msgspec.convert(raw, StackDefinition)


def design_of(row: Row) -> ResolvedTemplate:
    """What a stack is to be. Raises TemplateFault."""
    return ResolvedTemplate(load_definition(row["wanted"]), facts_of(row), evaluate=Expressions())


class Outputs(NamedTuple):
    """What a stack tells, by name, and why something of it is None."""

    values: dict[str, Any]
    failures: dict[str, str]


def outputs(row: Row, held: Iterable[Row]) -> Outputs:
    """What a stack with these resources tells, as far as it is known. Long for some templates."""
    return outputs_of(design_of(row), held)


def outputs_of(design: ResolvedTemplate, held: Iterable[Row]) -> Outputs:
    """The same for who has its design."""
    design.know(held)
    values = {name: design.output(name) for name in design.template.outputs}
    return Outputs(values, design.failures)
