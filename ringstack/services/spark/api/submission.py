"""StartJobRun: the check of the execution role, and the choice of the image and the flavors."""

from __future__ import annotations

import msgspec
import sqlalchemy as sa

from authd.accounts import members
from authd.read_model import MemberRow
from computed.read_model import flavor as flavor_table
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.auth.issuer import Issuer
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.ec2.actions.instance_profiles import may_pass_role
from ringstack.services.managed_guests.contract import GuestImage
from ringstack.services.spark import capacity, roles
from ringstack.services.spark.api import applications, bodies, resources
from ringstack.services.spark.rules import PASS_ROLE
from ringstack.services.spark.service import Service
from ringstack.services.spark.steps import secret_name
from ringstack.services.spark.submit_parameters import ServerSize, parse_submission
from ringstack.services.spark.tables import (
    QUOTA,
    ApplicationRow,
    Plan,
    RunRow,
    Server,
    job_run,
    size_of,
)
from store.upload_journal import GRANT_PREFIX

TIMEOUT_MINUTES = 720
FINISHED_MAX = 1000  # For each project.
LOG_BUCKET_PREFIX = "emr-serverless-logs-"


async def start_job_run(service: Service, call: ApiRequest) -> JsonObject:
    """Handle StartJobRun."""
    body = bodies.body_of(call, bodies.StartJobRun)
    number = await service.identity.account_number_of(call.identity.project_id)
    async with service.database.shared_transaction() as db:
        parent = await resources.get_application(db, call)
        in_application = job_run.c.application_id == parent["id"]
        run = await resources.find_repeated(db, job_run, body, in_application)
        if run is None:
            run = await _new_run(service, db, call, body, parent, number)
            await _check_limits(db, parent, run)
            await rows.insert(db, job_run, run)
            await applications.set_state(service, db, parent, "STARTED")
            is_done = job_run.c.project_id == run["project_id"], job_run.c.phase == "done"
            if old_ids := await resources.surplus_ids(db, job_run, FINISHED_MAX, *is_done):
                await rows.delete(db, job_run, job_run.c.id.in_(old_ids))
    service.wake()
    return {"applicationId": parent["id"], "jobRunId": run["id"], "arn": run["arn"]}


async def _new_run(
    service: Service,
    db: Connection,
    call: ApiRequest,
    body: JsonObject,
    parent: ApplicationRow,
    number: str,
) -> RunRow:
    auto_starts = parent["settings"]["autoStartConfiguration"]["enabled"]
    states = ("CREATED", "STOPPED", "STARTED") if auto_starts else ("STARTED",)
    applications.require_state(parent, "used for a job run", *states)
    role = await _execution_role(db, call, body["executionRoleArn"], number)
    shared = resources.new_resource(service, call, body, f"{parent['arn']}/jobruns", "SUBMITTED")
    queue_minutes = capacity.scheduler_setting(parent["settings"], "queueTimeoutMinutes")
    secret = service.env.random_bytes(32).hex()
    plan = await _plan(service, db, body, parent, shared["id"], number)
    plan["issuer"] = Issuer.of(call.identity).encode()
    size = size_of(*plan["servers"])
    return {
        **shared,
        "vcpus": size["vcpus"],
        "ram_mb": size["ram_mb"],
        "disk_gb": size["disk_gb"],
        "settings": {
            **resources.pick(body, "name", "jobDriver", "configurationOverrides"),
            "executionRole": body["executionRoleArn"],
            "executionTimeoutMinutes": body.get("executionTimeoutMinutes", TIMEOUT_MINUTES),
            "releaseLabel": parent["settings"]["releaseLabel"],
            "createdBy": f"arn:aws:iam::{number}:user/{call.identity.user_id}",
        },
        "application_id": parent["id"],
        "phase": "queued",
        "outcome": "",
        "details": "",
        "role_id": role["id"],
        "grant_id": GRANT_PREFIX + service.env.random_bytes(16).hex(),
        "secret": service.identity.vault.encrypt(secret_name(shared["id"]), secret),
        "plan": plan,
        "network_id": "",
        "launched_count": 0,
        "has_upload_journal": True,  # The journal is created before `admit` commits.
        "output": {},
        "deadline_us": shared["created_us"] + queue_minutes * capacity.MINUTE_US,
        "renew_us": 0,
        "started_us": 0,
        "released_us": 0,
        "ended_us": 0,
    }


async def _execution_role(db: Connection, call: ApiRequest, arn: str, number: str) -> MemberRow:
    prefix, project_id = f"arn:aws:iam::{number}:role/", call.identity.project_id
    if not arn.startswith(prefix):
        raise forbidden("Cross-account pass role is not allowed.")
    lookup = arn.rpartition("/")[2].lower()
    role = await rows.first_by(
        db, members.TABLE, project_id=project_id, kind=members.ROLE, lookup=lookup
    )
    if role is None or arn != prefix + members.full_name(role):
        raise bad_request(f"The execution role {arn} does not exist.")
    if not await may_pass_role(call, number, role, PASS_ROLE):
        raise forbidden(f"You are not authorized to perform: iam:PassRole on resource: {arn}")
    if not roles.is_trusted(role):
        raise bad_request(
            f"Could not assume runtime role {arn}, because its trust policy does not allow the "
            f"service {roles.PRINCIPAL}."
        )
    return role


async def _plan(
    service: Service,
    db: Connection,
    body: JsonObject,
    parent: ApplicationRow,
    run_id: str,
    number: str,
) -> Plan:
    submit, overrides = body["jobDriver"]["sparkSubmit"], body.get("configurationOverrides", {})
    defaults = bodies.spark_defaults(
        *parent["settings"].get("runtimeConfiguration", ()),
        *overrides.get("applicationConfiguration", ()),
    )
    job = parse_submission(submit["entryPoint"], submit.get("sparkSubmitParameters", ""), defaults)
    images = await service.guests.images(db, "spark")
    if not images:
        raise bad_request(
            "This cloud has no Spark image. An operator can build it with: "
            "ringstack image build spark"
        )
    servers = [
        await _server(service, db, images[0], size)
        for size in (job.driver, *[job.worker] * job.worker_count)
    ]
    monitoring = parent["settings"].get("monitoringConfiguration", {})
    monitoring = monitoring | overrides.get("monitoringConfiguration", {})
    log_root, bucket = monitoring.get("s3MonitoringConfiguration", {}).get("logUri", ""), ""
    managed = monitoring.get("managedPersistenceMonitoringConfiguration", {})
    if not log_root and managed.get("enabled", True):
        bucket = LOG_BUCKET_PREFIX + number
        log_root = f"s3://{bucket}"
    return {
        "image": msgspec.to_builtins(images[0]),
        "servers": servers,
        "main_class": job.main_class,
        "spark_settings": job.settings,
        "log_uri": log_root and f"{log_root.rstrip('/')}/applications/{parent['id']}/jobs/{run_id}",
        "default_log_bucket": bucket,
    }


async def _server(service: Service, db: Connection, image: GuestImage, size: ServerSize) -> Server:
    """Return a server with the smallest public flavor that fits the size and the image."""
    columns, ram_mb = flavor_table.c, max(size.ram_mb, image.min_ram_mb)
    is_large_enough = (
        columns.vcpus >= size.vcpus,
        columns.ram_mb >= ram_mb,
        columns.disk_gb >= image.min_disk_gb,
    )
    query = sa.select(flavor_table).where(columns.public, ~columns.disabled, *is_large_enough)
    order = columns.vcpus, columns.ram_mb, columns.disk_gb, columns.id
    flavor = await rows.fetch_one(db, query.order_by(*order).limit(1))
    if flavor is None:
        raise bad_request(
            f"No public flavor has {size.vcpus} vCPUs, {ram_mb} MB of memory and a disk of "
            f"{image.min_disk_gb} GB. Request fewer cores or less memory."
        )
    return {
        "guest_id": service.new_id(),
        "flavor_id": flavor["id"],
        "vcpus": flavor["vcpus"],
        "ram_mb": flavor["ram_mb"],
        "disk_gb": flavor["disk_gb"],
    }


async def _check_limits(db: Connection, parent: ApplicationRow, run: RunRow) -> None:
    """Reject a run that could not start even if it were the only one."""
    size = size_of(run)
    if exceeded := capacity.exceeded_capacity(parent["settings"], size):
        raise bad_request(
            f"The job run's servers need {size['vcpus']} vCPUs, {size['ram_mb']} MB of memory and "
            f"{size['disk_gb']} GB of disk, which exceeds {exceeded}."
        )
    await QUOTA.check(db, run["project_id"], {"job_runs": 1})
    for resource, amount in size.items():
        await QUOTA.check_amount(db, run["project_id"], resource, amount)
