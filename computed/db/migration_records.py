"""Migration records, which track moves of servers between flavors and hosts."""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import hosts
from computed.service import Service
from computed.tables import host as tables
from computed.tables.host import MigrationRow
from computed.tables.server import ServerRow
from core.api.context import RequestContext
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = tables.migration


async def add(
    db: Connection,
    service: Service,
    context: RequestContext,
    server: ServerRow,
    name: str,
    columns: Partial[MigrationRow],
) -> None:
    """Record the start of a migration; `columns` override the defaults."""
    now_us = service.now_us()
    row: MigrationRow = {
        "id": name,
        "number": await hosts.next_number(db, TABLE),
        "server_id": server["id"],
        "project_id": context.identity.project_id,
        "user_id": context.identity.user_id,
        "kind": "migration",
        "status": "pre-migrating",
        "source": server["host"],
        "target": None,
        "old_flavor_id": server["flavor_id"],
        "new_flavor_id": server["flavor_id"],
        "live": None,
        "created_us": now_us,
        "updated_us": now_us,
        **columns,
    }
    await rows.insert(db, TABLE, row)


async def set_status(db: Connection, service: Service, migration_id: str, status: str) -> None:
    """Set the status of a migration."""
    await rows.update(db, TABLE, migration_id, {"status": status, "updated_us": service.now_us()})


async def get_unconfirmed(db: Connection, server_id: str) -> MigrationRow | None:
    """Return a server's migration that awaits confirmation or revert, if any."""
    conditions = (TABLE.c.server_id == server_id, TABLE.c.status == "finished")
    return await rows.fetch_one(
        db, sa.select(TABLE).where(*conditions).order_by(TABLE.c.number.desc())
    )
