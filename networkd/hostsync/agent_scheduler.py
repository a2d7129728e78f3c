"""Where networks are served: the DHCP ports of hosts, and the hosts on which routers live.

A host that has guests of a network serves DHCP, names and metadata there, through a port of its own; the port is made in the
transaction that puts the first guest there and goes with the last. A router lives on the host of an agent that is
alive, and is moved when that one has fallen silent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.db import ports
from networkd.db.ports import DHCP, PortRequest
from networkd.ipam import quarantine
from networkd.ipam.addresses import AddressRequest
from networkd.service import ALIVE_US, Service
from networkd.states import PortEvent
from networkd.tables import host, network, port, router

PORTS = port.port
HOSTS = host.host
AGENTS = host.agent
GIVEN = host.dhcp
ROUTERS = router.router

L2_AGENT = "Linux bridge agent"
L3_AGENT = "L3 agent"
DHCP_AGENT = "DHCP agent"
METADATA_AGENT = "Metadata agent"
KINDS = (L2_AGENT, L3_AGENT, DHCP_AGENT, METADATA_AGENT)


def alive(service: Service, row: Row) -> bool:
    """Return True if a host has a recent heartbeat, excluding an outage of the control plane."""
    age_us = service.database.outages.heartbeat_age_us(row["seen_us"], service.now_us())
    return age_us <= ALIVE_US


def _on(column: sa.Column[str], among: Sequence[str]) -> sa.ColumnElement[bool]:
    """On some hosts, or on any."""
    return column.in_(among) if among else column != ""


async def hosts_with_guests(db: Connection, network_id: str, *among: str) -> set[str]:
    """Hosts, of some or of all, to which guests' ports of a network are bound."""
    statement = (
        sa.select(PORTS.c.host)
        .distinct()
        .where(
            PORTS.c.network_id == network_id,
            _on(PORTS.c.host, among),
            PORTS.c.device_owner.not_like("network:%"),
        )
    )
    return {str(name) for name in (await db.execute(statement)).scalars()}


async def given_hosts(db: Connection, network_id: str, *among: str) -> set[str]:
    """Hosts, of some or of all, that an operator told to serve a network."""
    conditions = GIVEN.c.network_id == network_id, _on(GIVEN.c.host, among)
    statement = sa.select(GIVEN.c.host).where(*conditions)
    return {str(name) for name in (await db.execute(statement)).scalars()}


async def refresh_dhcp(db: Connection, service: Service, network_id: str, *among: str) -> None:
    """Make and remove the DHCP ports of a network, and give them addresses in all subnets that have DHCP.

    `among`: the hosts to which guests have come or that they have left; the others' ports are as they were. All when subnets change.
    """
    wanted = [
        {"subnet_id": subnet["id"]}
        for subnet in await ports.subnets_of(db, network_id)
        if subnet["enable_dhcp"]
    ]
    hosts: set[str] = set()
    if wanted:
        hosts = await hosts_with_guests(db, network_id, *among)
        hosts |= await given_hosts(db, network_id, *among)
    statement = sa.select(PORTS).where(
        PORTS.c.network_id == network_id,
        PORTS.c.device_owner == DHCP,
        _on(PORTS.c.host, among),
    )
    present = await rows.fetch_all(db, statement)
    for row in present:
        if row["host"] not in hosts:
            await ports.drop(db, row["id"])
    await _follow_subnets(db, [row for row in present if row["host"] in hosts], wanted)
    for name in sorted(hosts - {row["host"] for row in present}):
        project_id = await _owner(db, network_id)
        device_id = f"dhcp-{name}-{network_id}"
        wish = PortRequest(network_id, DHCP, device_id, project_id, wanted, name)
        await ports.make(db, service, wish)


async def _follow_subnets(
    db: Connection, present: Sequence[Row], wanted: Sequence[Mapping[str, str]]
) -> None:
    """Give DHCP ports of a network an address in each subnet wanted, and none elsewhere."""
    held = await ports.addresses_of(db, [row["id"] for row in present])
    subnet_ids = {one["subnet_id"] for one in wanted}
    changing = [
        row
        for row in present
        if subnet_ids != {choice.subnet_id for choice in held.get(row["id"], ())}
    ]
    if not changing:
        return
    wishes = [
        (
            AddressRequest(
                row["network_id"], row["mac_address"], DHCP, tuple(held.get(row["id"], ()))
            ),
            wanted,
        )
        for row in changing
    ]
    chosen = await ports.choose_all(db, changing[0]["network_id"], wishes)
    for row, choices in zip(changing, chosen, strict=True):
        await ports.put_addresses(db, row["id"], choices)


async def _owner(db: Connection, network_id: str) -> str:
    table = network.network
    statement = sa.select(table.c.project_id).where(table.c.id == network_id)
    return str((await db.execute(statement)).scalar_one())


async def routing_hosts(db: Connection, service: Service) -> list[str]:
    """Hosts that may take routers: alive, and not closed by an operator; the one with the fewest routers first.

    Those whose machines carry physical networks come before the others. On these, external networks end in the machine, and the
    API's own is the one that people are on.
    """
    closed = {
        row["host"] for row in await rows.filter_by(db, AGENTS, kind=L3_AGENT, admin_state_up=False)
    }
    found = {
        str(row["host"]): 0 if row["physical"] else 1 if row["host"] == service.node else 2
        for row in await rows.fetch_all(db, sa.select(HOSTS))
        if alive(service, row) and row["host"] not in closed
    }
    counts: dict[str, int] = {}
    statement = sa.select(ROUTERS.c.host, sa.func.count()).group_by(ROUTERS.c.host)
    for name, count in (await db.execute(statement)).all():
        counts[str(name)] = int(count)
    return sorted(found, key=lambda name: (found[name], counts.get(name, 0), name))


async def place_router(db: Connection, row: Row, name: str) -> None:
    """Let a router live on a host, with all its ports."""
    legs = (
        PORTS.c.device_id == row["id"],
        PORTS.c.device_owner.in_((ports.INTERFACE, ports.GATEWAY)),
    )
    await quarantine.add_ports(db, *legs)
    await quarantine.add_floating(db, ROUTERS.c.id == row["id"])
    await rows.update(db, ROUTERS, row["id"], {"host": name, "up": False})
    await rows.update_where(db, PORTS, {"host": name, "status": PortEvent.BOUND.value.to}, *legs)


async def schedule_router(db: Connection, service: Service, router_id: str) -> None:
    """Find a host for a router that has none; it stays without one while no agent is alive."""
    row = await rows.by_id(db, ROUTERS, router_id)
    assert row is not None
    if row["host"]:
        return
    hosts = await routing_hosts(db, service)
    if hosts:
        await place_router(db, row, hosts[0])


async def lost_routers(db: Connection, service: Service) -> list[Row]:
    """Routers in use whose host is none, or has been silent while another one was heard.

    When the API or its database was away, all hosts were silent: whoever is heard first is the only one that seems alive.
    """
    every = await rows.fetch_all(db, sa.select(HOSTS))
    lasting_us = service.now_us() - ALIVE_US
    heard = any(alive(service, row) and row["started_us"] < lasting_us for row in every)
    living = {row["host"] for row in every if alive(service, row) or not heard}
    has_leg = sa.exists().where(PORTS.c.device_id == ROUTERS.c.id)
    statement = sa.select(ROUTERS).where(ROUTERS.c.host.not_in(living), has_leg)
    return await rows.fetch_all(db, statement.order_by(ROUTERS.c.id))
