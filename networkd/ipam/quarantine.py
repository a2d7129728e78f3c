"""Addresses that have left a host, where a machine or a router may still use them: nobody else gets them until that host has taken them away.

Whoever deletes a port under a server is answered at once; the server's host hears of it a moment later, or much later when it is cut off.
An address is written down when it leaves the host, whether its port goes or stays: when that goes later, no row says any more where it was.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.contract import HostReport, RetainedPort
from networkd.hostsync.sent_versions import SentVersions
from networkd.ipam.addresses import Space, number
from networkd.tables import host, network, port, router

TABLE = port.quarantine
PORTS, ADDRESSES, SUBNETS = port.port, port.address, network.subnet
FLOATING, ROUTERS, HOSTS = router.floatingip, router.router, host.host
Condition = sa.ColumnElement[bool]
# hosts without an agent are told nothing and say nothing
HELD = sa.select(
    ADDRESSES.c.subnet_id, ADDRESSES.c.address, ADDRESSES.c.port_id, HOSTS.c.host
).select_from(ADDRESSES)
OF_PORTS = (
    HELD.join(PORTS, PORTS.c.id == ADDRESSES.c.port_id)
    .join(HOSTS, HOSTS.c.host == PORTS.c.host)
    .join(SUBNETS, SUBNETS.c.id == ADDRESSES.c.subnet_id)
    # what serves a subnet is needed again at once: by the next router, or on the host to which the last guest has moved
    .where(
        PORTS.c.device_owner != "network:dhcp",
        (PORTS.c.device_owner != "network:router_interface")
        | SUBNETS.c.gateway_ip.is_distinct_from(ADDRESSES.c.address),
    )
)
OF_FLOATING = (
    HELD.join(FLOATING, FLOATING.c.floating_port_id == ADDRESSES.c.port_id)
    .join(ROUTERS, ROUTERS.c.id == FLOATING.c.router_id)
    .join(HOSTS, HOSTS.c.host == ROUTERS.c.host)
)


async def add_ports(db: Connection, *which: Condition) -> None:
    """These addresses of ports are about to leave their hosts."""
    await _add(db, OF_PORTS.where(*which))


async def add_floating(db: Connection, *which: Condition) -> None:
    """These floating addresses are about to leave the hosts of their routers."""
    await _add(db, OF_FLOATING.where(*which))


async def _add(db: Connection, leaving: sa.Select[Any]) -> None:
    if not (found := await rows.fetch_all(db, leaving)):
        return
    last = (await db.execute(sa.select(sa.func.max(host.change.c.number)))).scalar()
    key = sa.tuple_(TABLE.c.subnet_id, TABLE.c.address, TABLE.c.host)
    again = [(one["subnet_id"], one["address"], one["host"]) for one in found]
    await rows.delete(db, TABLE, key.in_(again))
    await rows.insert_all(db, TABLE, [{**one, "number": last or 0} for one in found])


async def lift(db: Connection, holder: Row) -> None:
    """The machine that had a port on its host has let go of it; other hosts that it has left have not said so."""
    await rows.delete(db, TABLE, TABLE.c.port_id == holder["id"], TABLE.c.host == holder["host"])


async def hold(db: Connection, name: str, kept: Mapping[str, RetainedPort]) -> None:
    """A host has ports of which nobody knows: so are their addresses used, unless somebody has got them already."""
    wanted = {
        (one.subnet_id, one.address): port_id
        for port_id, found in kept.items()
        for one in found.addresses
    }
    if not wanted:
        return
    subnets = {subnet_id for subnet_id, _ in wanted}
    known = sa.select(network.subnet.c.id).where(network.subnet.c.id.in_(subnets))
    taken = {
        (subnet_id, address)
        for table in (TABLE, port.address)
        for subnet_id, address in (await db.execute(_pairs(table, subnets))).all()
    }
    there = set((await db.execute(known)).scalars())
    columns = {"host": name, "number": 0}
    fresh = [
        {"subnet_id": one[0], "address": one[1], "port_id": port_id, **columns}
        for one, port_id in wanted.items()
        if one[0] in there and one not in taken
    ]
    await rows.insert_all(db, TABLE, fresh)


def _pairs(table: sa.Table, subnets: Collection[str]) -> sa.Select[Any]:
    columns = table.c.subnet_id, table.c.address
    return sa.select(*columns).where(table.c.subnet_id.in_(subnets))


async def among(
    db: Connection, spaces: Sequence[Space], own: Collection[str]
) -> dict[str, set[int]]:
    """Addresses of some subnets that are not to be given yet; ports may have their own back."""
    found: dict[str, set[int]] = {space.id: set() for space in spaces}
    statement = sa.select(TABLE.c.subnet_id, TABLE.c.address).where(
        TABLE.c.subnet_id.in_(found), TABLE.c.port_id.not_in(own)
    )
    for subnet_id, address in (await db.execute(statement)).all():
        found[subnet_id].add(number(address))
    return found


async def release(db: Connection, told: SentVersions, name: str, report: HostReport) -> None:
    """Free what a host has taken away: it has done what it was told since, and has no port wired that is gone from it."""
    done = TABLE.c.number < told.number(name, report.version)
    found = sa.select(TABLE.c.port_id).where(TABLE.c.host == name, done)
    if not (since := set((await db.execute(found)).scalars())):
        return
    lasting = sa.select(PORTS.c.id).where(PORTS.c.id.in_(since), PORTS.c.host == name)
    wired = since & set(report.ports) - set((await db.execute(lasting)).scalars())
    await rows.delete(db, TABLE, TABLE.c.host == name, done, TABLE.c.port_id.in_(since - wired))
