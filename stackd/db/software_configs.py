"""Rows of software configurations: a text, or (`structured`) an object that is kept as one."""

from __future__ import annotations

import datetime as dt

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.fault import StackFault
from stackd.service import Service
from stackd.tables import config

TABLE = config.config
CONFIGS_MAX = 1000  # of a project
CONFIG_BYTES_MAX = 512 << 10  # as a template: those of Magnum have more than half of it


def new_row(service: Service, project_id: str, name: str) -> Row:
    """One without a text."""
    return {
        "id": service.new_id(),
        "project_id": project_id,
        "name": name,
        "group": "Heat::Ungrouped",
        "config": "",
        "structured": False,
        "inputs": [],
        "outputs": [],
        "options": {},
        "created_us": service.now_us(),
    }


async def insert(db: Connection, row: Row) -> None:
    """Keep one. Raises Fault 403 for one too many, or one that is too long."""
    if len(row["config"]) > CONFIG_BYTES_MAX:
        text = f"The configuration is longer than {CONFIG_BYTES_MAX} characters."
        raise StackFault(403, "RequestLimitExceeded", text)
    await check_room(db, TABLE, CONFIGS_MAX, project_id=row["project_id"])
    await rows.insert(db, TABLE, row)


async def check_room(db: Connection, table: sa.Table, most: int, **same: str) -> None:
    """Raise Fault 403 when there are so many rows with these values."""
    conditions = [table.c[name] == value for name, value in same.items()]
    if await rows.count(db, table, *conditions) >= most:
        text = f"There are {most} {table.name.partition('_')[2]}s already: delete some."
        raise StackFault(403, "RequestLimitExceeded", text)


def time_text(time_us: int | None) -> str | None:
    """`2026-12-21T15:04:05Z`. Pure."""
    if not time_us:
        return None
    return dt.datetime.fromtimestamp(time_us // 1_000_000, dt.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def shown(row: Row, *, brief: bool = False) -> Row:
    """As its users see it. Pure."""
    found = {name: row[name] for name in ("id", "name", "group")}
    found["creation_time"] = time_text(row["created_us"])
    if brief:
        return found
    found |= {name: row[name] for name in ("config", "inputs", "outputs", "options")}
    return found | ({"config": msgspec.json.decode(row["config"])} if row["structured"] else {})
