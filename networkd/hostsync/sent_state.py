"""What hosts have, so that removing it is an order and never a gap in a list (`computed.hostsync.sent_state` is the same for guests and their devices).

A row is written before a host hears of a port or a router for the first time, and stays until the host has done without it. So a database
that was put back to an older copy orders nothing away that was made since.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.contract import HostReport
from networkd.hostsync.sent_versions import SentVersions
from networkd.tables import host, port, router

TABLE = host.told


async def _told(db: Connection, name: str) -> set[str]:
    statement = sa.select(TABLE.c.thing_id).where(TABLE.c.host == name)
    return {str(one) for one in (await db.execute(statement)).scalars()}


async def of_host(db: Connection, name: str) -> frozenset[str]:
    """Ports and routers that a host was told to have, and those that it has reported although they are elsewhere."""
    reported = sa.select(host.host.c.ports, host.host.c.routers).where(host.host.c.host == name)
    found = (await db.execute(reported)).one_or_none() or ((), ())
    return frozenset(
        await _told(db, name)
        | await _elsewhere(db, port.port, name, found[0])
        | await _elsewhere(db, router.router, name, found[1])
    )


async def _elsewhere(db: Connection, table: sa.Table, name: str, things: Iterable[str]) -> set[str]:
    """Those that are there, but not on this host."""
    statement = sa.select(table.c.id).where(table.c.id.in_(list(things)), table.c.host != name)
    return {str(one) for one in (await db.execute(statement)).scalars()}


async def keepers(db: Connection) -> dict[str, set[str]]:
    """Hosts that have guests of a network without having been told, by network."""
    found: dict[str, set[str]] = {}
    for name, kept in (await db.execute(sa.select(host.host.c.host, host.host.c.kept))).all():
        for one in kept.values():
            found.setdefault(one["network_id"], set()).add(name)
    return found


async def remember(db: Connection, name: str, things: Collection[str]) -> None:
    """A host is about to hear of these."""
    fresh = sorted(set(things) - await _told(db, name))
    await rows.insert_all(db, TABLE, [{"host": name, "thing_id": one} for one in fresh])


async def forget(db: Connection, told: SentVersions, name: str, report: HostReport) -> None:
    """What is gone from a host that has done the last that it was told."""
    wanted = told.last(name, report.version)
    if wanted is None:
        return
    gone = await _told(db, name) - wanted - {*report.ports, *report.routers}
    if gone:
        await rows.delete(db, TABLE, TABLE.c.host == name, TABLE.c.thing_id.in_(gone))
