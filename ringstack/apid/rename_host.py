"""Renaming of a host in the database, in one transaction while the cloud is down.

As in Nova, a host with servers or attachments cannot be renamed, because agents and clients have
already received its name. Historical records (migrations, actions, measurements) keep the old name.
"""

from __future__ import annotations

import sqlalchemy as sa

from blockd.service import BACKEND
from core.errors import Conflict
from core.sql import rows
from core.sql.database import Connection

HOST_COLUMNS = {  # The column that holds a host name, by table.
    "block_service": "host",
    "compute_host": "name",
    "compute_provider": "name",
    "compute_sent_state": "host",
    "network_agent": "host",
    "network_dhcp": "host",
    "network_host": "host",
    "network_port": "host",
    "network_quarantine": "host",
    "network_router": "host",
    "network_sent_state": "host",
    # The rename can run before the migrations that gave the sent state tables their current names.
    "compute_told": "host",
    "network_told": "host",
}
NAME_SUFFIXES = {"block_service": ("", f"@{BACKEND}")}
AGGREGATES = sa.table("compute_aggregate", sa.column("id"), sa.column("hosts", sa.JSON))
SERVERS = sa.table(
    "compute_server", sa.column("host"), sa.column("old_host"), sa.column("deleted_us")
)
ATTACHMENTS = sa.table(
    "block_attachment", sa.column("id"), sa.column("host"), sa.column("connection", sa.JSON)
)


async def check_rename(db: Connection, old: str, new: str) -> None:
    """Raise Conflict if the host has servers or attachments, or `new` is in use."""
    table_names = await _tables(db)
    on_host = sa.or_(SERVERS.c.host == old, SERVERS.c.old_host == old), SERVERS.c.deleted_us == 0
    if SERVERS.name in table_names and await rows.count(db, SERVERS, *on_host):
        remedy = "shelve them (`openstack server shelve`), and unshelve them under the new name"
        raise Conflict("InUse", f"host {old} still has servers: {remedy}")
    if ATTACHMENTS.name in table_names and await rows.count(
        db, ATTACHMENTS, ATTACHMENTS.c.host == old
    ):
        raise Conflict("InUse", f"volumes are attached to {old}: detach them first")
    for table, column, suffix in _columns(table_names):
        if await rows.count(db, table, column == new + suffix):
            raise Conflict(
                "NameTaken", f"another host is already named {new}: choose a different name"
            )


async def rename(db: Connection, old: str, new: str) -> None:
    """Rename a host in all tables. Call `check_rename` first. The operation is idempotent."""
    table_names = await _tables(db)
    for table, column, suffix in _columns(table_names):
        await db.execute(
            table.update().where(column == old + suffix).values({column: new + suffix})
        )
    if AGGREGATES.name in table_names:
        statement = sa.select(AGGREGATES.c.id, AGGREGATES.c.hosts)
        for aggregate_id, old_hosts in await rows.fetch_tuples(db, statement):
            hosts = [new if host == old else host for host in old_hosts]
            await db.execute(
                AGGREGATES.update().where(AGGREGATES.c.id == aggregate_id).values(hosts=hosts)
            )
    if ATTACHMENTS.name in table_names:
        # The node continues to serve its exports for other machines and for shelved servers.
        statement = sa.select(ATTACHMENTS.c.id, ATTACHMENTS.c.connection)
        for attachment_id, connection in await rows.fetch_tuples(db, statement):
            data = (connection or {}).get("data") or {}
            if data.get("node") == old:
                renamed = {**connection, "data": {**data, "node": new}}
                await db.execute(
                    ATTACHMENTS.update()
                    .where(ATTACHMENTS.c.id == attachment_id)
                    .values(connection=renamed)
                )


async def _tables(db: Connection) -> set[str]:
    """Return the existing table names. A cloud that has never run has none."""
    return set(await db.run_sync(lambda connection: sa.inspect(connection).get_table_names()))


def _columns(table_names: set[str]) -> list[tuple[sa.TableClause, sa.ColumnClause[str], str]]:
    """Return (table, column, suffix) for the columns in `table_names` that hold a host name.

    The stored value is the host name followed by `suffix`. A table has one entry per suffix.
    """
    tables = [
        sa.table(name, sa.column(HOST_COLUMNS[name]))
        for name in sorted(HOST_COLUMNS.keys() & table_names)
    ]
    return [
        (table, table.c[0], suffix)
        for table in tables
        for suffix in NAME_SUFFIXES.get(table.name, ("",))
    ]
