"""Cleanup of telemetry data after a project is deleted.

The transaction that deletes the project also disables its alarms. A job then deletes the alarms and
all other data that the project's users created. The cloud's measurements of the project's servers
and volumes keep their normal retention, because those resources remain. The usage records also
remain.
"""

from __future__ import annotations

from functools import partial

import sqlalchemy as sa

from authd.identity_api import on_project_deleted
from core.auth.service_token import SERVICE
from core.jobs.queue import POSTPONED_DEADLINE_S, Job, Requester
from core.jobs.worker import Finish, JobHandler
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.rows import Condition
from core.sql.table import Partial
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.alarms import alarms
from ringstack.services.telemetry.alarms.notifier import JOBS, finish_unchanged
from ringstack.services.telemetry.metrics import metrics, resources
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.alarm import AlarmRow, JobParameters, JobRow

KIND = "project.forget"
ALARM_BATCH_SIZE = 10  # Alarms deleted per transaction, each with its history.
BATCH_SIZE = 200
RESOURCES, METRICS, SERIES = tables.resource, tables.metric, tables.series


def subscribe(service: Service) -> None:
    """Register a hook that starts the cleanup when a project is deleted."""
    on_project_deleted(service.database, partial(_start_cleanup, service))


async def _start_cleanup(service: Service, db: Connection, project_id: str) -> None:
    disabled: Partial[AlarmRow] = {"enabled": False, "due_us": None}
    await rows.update_where(db, alarms.TABLE, disabled, alarms.TABLE.c.project_id == project_id)
    await rows.delete(db, JOBS.table, JOBS.table.c.project_id == project_id)
    await alarms.QUOTA.reset(db, project_id)
    requester = Requester(SERVICE.project_id, SERVICE.user_id)
    job = Job[JobParameters](
        service.new_id(), KIND, project_id, requester, service.now_us(), POSTPONED_DEADLINE_S
    )
    await JOBS.add(db, job)
    after_commit(db, "alarms", service.wake)


async def purge_project(service: Service, row: JobRow) -> Finish:
    """Delete the telemetry data of a project, one batch per transaction."""
    while True:
        async with service.database.write() as db:
            deleted_metrics = await _delete_batch(db, row["subject_id"])
        if deleted_metrics is None:
            return finish_unchanged
        await metrics.delete_points(service, deleted_metrics)


async def _delete_batch(db: Connection, project_id: str) -> list[str] | None:
    """Delete one batch of a project's alarms, resources, metrics or Prometheus series.

    A resource that this project created but that belongs to another project is kept, with its
    metrics.

    Returns:
        The IDs of the deleted metrics, or None if nothing is left to delete.
    """

    async def select_ids(column: sa.Column[str], limit: int, *conditions: Condition) -> list[str]:
        return await rows.fetch_values(db, sa.select(column).where(*conditions).limit(limit))

    owned_alarm = alarms.TABLE.c.project_id == project_id
    if ids := await select_ids(alarms.TABLE.c.id, ALARM_BATCH_SIZE, owned_alarm):
        for name in ids:
            await alarms.remove(db, name)
        return []
    in_project = sa.func.coalesce(RESOURCES.c.project_id, project_id) == project_id
    owned_resource = resources.CURRENT, RESOURCES.c.creator_project_id == project_id, in_project
    if ids := await select_ids(RESOURCES.c.id, BATCH_SIZE, *owned_resource):
        return await resources.delete(db, ids)
    of_others = sa.exists().where(
        RESOURCES.c.id == METRICS.c.resource_id, resources.CURRENT, ~in_project
    )
    for table, is_owned in (
        (METRICS, (METRICS.c.creator_project_id == project_id) & ~of_others),
        (SERIES, SERIES.c.project_id == project_id),
    ):
        if ids := await select_ids(table.c.id, BATCH_SIZE, is_owned):
            await rows.delete(db, table, table.c.id.in_(ids))
            return ids
    return None


HANDLER: JobHandler[Service, JobParameters] = JobHandler(purge_project)
