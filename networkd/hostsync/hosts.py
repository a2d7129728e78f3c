"""Hosts in SQL: what one should have, what it has reported, and what follows from that."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.contract import HostReport, HostState
from networkd.db import networks as networks_of
from networkd.db import ports, security_groups
from networkd.hostsync import agent_scheduler, sent_state
from networkd.hostsync.desired_state import Rows, compose
from networkd.ipam import quarantine
from networkd.service import Service
from networkd.states import PortEvent
from networkd.tables import host, network, port, router, security_group

HOSTS = host.host
PORTS = port.port
REPORT_US = 4_000_000  # a report without news is written down this often
GAP_US = 10_000_000  # after so long without one, a host has not been heard all the while


async def _by_id(db: Connection, table: sa.Table, *where: sa.ColumnElement[bool]) -> dict[str, Row]:
    statement = sa.select(table).where(*where).order_by(table.c.id)
    return {row["id"]: row for row in await rows.fetch_all(db, statement)}


class HostSnapshot(NamedTuple):
    """What a host should have as of a change, and the ids of what that is made of: when none of them changes, it stays so.

    `held`: what it was told to have before (`networkd.hostsync.sent_state`).
    """

    state: HostState
    things: frozenset[str]
    number: int
    held: frozenset[str]


async def look(db: Connection, service: Service, name: str) -> HostSnapshot:
    """All that a host should have now.

    Of a network that is everything on it, of a router everything that leads through it, of a group its rules or its members' addresses.
    """
    routers = await _by_id(db, router.router, router.router.c.host == name)
    legs = PORTS.c.device_owner.in_((ports.INTERFACE, ports.GATEWAY))  # others say what they like
    here = sa.or_(PORTS.c.host == name, PORTS.c.device_id.in_(list(routers)) & legs)
    network_ids = {
        str(one)
        for one in (
            await db.execute(sa.select(PORTS.c.network_id).distinct().where(here))
        ).scalars()
    }
    carried = await networks_of.carried(db)
    networks = {
        key: {**row, "mtu": networks_of.mtu_of(row, carried)}
        for key, row in (
            await _by_id(db, network.network, network.network.c.id.in_(network_ids))
        ).items()
    }
    subnets = await _by_id(db, network.subnet, network.subnet.c.network_id.in_(network_ids))
    every = await _by_id(db, PORTS, PORTS.c.network_id.in_(network_ids))
    members = await ports.groups_of(db, every)
    own = {
        group
        for one in every.values()
        if one["host"] == name
        for group in members.get(one["id"], ())
    }
    rules = await security_groups.rules_of(db, sorted(own))
    remote = {rule["remote_group_id"] for found in rules.values() for rule in found} - {None}
    named = {rule["remote_address_group_id"] for found in rules.values() for rule in found} - {None}
    table = security_group.address_group
    address_groups = await _by_id(db, table, table.c.id.in_(named))
    floating = await rows.fetch_all(
        db, sa.select(router.floatingip).where(router.floatingip.c.router_id.in_(list(routers)))
    )
    lists = await _members(db, remote)
    lists.update({one: () for one, row in address_groups.items() if one not in lists and row})
    has = await sent_state.of_host(db, name)
    state = compose(
        name,
        Rows(
            networks=networks,
            subnets=subnets,
            ports=every,
            addresses=await ports.addresses_of(db, every),
            port_groups=members,
            routers=routers,
            floating=floating,
            forwardings=await _forwardings(db, floating),
            groups=await _by_id(db, security_groups.TABLE, security_groups.TABLE.c.id.in_(own)),
            rules=rules,
            address_groups=address_groups,
            members=lists,
            tunnels={
                row["host"]: row["tunnel_address"]
                for row in await rows.fetch_all(db, sa.select(HOSTS))
            },
            held=has,
            keepers=await sent_state.keepers(db),
        ),
    )
    things = frozenset({name, *network_ids, *routers, *own, *remote, *named})
    return HostSnapshot(state, things, await service.changes.last(db), has)


async def _forwardings(db: Connection, floating: list[Row]) -> list[Row]:
    outside = {row["id"]: row for row in floating}
    table = router.forwarding
    statement = sa.select(table).where(table.c.floatingip_id.in_(list(outside)))
    return [
        {
            **row,
            "outside": outside[row["floatingip_id"]]["floating_ip_address"],
            "router_id": outside[row["floatingip_id"]]["router_id"],
        }
        for row in await rows.fetch_all(db, statement)
    ]


async def _members(db: Connection, group_ids: set[str]) -> dict[str, tuple[str, ...]]:
    """Addresses and allowed pairs of all ports that have some groups."""
    found: dict[str, set[str]] = {name: set() for name in group_ids}
    links, addresses = ports.GROUPS, ports.ADDRESSES
    statement = (
        sa.select(links.c.group_id, addresses.c.address)
        .join(addresses, addresses.c.port_id == links.c.port_id)
        .where(links.c.group_id.in_(group_ids))
    )
    for name, text in (await db.execute(statement)).all():
        found[name].add(text)
    pairs = (
        sa.select(links.c.group_id, PORTS.c.allowed_address_pairs)
        .join(PORTS, PORTS.c.id == links.c.port_id)
        .where(links.c.group_id.in_(group_ids))
    )
    for name, allowed in (await db.execute(pairs)).all():
        found[name].update(pair["ip_address"] for pair in allowed)
    return {name: tuple(sorted(texts)) for name, texts in found.items()}


async def faults_by_host(db: Connection) -> dict[str, dict[str, str]]:
    """What hosts have said that they cannot make as it should be: why, by id of the thing, by host."""
    statement = sa.select(HOSTS.c.host, HOSTS.c.faults).order_by(HOSTS.c.host)
    return {name: dict(faults) for name, faults in (await db.execute(statement)).all()}


async def faults(db: Connection) -> dict[str, str]:
    """The same of all hosts together."""
    return {key: why for one in (await faults_by_host(db)).values() for key, why in one.items()}


async def is_known(db: Connection, name: str) -> bool:
    """Whether a host's agent has ever reported."""
    return await rows.count(db, HOSTS, HOSTS.c.host == name) > 0


def _columns(report: HostReport, now_us: int) -> Row:
    return {
        "version": report.version,
        "tunnel_address": report.tunnel_address,
        "ports": sorted(report.ports),
        "routers": sorted(report.routers),
        "physical": report.physical,
        "mtus": report.mtus,
        "faults": report.faults,
        "kept": msgspec.to_builtins(report.kept),
        "seen_us": now_us,
    }


async def is_news(db: Connection, service: Service, name: str, report: HostReport) -> bool:
    """Whether a report must be written down: it tells something new, the last one is old, or a router needs a host."""
    before = await rows.fetch_one(db, sa.select(HOSTS).where(HOSTS.c.host == name))
    now_us = service.now_us()
    if before is None or now_us - before["seen_us"] >= REPORT_US:
        return True
    told = _columns(report, before["seen_us"])
    return any(before[column] != value for column, value in told.items())


async def record(db: Connection, service: Service, name: str, report: HostReport) -> bool:
    """Take a report in: ports and routers are up or down by it. True when other hosts may be concerned."""
    now_us = service.now_us()
    before = await rows.fetch_one(db, sa.select(HOSTS).where(HOSTS.c.host == name))
    columns = _columns(report, now_us)
    if before is None:
        await rows.insert(db, HOSTS, {"host": name, **columns, "started_us": now_us})
    else:
        if now_us - before["seen_us"] > GAP_US:
            columns["started_us"] = now_us
        await rows.update_where(db, HOSTS, columns, HOSTS.c.host == name)
    await _add_agents(db, service, name)
    changed = before is None or any(
        before[column] != columns[column] for column in ("tunnel_address", "mtus")
    )
    moved = await _move_lost(db, service)
    if report.version:  # without one the agent only says that it is there
        await quarantine.release(db, service.told, name, report)
        await sent_state.forget(db, service.told, name, report)
        if columns["kept"] != (before["kept"] if before else {}):
            await service.changes.add(db, {one.network_id for one in report.kept.values()} | {name})
        await quarantine.hold(db, name, report.kept)
        known = {*before["ports"], *before["routers"]} if before else set()
        if {*report.ports, *report.routers} - known - service.told.things(name, report.version):
            await service.changes.add(db, [name])  # that may be elsewhere by now
        await _set_statuses(db, service, name, report)
    return changed or moved


async def _add_agents(db: Connection, service: Service, name: str) -> None:
    """Those that are not there: a host is new, or somebody has had one of its agents forgotten."""
    held = {row["kind"] for row in await rows.filter_by(db, host.agent, host=name)}
    for kind in [one for one in agent_scheduler.KINDS if one not in held]:
        row = {
            "id": service.new_id(),
            "host": name,
            "kind": kind,
            "description": "",
            "admin_state_up": True,
            "created_us": service.now_us(),
        }
        await rows.insert(db, host.agent, row)


async def _move_lost(db: Connection, service: Service) -> bool:
    """Routers without a living host get one, as long as there is one."""
    moved = False
    for row in await agent_scheduler.lost_routers(db, service):
        hosts = await agent_scheduler.routing_hosts(db, service)
        if hosts:
            await agent_scheduler.place_router(db, row, hosts[0])
            moved = True
    return moved


async def _set_statuses(db: Connection, service: Service, name: str, report: HostReport) -> None:
    table = router.router
    own = await rows.fetch_all(db, sa.select(table).where(table.c.host == name))
    for row in own:
        up = row["id"] in report.routers
        if row["up"] != up:
            await rows.update(db, table, row["id"], {"up": up})
    lasting = {row["id"] for row in own if row["id"] in report.routers}
    for row in await rows.fetch_all(db, sa.select(PORTS).where(PORTS.c.host == name)):
        known = service.told.may_know(name, report.version, row["id"])
        wired = known and _wired(row, report, lasting)
        event = (PortEvent.WIRED if wired else PortEvent.UNWIRED).value
        if row["status"] in event.sources:
            await rows.transition(db, PORTS, row["id"], event, {})


def _wired(row: Row, report: HostReport, routers: set[str]) -> bool:
    if row["id"] in report.ports:
        return True
    if row["device_owner"] in {ports.INTERFACE, ports.GATEWAY}:
        return row["device_id"] in routers
    if row["device_owner"] == ports.DHCP:
        return not {row["id"], row["network_id"]} & set(report.faults)
    return False


async def agents(db: Connection, service: Service) -> list[dict[str, Any]]:
    """All agents with the row of their host under `_host`."""
    hosts = {row["host"]: row for row in await rows.fetch_all(db, sa.select(HOSTS))}
    statement = sa.select(host.agent).order_by(host.agent.c.id)
    return [
        {
            **row,
            "_host": hosts[row["host"]],
            "_alive": agent_scheduler.alive(service, hosts[row["host"]]),
        }
        for row in await rows.fetch_all(db, statement)
        if row["host"] in hosts
    ]
