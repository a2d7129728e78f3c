"""A machine's name as the services have it in their rows: changed in one transaction, while the cloud is down.

Servers and attachments carry it further, into what hosts and clients were told; so, as in Nova, a host that has any keeps its name.
What has happened (migrations, actions, measurements) stays under the former one.
"""

from __future__ import annotations

import sqlalchemy as sa

from blockd.operations.export_placement import node_of
from blockd.service import BACKEND
from core.errors import Conflict
from core.sql import rows
from core.sql.database import Connection

NAMED = {  # table: its column with a host's name
    "block_service": "host",
    "compute_host": "name",
    "compute_provider": "name",
    "compute_told": "host",
    **dict.fromkeys(
        (
            f"network_{one}"
            for one in ("agent", "dhcp", "host", "port", "quarantine", "router", "told")
        ),
        "host",
    ),
}
ENDS = {"block_service": ("", f"@{BACKEND}")}
AGGREGATES = sa.table("compute_aggregate", sa.column("id"), sa.column("hosts", sa.JSON))
SERVERS = sa.table(
    "compute_server", sa.column("host"), sa.column("old_host"), sa.column("deleted_us")
)
ATTACHMENTS = sa.table(
    "block_attachment", sa.column("id"), sa.column("host"), sa.column("connection", sa.JSON)
)


async def check_rename(db: Connection, old: str, new: str) -> None:
    """Raises Conflict when something lives on the host, or another one has the new name."""
    there = await _tables(db)
    held = sa.or_(SERVERS.c.host == old, SERVERS.c.old_host == old), SERVERS.c.deleted_us == 0
    if SERVERS.name in there and await rows.count(db, SERVERS, *held):
        way = "shelve them (`openstack server shelve`), and unshelve them under the new name"
        raise Conflict("InUse", f"servers are on {old}: {way}")
    if ATTACHMENTS.name in there and await rows.count(db, ATTACHMENTS, ATTACHMENTS.c.host == old):
        raise Conflict("InUse", f"volumes are attached to {old}: detach them first")
    for table, column, end in _columns(there):
        if await rows.count(db, table, column == new + end):
            raise Conflict(
                "NameTaken", f"this cloud knows another host as {new}: choose another name"
            )


async def rename(db: Connection, old: str, new: str) -> None:
    """After `check_rename`. May be repeated."""
    there = await _tables(db)
    for table, column, end in _columns(there):
        await db.execute(table.update().where(column == old + end).values({column: new + end}))
    for row in await rows.fetch_all(db, sa.select(AGGREGATES)) if AGGREGATES.name in there else ():
        hosts = [new if one == old else one for one in row["hosts"]]
        await db.execute(
            AGGREGATES.update().where(AGGREGATES.c.id == row["id"]).values(hosts=hosts)
        )
    # what it serves to other machines, or holds for shelved servers, it goes on serving
    for row in (
        await rows.fetch_all(db, sa.select(ATTACHMENTS)) if ATTACHMENTS.name in there else ()
    ):
        if node_of(row) == old:
            told = {**row["connection"], "data": {**row["connection"]["data"], "node": new}}
            await db.execute(
                ATTACHMENTS.update().where(ATTACHMENTS.c.id == row["id"]).values(connection=told)
            )


async def _tables(db: Connection) -> set[str]:
    """A cloud that has never run has none."""
    return set(await db.run_sync(lambda connection: sa.inspect(connection).get_table_names()))


def _columns(there: set[str]) -> list[tuple[sa.TableClause, sa.ColumnClause[str], str]]:
    """Each with what follows the name in it."""
    tables = [sa.table(name, sa.column(NAMED[name])) for name in sorted(NAMED.keys() & there)]
    return [(table, table.c[0], end) for table in tables for end in ENDS.get(table.name, ("",))]
