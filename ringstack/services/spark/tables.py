"""The tables and quotas of the data processing service."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

import sqlalchemy as sa

from core.api.fault import Fault
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import Quota, quota_table
from core.sql.table import Id, Indexed, Text, column, define_table, new_metadata

Phase = Literal["queued", "running", "stopping", "releasing", "done"]
HOLDS_SERVERS = ("running", "stopping", "releasing")
UNFINISHED = ("queued", *HOLDS_SERVERS)
FINAL_STATES = ("SUCCESS", "FAILED", "CANCELLED")


class ResourceRow(TypedDict):
    """The columns that applications and job runs share.

    Attributes:
        request_digest: The digest of the request that first used `client_token`.
        settings: The members of that request, and of later updates, that responses repeat.
    """

    id: Id
    project_id: Indexed
    arn: Text
    state: Indexed
    client_token: str
    request_digest: str
    settings: JsonObject
    tags: dict[str, str]
    created_us: int
    updated_us: int


class ApplicationRow(ResourceRow):
    """An application. If it is started and idle, it stops at `stop_due_us` unless that is 0."""

    stop_due_us: int


class Size(TypedDict):
    """The size of one server, or of all servers of a job run."""

    vcpus: int
    ram_mb: int
    disk_gb: int


class Server(Size):
    """A server that a job run needs. The first one of a run is the driver's."""

    guest_id: str
    flavor_id: str


class Plan(TypedDict):
    """The parameters of a job run's guests, which are fixed at submission.

    Attributes:
        image: The fields of a `GuestImage`.
        log_uri: The run's log prefix, or "" to store no logs.
        default_log_bucket: The bucket of `log_uri` if the service provides it, otherwise "".
        issuer: The encoded `core.auth.issuer.Issuer` with which the run's keys end.
    """

    image: JsonObject
    servers: list[Server]
    main_class: str
    spark_settings: dict[str, str]
    log_uri: str
    default_log_bucket: str
    issuer: NotRequired[str]


class RunRow(ResourceRow, Size):
    """A job run. `state` is the API's state, and `phase` is the reconciler's.

    The row has no foreign key, because the cleanup of a run outlasts the deletion of its project.

    Attributes:
        outcome: The final state, once it is decided. It becomes `state` after the cleanup.
        grant_id: The secret name of the role's sessions and of their upload journal.
        secret: The sealed value of `spark.authenticate.secret`.
        launched_count: The number of the plan's servers that have been created.
        output: The driver's last `stdout` and `stderr`, once its guest is deleted.
        deadline_us: The end of the current phase, or of the start while `phase` is `running`.
        renew_us: The time at which the guests get new keys.
        started_us: The time at which the run left the queue, or 0.
        released_us: The time at which the deletion of its servers began, or 0.
    """

    application_id: Indexed
    phase: Annotated[Phase, column(16, index=True)]
    outcome: str
    details: Text
    role_id: str
    grant_id: str
    secret: bytes
    plan: Plan
    network_id: str
    launched_count: int
    has_upload_journal: bool
    output: JsonObject
    deadline_us: int
    renew_us: int
    started_us: int
    released_us: int
    ended_us: int


metadata = new_metadata()
application = define_table("spark_application", metadata, ApplicationRow)
job_run = define_table("spark_job_run", metadata, RunRow)


def size_of(*sizes: Size) -> dict[str, int]:
    """Return the total `vcpus`, `ram_mb` and `disk_gb` of servers or job runs."""
    return {
        "vcpus": sum(size["vcpus"] for size in sizes),
        "ram_mb": sum(size["ram_mb"] for size in sizes),
        "disk_gb": sum(size["disk_gb"] for size in sizes),
    }


async def held_sizes(db: Connection, condition: rows.Condition) -> list[Size]:
    """Return the sizes of the matching runs that hold servers, without their large documents."""
    columns = job_run.c
    query = sa.select(columns.vcpus, columns.ram_mb, columns.disk_gb)
    return await rows.fetch_as(db, Size, query.where(condition, columns.phase.in_(HOLDS_SERVERS)))


async def unfinished_runs(db: Connection, project_id: str) -> list[RunRow]:
    """Return a project's job runs that are queued or hold resources, oldest first."""
    columns = job_run.c
    query = sa.select(job_run).where(columns.project_id == project_id)
    query = query.where(columns.phase.in_(UNFINISHED)).order_by(columns.created_us, columns.id)
    return await rows.fetch_all(db, query)


async def _usage(db: Connection, project_id: str, _user_id: str) -> dict[str, int]:
    in_project = job_run.c.project_id == project_id
    exists = application.c.project_id == project_id, application.c.state != "TERMINATED"
    return {
        "applications": await rows.count(db, application, *exists),
        "job_runs": await rows.count(db, job_run, in_project, job_run.c.phase.in_(UNFINISHED)),
        **size_of(*await held_sizes(db, in_project)),
    }


QUOTA = Quota(
    quota_table("spark_quota", metadata),
    defaults={"applications": 25, "job_runs": 50, "vcpus": 16, "ram_mb": 51_200, "disk_gb": 1000},
    usage=_usage,
    translate=lambda error: Fault(402, error.message),
)
