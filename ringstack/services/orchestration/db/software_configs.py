"""Software config rows. A `structured` config is an object stored as JSON text."""

from __future__ import annotations

import msgspec

from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import R, Table
from core.timestamps import format_seconds
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import config
from ringstack.services.orchestration.tables.config import ConfigListing, ConfigRow

TABLE = config.config
CONFIGS_MAX = 1000  # Per project.
# Same as the template limit. Magnum's configs use more than half of it.
CONFIG_BYTES_MAX = 512 << 10


def new_row(service: Service, project_id: str, name: str) -> ConfigRow:
    """Return a new software config row with empty content."""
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


async def find(db: Connection, project_id: str, config_id: str) -> ConfigRow | None:
    """Return a project's software config, or None."""
    return await rows.first_by(db, TABLE, id=config_id, project_id=project_id)


async def get(db: Connection, project_id: str, config_id: str) -> ConfigRow:
    """Return a project's software config, or raise Fault 404."""
    row = await find(db, project_id, config_id)
    if row is None:
        raise StackFault(404, "NotFound", f"Software config with id {config_id[:80]} not found")
    return row


async def insert(db: Connection, row: ConfigRow) -> None:
    """Insert a software config. Raises Fault 403 if it is too long or over the limit."""
    if len(row["config"]) > CONFIG_BYTES_MAX:
        text = f"The configuration is longer than {CONFIG_BYTES_MAX} characters."
        raise StackFault(403, "RequestLimitExceeded", text)
    await check_row_limit(db, TABLE, CONFIGS_MAX, TABLE.c.project_id == row["project_id"])
    await rows.insert(db, TABLE, row)


async def check_row_limit(
    db: Connection, table: Table[R], limit: int, *conditions: rows.Condition
) -> None:
    """Raise Fault 403 if `limit` rows that match the conditions already exist."""
    if await rows.count(db, table, *conditions) >= limit:
        text = (
            f"The limit of {limit} {table.name.partition('_')[2]}s has been reached: delete some."
        )
        raise StackFault(403, "RequestLimitExceeded", text)


def time_text(time_us: int | None) -> str | None:
    """Format microseconds since 1970 as `2026-12-21T15:04:05Z`, or None if unset."""
    return format_seconds(time_us or None)


def render_summary(row: ConfigListing) -> JsonObject:
    """Return a software config's list entry."""
    document = {name: row[name] for name in ("id", "name", "group")}
    return {**document, "creation_time": time_text(row["created_us"])}


def render_config(row: ConfigRow) -> JsonObject:
    """Return the API representation of a software config."""
    document = render_summary(row)
    document |= {name: row[name] for name in ("config", "inputs", "outputs", "options")}
    return document | ({"config": msgspec.json.decode(row["config"])} if row["structured"] else {})
