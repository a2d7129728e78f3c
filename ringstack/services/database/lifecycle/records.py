"""Queries and updates of instance rows, and the history of their users and databases."""

from __future__ import annotations

from functools import partial

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, after_commit, changed
from core.sql.table import Partial
from core.timestamps import SECOND_US
from ringstack.services.database.service import Service
from ringstack.services.database.tables import (
    BILLED_KINDS,
    Catalog,
    InstanceRow,
    database,
    history,
    instance,
    user,
)

STEP_DEADLINE_S = 1800
REPLICATION_FAULT = "The replica has stopped following its source. Create a new replica. "
MAX_HISTORY_ROWS = 500


async def update(
    db: Connection, service: Service, row: InstanceRow, changes: Partial[InstanceRow]
) -> None:
    """Update an instance, in the database and in `row`, and wake the reconciler."""
    changes = {**changes, "updated_us": service.now_us()}
    await rows.update(db, instance, row["id"], changes)
    row.update(changes)
    for column, kind in BILLED_KINDS.items():
        if resource_id := changes.get(column):
            changed(db, kind, str(resource_id))  # Usage accounting bills the instance's project.
    after_commit(db, f"database {row['id']}", partial(service.wake_instance, row["id"]))


def step_columns(
    now_us: int, status: str, step: str, target: JsonObject | None = None
) -> Partial[InstanceRow]:
    """Return the columns with which an instance begins an operation."""
    return {
        "status": status,
        "step": step,
        "target": target or {},
        "deadline_us": now_us + STEP_DEADLINE_S * SECOND_US,
        "fault": "",
    }


async def replica_set(db: Connection, row: InstanceRow) -> list[InstanceRow]:
    """Return an instance's primary and all replicas of that primary, including the instance."""
    primary_id = row["replica_of"] or row["id"]
    is_member = (instance.c.id == primary_id) | (instance.c.replica_of == primary_id)
    return await rows.fetch_all(db, sa.select(instance).where(is_member).order_by(instance.c.id))


async def read_catalog(db: Connection, row: InstanceRow) -> Catalog:
    """Return an instance's current users and databases, and its pending deletions."""
    primary = await rows.by_id(db, instance, row["replica_of"]) if row["replica_of"] else None
    return {
        "users": await rows.filter_by(db, user, instance_id=row["id"]),
        "databases": await rows.filter_by(db, database, instance_id=row["id"]),
        "root_password": row["root_password"],
        "was_root_enabled": row["was_root_enabled"],
        "tombstones": (primary or row)["tombstones"],
    }


async def catalog_at(db: Connection, instance_id: str, time_us: int) -> Catalog:
    """Return the users and databases that an instance had at a time in its restore window."""
    earlier = history.c.instance_id == instance_id, history.c.since_us <= time_us
    latest = sa.select(history).where(*earlier).order_by(history.c.since_us.desc()).limit(1)
    return (await rows.fetch_all(db, latest))[0]["catalog"]


async def write_catalog(
    db: Connection, service: Service, row: InstanceRow, catalog: Catalog
) -> None:
    """Replace an instance's users and databases, and add them to its history."""
    instance_id, now_us = row["id"], service.now_us()
    for table in user, database:
        await rows.delete(db, table, table.c.instance_id == instance_id)
    for user_row in catalog["users"]:
        grant_ids = user_row.get("grant_ids", {})
        await rows.insert(
            db, user, {**user_row, "instance_id": instance_id, "grant_ids": grant_ids}
        )
    for database_row in catalog["databases"]:
        await rows.insert(db, database, {**database_row, "instance_id": instance_id})
    of_instance = history.c.instance_id == instance_id
    await rows.delete(db, history, of_instance, history.c.since_us >= now_us)
    await rows.insert(
        db, history, {"instance_id": instance_id, "since_us": now_us, "catalog": catalog}
    )
    newest_first = sa.select(history.c.since_us).order_by(history.c.since_us.desc())
    times = await rows.fetch_values(db, newest_first.where(of_instance).limit(MAX_HISTORY_ROWS))
    window_start_us = now_us - row["history_s"] * SECOND_US
    oldest_us = next((time_us for time_us in times if time_us <= window_start_us), times[-1])
    await rows.delete(db, history, of_instance, history.c.since_us < oldest_us)
    columns: Partial[InstanceRow] = {
        "root_password": catalog["root_password"],
        "was_root_enabled": catalog["was_root_enabled"],
        "restorable_us": row["restorable_us"] and max(row["restorable_us"], oldest_us),
    }
    await update(db, service, row, columns)
