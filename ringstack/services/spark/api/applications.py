"""The operations on applications. An application has no servers, so its state changes at once."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.spark import capacity
from ringstack.services.spark.api import bodies, resources
from ringstack.services.spark.api.resources import get_application, pick
from ringstack.services.spark.service import Service
from ringstack.services.spark.submit_parameters import check_settings
from ringstack.services.spark.tables import (
    FINAL_STATES,
    QUOTA,
    ApplicationRow,
    application,
    job_run,
)

STATES = ("CREATING", "CREATED", "STARTING", "STARTED", "STOPPING", "STOPPED", "TERMINATED")
TERMINATED_MAX = 100  # For each project.
DEFAULTS: JsonObject = {
    "type": "Spark",
    "architecture": "X86_64",
    "autoStartConfiguration": {"enabled": True},
    "autoStopConfiguration": {"enabled": True, "idleTimeoutMinutes": 15},
}


async def create(service: Service, call: ApiRequest) -> JsonObject:
    """Handle CreateApplication."""
    body, project_id = bodies.body_of(call, bodies.CreateApplication), call.identity.project_id
    number = await service.identity.account_number_of(project_id)
    prefix = f"arn:aws:emr-serverless:{service.region}:{number}:/applications"
    async with service.database.write() as db:
        in_project = application.c.project_id == project_id
        row = await resources.find_repeated(db, application, body, in_project)
        if row is None:
            await QUOTA.check(db, project_id, {"applications": 1})
            shared = resources.new_resource(service, call, body, prefix, "CREATED")
            row = {**shared, "settings": _with_changes(DEFAULTS, body), "stop_due_us": 0}
            await rows.insert(db, application, row)
    return {"applicationId": row["id"], "arn": row["arn"], **pick(row["settings"], "name")}


async def index(service: Service, call: ApiRequest) -> JsonObject:
    """Handle ListApplications."""
    in_project = application.c.project_id == call.identity.project_id
    async with service.database.read() as db:
        page, more = await resources.read_page(db, call, application, STATES, in_project)
    members = "name", "releaseLabel", "type", "architecture"
    summaries = [
        {"id": row["id"], **resources.common_view(row), **pick(row["settings"], *members)}
        for row in page
    ]
    return {"applications": summaries, **more}


async def show(service: Service, call: ApiRequest) -> JsonObject:
    """Handle GetApplication."""
    async with service.database.read() as db:
        row = await get_application(db, call)
    view = {"applicationId": row["id"], **resources.common_view(row), "tags": row["tags"]}
    return {"application": view | resources.visible_settings(call, row)}


async def update(service: Service, call: ApiRequest) -> JsonObject:
    """Handle UpdateApplication."""
    body = bodies.body_of(call, bodies.UpdateApplication)
    async with service.database.write() as db:
        row = await get_application(db, call)
        require_state(row, "updated", "CREATED", "STOPPED")
        settings, now_us = _with_changes(row["settings"], body), service.now_us()
        await rows.update(db, application, row["id"], {"settings": settings, "updated_us": now_us})
    return await show(service, call)


async def start(service: Service, call: ApiRequest) -> JsonObject:
    """Handle StartApplication."""
    async with service.database.write() as db:
        row = await get_application(db, call)
        require_state(row, "started", "CREATED", "STOPPED", "STARTED")
        await set_state(service, db, row, "STARTED")
    return {}


async def stop(service: Service, call: ApiRequest) -> JsonObject:
    """Handle StopApplication."""
    async with service.database.write() as db:
        row = await get_application(db, call)
        require_state(row, "stopped", "CREATED", "STOPPED", "STARTED")
        is_active = job_run.c.application_id == row["id"], job_run.c.state.not_in(FINAL_STATES)
        if count := await rows.count(db, job_run, *is_active):
            raise bad_request(
                f"Application {row['id']} cannot be stopped, because {count} of its job runs have "
                "not ended. Cancel them, or wait for them."
            )
        await set_state(service, db, row, "STOPPED")
    return {}


async def delete(service: Service, call: ApiRequest) -> JsonObject:
    """Handle DeleteApplication. The application stays visible, because clients wait for that."""
    async with service.database.write() as db:
        row = await get_application(db, call)
        if row["state"] != "TERMINATED":
            require_state(row, "deleted", "CREATED", "STOPPED")
        await set_state(service, db, row, "TERMINATED")
        ended = application.c.project_id == row["project_id"], application.c.state == "TERMINATED"
        if old_ids := await resources.surplus_ids(db, application, TERMINATED_MAX, *ended):
            is_done = job_run.c.phase == "done"
            await rows.delete(db, job_run, job_run.c.application_id.in_(old_ids), is_done)
            await rows.delete(db, application, application.c.id.in_(old_ids))
    return {}


def require_state(row: ApplicationRow, participle: str, *states: str) -> None:
    """Raise Fault 400 unless the application is in one of the states."""
    if row["state"] not in states:
        raise bad_request(
            f"Application {row['id']} must be in one of the following states to be {participle}: "
            f"[{', '.join(states)}]. Its state is {row['state']}."
        )


async def set_state(service: Service, db: Connection, row: ApplicationRow, state: str) -> None:
    """Change an application's state, and restart its idle timeout."""
    now_us = service.now_us()
    due_us = capacity.stop_due_us(row["settings"], now_us)
    await rows.update(
        db, application, row["id"], {"state": state, "updated_us": now_us, "stop_due_us": due_us}
    )


def _with_changes(settings: JsonObject, body: JsonObject) -> JsonObject:
    settings = settings | pick(body, "releaseLabel", *bodies.ApplicationSettings.__annotations__)
    for name in ("autoStartConfiguration", "autoStopConfiguration"):
        settings[name] = DEFAULTS[name] | settings[name]
    if scheduler := settings.pop("schedulerConfiguration", None):  # An empty one removes it.
        settings["schedulerConfiguration"] = capacity.SCHEDULER_DEFAULTS | scheduler
    check_settings(bodies.spark_defaults(*settings.get("runtimeConfiguration", ())))
    return settings
