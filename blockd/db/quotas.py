"""Block storage quotas of projects, in total and per volume type."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import sqlalchemy as sa

from blockd.tables import backup, group, quota, snapshot, volume, volume_type
from blockd.tables import job as job_tables
from core.api.fault import Fault
from core.errors import OverQuota
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import UNLIMITED, Quota

DEFAULTS = {
    "volumes": 10,
    "per_volume_gigabytes": -1,
    "snapshots": 10,
    "gigabytes": 1000,
    "backups": 10,
    "backup_gigabytes": 1000,
    "groups": 10,
}
PER_TYPE_RESOURCES = ("volumes", "gigabytes", "snapshots")


async def type_names(db: Connection) -> dict[str, str]:
    """Return the names of all volume types, keyed by ID."""
    table = volume_type.volume_type
    return dict(await rows.fetch_tuples(db, sa.select(table.c.id, table.c.name)))


def per_type_resource_names(names: Iterable[str]) -> list[str]:
    """Return the per-type quota resource names for the given volume type names."""
    return [f"{resource}_{name}" for name in names for resource in PER_TYPE_RESOURCES]


async def _builtin_limits(db: Connection) -> dict[str, int]:
    per_type = per_type_resource_names((await type_names(db)).values())
    return DEFAULTS | dict.fromkeys(per_type, UNLIMITED)


async def _count_usage(db: Connection, project_id: str, _user_id: str) -> dict[str, int]:
    """Return a project's usage of every quota resource.

    Gigabytes count both volumes and snapshots.
    """
    names = await type_names(db)
    used = dict.fromkeys((*DEFAULTS, *per_type_resource_names(names.values())), 0)
    for table, resource in ((volume.volume, "volumes"), (snapshot.snapshot, "snapshots")):
        statement = (
            sa.select(table.c.volume_type_id, sa.func.count(), sa.func.sum(table.c.size))
            .where(table.c.project_id == project_id, table.c.consumes_quota)
            .group_by(table.c.volume_type_id)
        )
        for type_id, count, size in (await db.execute(statement)).all():
            suffixes = ["", f"_{names[type_id]}"] if type_id in names else [""]
            for suffix in suffixes:
                used[resource + suffix] = used.get(resource + suffix, 0) + int(count)
                gigabytes = "gigabytes" + suffix
                used[gigabytes] = used.get(gigabytes, 0) + int(size or 0)
    for type_id, delta in await _pending_extends(db, project_id):
        for suffix in ["", f"_{names[type_id]}"] if type_id in names else [""]:
            used["gigabytes" + suffix] += delta
    backups = backup.backup.c
    totals_query = sa.select(sa.func.count(), sa.func.sum(backups.size))
    count, size = (await db.execute(totals_query.where(backups.project_id == project_id))).one()
    used["backups"], used["backup_gigabytes"] = int(count), int(size or 0)
    used["groups"] = await rows.count(db, group.group, group.group.c.project_id == project_id)
    return used


async def _pending_extends(db: Connection, project_id: str) -> list[tuple[str, int]]:
    """Return (type ID, added GiB) for each pending extend, which counts as usage."""
    volume_table, jobs = volume.volume, job_tables.job
    query = sa.select(volume_table.c.volume_type_id, volume_table.c.size, jobs.c.parameters).where(
        jobs.c.subject_id == volume_table.c.id,
        jobs.c.kind == "volume.extend",
        volume_table.c.project_id == project_id,
        volume_table.c.consumes_quota,
    )
    pending_extends = await rows.fetch_tuples(db, query)
    return [(type_id, parameters["size"] - size) for type_id, size, parameters in pending_extends]


def _over_quota(error: OverQuota) -> Fault:
    message = (
        f"Requested {error.resource} exceed the allowed quota: requested {error.requested}, "
        f"used {error.used}, limit {error.limit}."
    )
    return Fault(413, message, headers=(("Retry-After", "0"),), code=error.code)


QUOTA = Quota(quota.project_limits, _builtin_limits, _count_usage, quota.class_limits, _over_quota)


async def check(
    db: Connection, project_id: str, deltas: Mapping[str, int], type_name: str = ""
) -> None:
    """Raise a 413 Fault if the requested increases would exceed a project's quota.

    If `type_name` is given, the quotas of that volume type also apply.
    """
    suffixes = ("", f"_{type_name}") if type_name else ("",)
    requested = {name + suffix: delta for name, delta in deltas.items() for suffix in suffixes}
    await QUOTA.check(db, project_id, requested)
