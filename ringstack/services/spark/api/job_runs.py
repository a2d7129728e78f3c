"""The operations that read and cancel job runs."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.json_types import JsonObject
from core.timestamps import SECOND_US, parse_query_time
from ringstack.services.spark import steps
from ringstack.services.spark.api import resources
from ringstack.services.spark.api.resources import get_run, pick
from ringstack.services.spark.decisions import output_of
from ringstack.services.spark.rules import READ_SECRETS
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import FINAL_STATES, RunRow, job_run

STATES = ("SUBMITTED", "QUEUED", "PENDING", "SCHEDULED", "RUNNING", "CANCELLING", *FINAL_STATES)


async def index(service: Service, call: ApiRequest) -> JsonObject:
    """Handle ListJobRuns."""
    conditions = [job_run.c.application_id == call.variables["application_id"]]
    if (after_us := _time_parameter(call, "createdAtAfter")) is not None:
        conditions.append(job_run.c.created_us >= after_us)
    if (before_us := _time_parameter(call, "createdAtBefore")) is not None:
        conditions.append(job_run.c.created_us <= before_us)
    if (mode := call.query.get("mode")) not in {None, "BATCH", "STREAMING"}:
        raise bad_request("mode must be BATCH or STREAMING.")
    async with service.database.read() as db:
        await resources.get_application(db, call)
        if mode == "STREAMING":
            return {"jobRuns": []}
        page, more = await resources.read_page(db, call, job_run, STATES, *conditions)
    return {"jobRuns": [_summary(call, run) | _attempt_times(run) for run in page], **more}


async def show(service: Service, call: ApiRequest) -> JsonObject:
    """Handle GetJobRun."""
    async with service.database.read() as db:
        run = await get_run(db, call)
    if (attempt := call.query.get("attempt")) not in {None, "1"}:
        raise Fault(404, f"Job run {run['id']} has no attempt {attempt!s:.20}.")
    view = {"jobRunId": run["id"], **_common_view(call, run), **_attempt_times(run)}
    view |= resources.visible_settings(call, run)
    view |= {"tags": run["tags"], "retryPolicy": {"maxAttempts": 1}}
    if run["started_us"]:
        view["startedAt"] = run["started_us"] / SECOND_US
        view["queuedDurationMilliseconds"] = max(run["started_us"] - run["created_us"], 0) // 1000
        view |= _utilization(run, run["released_us"] or service.now_us())
    if run["ended_us"]:
        view["endedAt"] = run["ended_us"] / SECOND_US
    return {"jobRun": view}


async def attempts(service: Service, call: ApiRequest) -> JsonObject:
    """Handle ListJobRunAttempts. A run has one attempt."""
    resources.page_size(call)
    async with service.database.read() as db:
        run = await get_run(db, call)
    return {
        "jobRunAttempts": [_summary(call, run) | {"jobCreatedAt": run["created_us"] / SECOND_US}]
    }


async def cancel(service: Service, call: ApiRequest) -> JsonObject:
    """Handle CancelJobRun."""
    async with service.database.write() as db:
        run = await get_run(db, call)
        if run["state"] in {"SUCCESS", "FAILED"}:
            raise bad_request(f"Job run {run['id']} is {run['state']} and cannot be cancelled.")
        await steps.cancel(db, run, "The job run was cancelled by a user.", service.now_us())
    service.wake()
    return {"applicationId": run["application_id"], "jobRunId": run["id"]}


async def output(service: Service, call: ApiRequest) -> JsonObject:
    """Return the tail of the driver's output and the location of the complete logs."""
    async with service.database.read() as db:
        run = await get_run(db, call)
        driver_id, log_uri = run["plan"]["servers"][0]["guest_id"], run["plan"]["log_uri"]
        tails = run["output"] or output_of(
            (await service.guests.get(db, [driver_id])).get(driver_id)
        )
    return (
        pick(_common_view(call, run), "state", "stateDetails")
        | tails
        | {"logUri": log_uri and f"{log_uri}/"}
    )


def _time_parameter(call: ApiRequest, name: str) -> int | None:
    if (text := call.query.get(name)) is None:
        return None
    if (time_us := parse_query_time(text)) is None:
        raise bad_request(f"{name} must be a time in ISO 8601 format.")
    return time_us


def _common_view(call: ApiRequest, run: RunRow) -> JsonObject:
    is_hidden = run["state"] == "FAILED" and not call.is_allowed(READ_SECRETS)
    return resources.common_view(run) | {
        "applicationId": run["application_id"],
        "stateDetails": resources.HIDDEN if is_hidden else run["details"],  # It quotes the output.
        "mode": "BATCH",
        "attempt": 1,
    }


def _summary(call: ApiRequest, run: RunRow) -> JsonObject:
    settings = pick(run["settings"], "name", "createdBy", "executionRole", "releaseLabel")
    return {"id": run["id"], "type": "Spark", **_common_view(call, run), **settings}


def _attempt_times(run: RunRow) -> JsonObject:
    return {
        "attemptCreatedAt": run["created_us"] / SECOND_US,
        "attemptUpdatedAt": run["updated_us"] / SECOND_US,
    }


def _utilization(run: RunRow, until_us: int) -> JsonObject:
    seconds = max(until_us - run["started_us"], 0) // SECOND_US
    servers, hours = run["plan"]["servers"][: run["launched_count"]], seconds / 3600
    utilization = {
        "vCPUHour": round(hours * sum(server["vcpus"] for server in servers), 3),
        "memoryGBHour": round(hours * sum(server["ram_mb"] for server in servers) / 1024, 3),
        "storageGBHour": round(hours * sum(server["disk_gb"] for server in servers), 3),
    }
    return {
        "totalExecutionDurationSeconds": seconds,
        "totalResourceUtilization": utilization,
        "billedResourceUtilization": utilization,
    }
