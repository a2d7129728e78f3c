"""Record of the ports and routers sent to each host, which makes deletion explicit.

A row is written before a port or router is first sent to a host, and stays until the host confirms
its removal. A database restored from an older copy therefore never deletes resources that were
created since. `computed.hostsync.sent_state` does the same for guests and their devices.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.contract import HostReport
from networkd.sent_versions import SentVersions
from networkd.tables import host, port, router

TABLE = host.sent_state


async def _sent_ids(db: Connection, name: str) -> set[str]:
    statement = sa.select(TABLE.c.resource_id).where(TABLE.c.host == name)
    return set(await rows.fetch_values(db, statement))


async def load_for_host(db: Connection, name: str) -> frozenset[str]:
    """Return the IDs of the ports and routers that were sent to a host.

    The result also includes ports and routers that appear in the host's last report but that the
    database does not bind to this host.
    """
    reported = sa.select(host.host.c.ports, host.host.c.routers).where(host.host.c.host == name)
    reported_ids = (await db.execute(reported)).first() or ((), ())
    return frozenset(
        await _sent_ids(db, name)
        | await _bound_elsewhere(db, port.port, name, reported_ids[0])
        | await _bound_elsewhere(db, router.router, name, reported_ids[1])
    )


async def _bound_elsewhere(
    db: Connection, table: sa.Table, name: str, ids: Iterable[str]
) -> set[str]:
    """Return the IDs that exist in `table` but are not bound to this host."""
    statement = sa.select(table.c.id).where(table.c.id.in_(list(ids)), table.c.host != name)
    return set(await rows.fetch_values(db, statement))


async def retaining_hosts(db: Connection) -> dict[str, set[str]]:
    """Return the hosts that retain guest ports unknown to the API, by network."""
    by_network: dict[str, set[str]] = {}
    statement = sa.select(host.host.c.host, host.host.c.retained)
    for name, retained in await rows.fetch_tuples(db, statement):
        for retained_port in retained.values():
            by_network.setdefault(retained_port["network_id"], set()).add(name)
    return by_network


async def record_sent(db: Connection, name: str, ids: Collection[str]) -> None:
    """Record ports and routers that are about to be sent to a host."""
    new_ids = sorted(set(ids) - await _sent_ids(db, name))
    await rows.insert_all(
        db, TABLE, [{"host": name, "resource_id": resource_id} for resource_id in new_ids]
    )


async def purge_removed(
    db: Connection, sent_versions: SentVersions, name: str, report: HostReport
) -> None:
    """Delete the sent-state rows of ports and routers that a host has finished removing.

    A resource counts as removed if it is in neither the desired state nor the host's report. Do
    nothing unless the report refers to the latest state sent to the host.
    """
    desired_ids = sent_versions.last(name, report.version)
    if desired_ids is None:
        return
    removed = await _sent_ids(db, name) - desired_ids - {*report.ports, *report.routers}
    if removed:
        await rows.delete(db, TABLE, TABLE.c.host == name, TABLE.c.resource_id.in_(removed))
