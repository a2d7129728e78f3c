"""Quarantine for addresses that left a host where they may still be in use.

A quarantined address is not reallocated until that host confirms its removal. Deleting a server's
port returns immediately, but the host learns of it a moment later, or much later if it is
disconnected.

An address is recorded as soon as it leaves the host, even if its port remains. If the port is
deleted later, no other row would show the former host.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.contract import HostReport, RetainedPort
from networkd.ipam.addresses import AddressSpace, number
from networkd.sent_versions import SentVersions
from networkd.tables import host, network, port, router
from networkd.tables.port import PortRow, QuarantineRow

TABLE = port.quarantine
PORTS, ADDRESSES, SUBNETS = port.port, port.address, network.subnet
FLOATING, ROUTERS, HOSTS = router.floatingip, router.router, host.host
Condition = sa.ColumnElement[bool]
# Hosts without an agent are excluded, because they receive no state and never report.
_ADDRESS_QUERY = sa.select(
    ADDRESSES.c.subnet_id, ADDRESSES.c.address, ADDRESSES.c.port_id, HOSTS.c.host
).select_from(ADDRESSES)
PORT_ADDRESSES = (
    _ADDRESS_QUERY.join(PORTS, PORTS.c.id == ADDRESSES.c.port_id)
    .join(HOSTS, HOSTS.c.host == PORTS.c.host)
    .join(SUBNETS, SUBNETS.c.id == ADDRESSES.c.subnet_id)
    # DHCP and gateway addresses are exempt. The next router, or the host that the last guest moved
    # to, needs them immediately.
    .where(
        PORTS.c.device_owner != "network:dhcp",
        (PORTS.c.device_owner != "network:router_interface")
        | SUBNETS.c.gateway_ip.is_distinct_from(ADDRESSES.c.address),
    )
)
FLOATING_ADDRESSES = (
    _ADDRESS_QUERY.join(FLOATING, FLOATING.c.floating_port_id == ADDRESSES.c.port_id)
    .join(ROUTERS, ROUTERS.c.id == FLOATING.c.router_id)
    .join(HOSTS, HOSTS.c.host == ROUTERS.c.host)
)


async def add_ports(db: Connection, *conditions: Condition) -> None:
    """Block reallocation of the matching port addresses until their hosts have removed them."""
    await _add(db, PORT_ADDRESSES.where(*conditions))


async def add_floating(db: Connection, *conditions: Condition) -> None:
    """Block reallocation of the matching floating IPs until their routers' hosts remove them."""
    await _add(db, FLOATING_ADDRESSES.where(*conditions))


async def _add(db: Connection, leaving: sa.Select[str, str, str, str]) -> None:
    if not (leaving_rows := await rows.fetch_tuples(db, leaving)):
        return
    last = (await db.execute(sa.select(sa.func.max(host.change.c.number)))).scalar()
    key = sa.tuple_(TABLE.c.subnet_id, TABLE.c.address, TABLE.c.host)
    keys = [(subnet_id, address, name) for subnet_id, address, _, name in leaving_rows]
    await rows.delete(db, TABLE, key.in_(keys))
    new_rows: list[QuarantineRow] = [
        {
            "subnet_id": subnet_id,
            "address": address,
            "port_id": port_id,
            "host": name,
            "number": last or 0,
        }
        for subnet_id, address, port_id, name in leaving_rows
    ]
    await rows.insert_all(db, TABLE, new_rows)


async def lift(db: Connection, port_row: PortRow) -> None:
    """End the quarantine of a port's addresses on the port's current host.

    Call this once the guest has released the port. Quarantine entries for the port's former hosts
    remain until those hosts confirm the removal.
    """
    await rows.delete(
        db, TABLE, TABLE.c.port_id == port_row["id"], TABLE.c.host == port_row["host"]
    )


async def add_retained(db: Connection, name: str, retained: Mapping[str, RetainedPort]) -> None:
    """Block allocation of the addresses of ports that host `name` runs but the database lacks.

    Addresses that are already allocated or quarantined, or whose subnet is gone, are skipped.
    """
    port_by_address = {
        (fixed_ip.subnet_id, fixed_ip.address): port_id
        for port_id, retained_port in retained.items()
        for fixed_ip in retained_port.addresses
    }
    if not port_by_address:
        return
    subnets = {subnet_id for subnet_id, _ in port_by_address}
    subnet_query = sa.select(network.subnet.c.id).where(network.subnet.c.id.in_(subnets))
    unavailable = {
        (subnet_id, address)
        for table in (TABLE, port.address)
        for subnet_id, address in (await db.execute(_pairs(table, subnets))).all()
    }
    existing_subnets = set((await db.execute(subnet_query)).scalars())
    new_rows: list[QuarantineRow] = [
        {"subnet_id": key[0], "address": key[1], "port_id": port_id, "host": name, "number": 0}
        for key, port_id in port_by_address.items()
        if key[0] in existing_subnets and key not in unavailable
    ]
    await rows.insert_all(db, TABLE, new_rows)


def _pairs(table: sa.Table, subnets: Collection[str]) -> sa.Select[Any]:
    columns = table.c.subnet_id, table.c.address
    return sa.select(*columns).where(table.c.subnet_id.in_(subnets))


async def get_addresses(
    db: Connection, spaces: Sequence[AddressSpace], exempt_ports: Collection[str]
) -> dict[str, set[int]]:
    """Return the quarantined addresses by subnet ID.

    The addresses of `exempt_ports` are omitted, because a port may reclaim its own.
    """
    by_subnet: dict[str, set[int]] = {space.id: set() for space in spaces}
    statement = sa.select(TABLE.c.subnet_id, TABLE.c.address).where(
        TABLE.c.subnet_id.in_(by_subnet), TABLE.c.port_id.not_in(exempt_ports)
    )
    for subnet_id, address in (await db.execute(statement)).all():
        by_subnet[subnet_id].add(number(address))
    return by_subnet


async def release(
    db: Connection, sent_versions: SentVersions, name: str, report: HostReport
) -> None:
    """Make quarantined addresses allocatable again once host `name` reports their removal.

    The host must have applied a desired state that is newer than the quarantine entry. If the port
    was deleted or moved to another host, the report must also no longer list that port.
    """
    is_applied = TABLE.c.number < sent_versions.number(name, report.version)
    releasable_query = sa.select(TABLE.c.port_id).where(TABLE.c.host == name, is_applied)
    if not (port_ids := set((await db.execute(releasable_query)).scalars())):
        return
    still_bound = sa.select(PORTS.c.id).where(PORTS.c.id.in_(port_ids), PORTS.c.host == name)
    wired = port_ids & set(report.ports) - set((await db.execute(still_bound)).scalars())
    await rows.delete(
        db, TABLE, TABLE.c.host == name, is_applied, TABLE.c.port_id.in_(port_ids - wired)
    )
