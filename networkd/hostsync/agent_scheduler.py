"""Scheduling of DHCP ports and routers to hosts.

A host with guests on a network serves DHCP, DNS and metadata there through its own port. The port
is created in the transaction that binds the first guest, and is deleted with the last guest. A
router is scheduled to a host with a live agent, and is moved when that agent's heartbeats stop.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.contract import BALANCER_OWNERS
from networkd.db import ports
from networkd.db.ports import DHCP, PortRequest
from networkd.fields import FixedIpRequest
from networkd.ipam import quarantine
from networkd.ipam.addresses import AddressRequest
from networkd.service import ALIVE_US, Service
from networkd.states import PortEvent
from networkd.tables import host, network, port, router
from networkd.tables.host import HostRow
from networkd.tables.port import PortRow
from networkd.tables.router import RouterRow

PORTS = port.port
HOSTS = host.host
AGENTS = host.agent
DHCP_ASSIGNMENTS = host.dhcp
ROUTERS = router.router

L2_AGENT = "Linux bridge agent"
L3_AGENT = "L3 agent"
DHCP_AGENT = "DHCP agent"
METADATA_AGENT = "Metadata agent"
KINDS = (L2_AGENT, L3_AGENT, DHCP_AGENT, METADATA_AGENT)


def is_alive(service: Service, row: HostRow) -> bool:
    """Return True if a host's last heartbeat is at most `ALIVE_US` old.

    If a control plane outage interrupted the heartbeats, the age counts from the end of that
    outage.
    """
    age_us = service.database.outages.heartbeat_age_us(row["heartbeat_us"], service.now_us())
    return age_us <= ALIVE_US


def _host_condition(column: sa.Column[str], among: Sequence[str]) -> sa.ColumnElement[bool]:
    """Return a condition that matches the hosts in `among`, or any host if it is empty."""
    return column.in_(among) if among else column != ""


async def hosts_with_guests(db: Connection, network_id: str, *among: str) -> set[str]:
    """Return the hosts with guest ports on a network, optionally limited to `among`."""
    statement = (
        sa.select(PORTS.c.host)
        .distinct()
        .where(
            PORTS.c.network_id == network_id,
            _host_condition(PORTS.c.host, among),
            PORTS.c.device_owner.not_like("network:%"),
            PORTS.c.device_owner.not_in(BALANCER_OWNERS),
        )
    )
    return set(await rows.fetch_values(db, statement))


async def _migration_hosts(db: Connection, network_id: str, *among: str) -> set[str]:
    """Return the hosts that the guests of a network were live-migrated from, or are moving to."""
    has_migrated = (PORTS.c.migrating_to != "") | (PORTS.c.former_hosts != "")
    statement = sa.select(PORTS).where(PORTS.c.network_id == network_id, has_migrated)
    hosts = set[str]().union(*map(ports.dhcp_hosts_of, await rows.fetch_all(db, statement)))
    return hosts.intersection(among) if among else hosts


async def assigned_hosts(db: Connection, network_id: str, *among: str) -> set[str]:
    """Return the hosts that an operator assigned to a network, optionally from `among`."""
    conditions = (
        DHCP_ASSIGNMENTS.c.network_id == network_id,
        _host_condition(DHCP_ASSIGNMENTS.c.host, among),
    )
    statement = sa.select(DHCP_ASSIGNMENTS.c.host).where(*conditions)
    return set(await rows.fetch_values(db, statement))


async def refresh_dhcp(db: Connection, service: Service, network_id: str, *among: str) -> None:
    """Create and delete a network's DHCP ports, with an address in each DHCP subnet.

    `among` limits the work to hosts that gained or lost guests, and leaves the other hosts' ports
    unchanged. Omit it when subnets change.
    """
    fixed_ips: list[FixedIpRequest] = [
        {"subnet_id": subnet["id"]}
        for subnet in await ports.get_subnets(db, network_id)
        if subnet["enable_dhcp"]
    ]
    hosts: set[str] = set()
    if fixed_ips:
        hosts = await hosts_with_guests(db, network_id, *among)
        hosts |= await assigned_hosts(db, network_id, *among)
        hosts |= await _migration_hosts(db, network_id, *among)
    statement = sa.select(PORTS).where(
        PORTS.c.network_id == network_id,
        PORTS.c.device_owner == DHCP,
        _host_condition(PORTS.c.host, among),
    )
    present = await rows.fetch_all(db, statement)
    for row in present:
        if row["host"] not in hosts:
            await ports.delete_port(db, row["id"])
    await _sync_dhcp_addresses(db, [row for row in present if row["host"] in hosts], fixed_ips)
    for name in sorted(hosts - {row["host"] for row in present}):
        project_id = await _owner(db, network_id)
        device_id = f"dhcp-{name}-{network_id}"
        port_request = PortRequest(network_id, DHCP, device_id, project_id, fixed_ips, name)
        await ports.create(db, service, port_request)


async def _sync_dhcp_addresses(
    db: Connection, present: Sequence[PortRow], fixed_ips: Sequence[FixedIpRequest]
) -> None:
    """Give each DHCP port an address in each requested subnet, and in no other."""
    addresses = await ports.get_addresses(db, [row["id"] for row in present])
    subnet_ids = {fixed_ip["subnet_id"] for fixed_ip in fixed_ips}
    changing = [
        row
        for row in present
        if subnet_ids != {choice.subnet_id for choice in addresses.get(row["id"], ())}
    ]
    if not changing:
        return
    requests = [
        (
            AddressRequest(
                row["network_id"], row["mac_address"], DHCP, tuple(addresses.get(row["id"], ()))
            ),
            fixed_ips,
        )
        for row in changing
    ]
    chosen = await ports.choose_addresses_bulk(db, changing[0]["network_id"], requests)
    for row, choices in zip(changing, chosen, strict=True):
        await ports.put_addresses(db, row["id"], choices)


async def _owner(db: Connection, network_id: str) -> str:
    table = network.network
    statement = sa.select(table.c.project_id).where(table.c.id == network_id)
    return str((await db.execute(statement)).scalar_one())


async def host_ranks(
    db: Connection, service: Service, physicals: Sequence[str]
) -> dict[str, tuple[bool, ...]]:
    """Return the live hosts whose L3 agent is enabled, with their rank in `routing_hosts`."""
    disabled = {
        row["host"] for row in await rows.filter_by(db, AGENTS, kind=L3_AGENT, admin_state_up=False)
    }
    return {
        row["host"]: (
            not any(row["physical"].get(physical) for physical in physicals),
            not row["physical"],
            not row["physical"] and row["host"] != service.node,
        )
        for row in await rows.fetch_all(db, sa.select(HOSTS))
        if is_alive(service, row) and row["host"] not in disabled
    }


async def routing_hosts(db: Connection, service: Service, router_id: str) -> list[str]:
    """Return the live, enabled hosts that can accept a router, in order of preference.

    1. Hosts with a bridge to the physical network of the router's gateway.
    2. Hosts with any other bridge.
    3. The API's own host. Without a bridge, an external network is reachable only from the
       router's machine, and users work on this machine.
    4. All other hosts.

    Within each class, hosts with fewer routers come first.
    """
    networks = network.network
    gateway_physicals = await rows.fetch_values(
        db,
        sa.select(networks.c.physical)
        .join(PORTS, PORTS.c.network_id == networks.c.id)
        .where(PORTS.c.device_id == router_id, PORTS.c.device_owner == ports.GATEWAY),
    )
    rank_by_host = await host_ranks(db, service, gateway_physicals)
    statement = sa.select(ROUTERS.c.host, sa.func.count()).group_by(ROUTERS.c.host)
    counts = dict(await rows.fetch_tuples(db, statement))
    return sorted(rank_by_host, key=lambda name: (rank_by_host[name], counts.get(name, 0), name))


async def assign_router(db: Connection, row: RouterRow, name: str) -> None:
    """Move a router and all its ports to a host."""
    router_ports = (
        PORTS.c.device_id == row["id"],
        PORTS.c.device_owner.in_((ports.INTERFACE, ports.GATEWAY)),
    )
    await quarantine.add_ports(db, *router_ports)
    await quarantine.add_floating(db, ROUTERS.c.id == row["id"])
    await rows.update(db, ROUTERS, row["id"], {"host": name, "up": False})
    await rows.update_where(
        db, PORTS, {"host": name, "status": PortEvent.BOUND.value.to}, *router_ports
    )


async def schedule_router(db: Connection, service: Service, router_id: str) -> None:
    """Assign a host to an unscheduled router. With no live agent, it stays unscheduled."""
    row = await rows.by_id(db, ROUTERS, router_id)
    assert row is not None
    if row["host"]:
        return
    hosts = await routing_hosts(db, service, router_id)
    if hosts:
        await assign_router(db, row, hosts[0])


async def surviving_hosts(db: Connection, service: Service) -> set[str]:
    """Return the hosts that do not count as dead.

    No host counts as dead until some live host has been reporting for `ALIVE_US`. Otherwise, after
    an API or database outage, all routers would move to the first host that reports.
    """
    host_rows = await rows.fetch_all(db, sa.select(HOSTS))
    steady_since_us = service.now_us() - ALIVE_US
    has_steady_host = any(
        is_alive(service, row) and row["started_us"] < steady_since_us for row in host_rows
    )
    return {row["host"] for row in host_rows if is_alive(service, row) or not has_steady_host}


async def unhosted_routers(db: Connection, service: Service) -> list[RouterRow]:
    """Return the routers that have ports, and whose host is unset or dead."""
    live_hosts = await surviving_hosts(db, service)
    has_port = sa.exists().where(PORTS.c.device_id == ROUTERS.c.id)
    statement = sa.select(ROUTERS).where(ROUTERS.c.host.not_in(live_hosts), has_port)
    return await rows.fetch_all(db, statement.order_by(ROUTERS.c.id))
