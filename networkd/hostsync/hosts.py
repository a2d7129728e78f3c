"""Database operations for hosts: building desired state and recording reports."""

from __future__ import annotations

from typing import NamedTuple, TypeVar

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table
from networkd.contract import BALANCER_OWNERS, HostReport, HostState
from networkd.db import networks as network_db
from networkd.db import ports, security_groups
from networkd.hostsync import agent_scheduler, sent_state
from networkd.hostsync.desired_state import RoutedForwarding, Rows, compose
from networkd.ipam import quarantine
from networkd.service import Service
from networkd.states import PortEvent
from networkd.tables import host, network, port, router, security_group
from networkd.tables.host import AgentRow, HostRow
from networkd.tables.metadata import StandardRow
from networkd.tables.network import NetworkRow
from networkd.tables.port import PortRow
from networkd.tables.router import FloatingipRow

HOSTS = host.host
PORTS = port.port
HEARTBEAT_WRITE_US = 4_000_000  # Interval at which an unchanged report is written to the database.
RESTART_GAP_US = 10_000_000  # A longer gap between reports resets the host's start time.


S = TypeVar("S", bound=StandardRow)
HOST_FAULTS = sa.select(HOSTS.c.host, HOSTS.c.faults).order_by(HOSTS.c.host)


class AgentWithHost(AgentRow):
    """An agent with its host's latest report and liveness."""

    _host: HostRow
    _alive: bool


async def _by_id(db: Connection, table: Table[S], *where: sa.ColumnElement[bool]) -> dict[str, S]:
    statement = sa.select(table).where(*where).order_by(table.c.id)
    return {row["id"]: row for row in await rows.fetch_all(db, statement)}


class HostSnapshot(NamedTuple):
    """A host's desired state, with the data needed to detect that it is outdated.

    Attributes:
        resource_ids: The IDs that the state depends on. It is valid until one of them changes.
        number: The position in the change log at which the state was built.
        known_ids: The ports and routers previously sent to the host
            (`networkd.hostsync.sent_state`).
    """

    state: HostState
    resource_ids: frozenset[str]
    number: int
    known_ids: frozenset[str]


async def build_snapshot(db: Connection, service: Service, name: str) -> HostSnapshot:
    """Build the current desired state of a host, and collect the IDs that it depends on.

    The dependencies are the host's name and the IDs of its networks, routers, security groups and
    address groups. Changes to smaller resources are logged under these IDs. For example, a new
    subnet counts as a change to its network, and a new rule as a change to its security group.
    """
    routers = await _by_id(db, router.router, router.router.c.host == name)
    # On other ports, clients can set any `device_id`.
    is_router_port = PORTS.c.device_owner.in_((ports.INTERFACE, ports.GATEWAY))
    on_host = sa.or_(
        PORTS.c.host == name,
        PORTS.c.migrating_to == name,
        PORTS.c.device_id.in_(list(routers)) & is_router_port,
    )
    network_query = sa.select(PORTS.c.network_id).distinct().where(on_host)
    network_ids = set(await rows.fetch_values(db, network_query))
    physical_mtus = await network_db.get_physical_mtus(db)
    networks: dict[str, NetworkRow] = {
        network_id: {**row, "mtu": network_db.mtu_of(row, physical_mtus)}
        for network_id, row in (
            await _by_id(db, network.network, network.network.c.id.in_(network_ids))
        ).items()
    }
    subnets = await _by_id(db, network.subnet, network.subnet.c.network_id.in_(network_ids))
    all_ports = await _by_id(db, PORTS, PORTS.c.network_id.in_(network_ids))
    members = await ports.get_group_ids(db, all_ports)
    local_groups = {
        group
        for port_row in all_ports.values()
        if name in {port_row["host"], port_row["migrating_to"]}
        for group in members.get(port_row["id"], ())
    }
    rules = await security_groups.get_rules(db, sorted(local_groups))
    all_rules = [rule for group_rules in rules.values() for rule in group_rules]
    remote = {key for rule in all_rules if (key := rule["remote_group_id"]) is not None}
    address_group_ids = {
        key for rule in all_rules if (key := rule["remote_address_group_id"]) is not None
    }
    table = security_group.address_group
    address_groups = await _by_id(db, table, table.c.id.in_(address_group_ids))
    floating = await rows.filter_in(db, router.floatingip, "router_id", routers)
    member_addresses = await _members(db, remote)
    for group_id in address_groups:
        member_addresses.setdefault(group_id, ())
    balancer_networks = {
        row["network_id"]
        for row in all_ports.values()
        if row["host"] == name and row["device_owner"] in BALANCER_OWNERS
    }
    routed_cidrs, gateway_routers = await _routed_cidrs(db, balancer_networks)
    known_ids = await sent_state.load_for_host(db, name)
    host_rows = await rows.fetch_all(db, sa.select(HOSTS))
    state = compose(
        name,
        Rows(
            networks=networks,
            subnets=subnets,
            ports=all_ports,
            addresses=await ports.get_addresses(db, all_ports),
            port_groups=members,
            routers=routers,
            floating=floating,
            forwardings=await _forwardings(db, floating),
            groups=await _by_id(
                db, security_groups.TABLE, security_groups.TABLE.c.id.in_(local_groups)
            ),
            rules=rules,
            address_groups=address_groups,
            members=member_addresses,
            tunnels={row["host"]: row["tunnel_address"] for row in host_rows},
            wired_ports={row["host"]: row["ports"] for row in host_rows},
            known_ids=known_ids,
            retaining_hosts=await sent_state.retaining_hosts(db),
            routed_cidrs=routed_cidrs,
            billed_projects=await _billed_projects(db, service, on_host),
        ),
    )
    dependencies = frozenset(
        {name, *network_ids, *routers, *gateway_routers, *local_groups, *remote, *address_group_ids}
    )
    return HostSnapshot(state, dependencies, await service.changes.last(db), known_ids)


async def _billed_projects(
    db: Connection, service: Service, on_host: rows.Condition
) -> dict[str, str]:
    """Return the projects for which services hold ports on a host, by port ID."""
    projects: dict[str, str] = {}
    for kind, id_column, project_column in service.database.billed_resources:
        if kind == "port":
            query = sa.select(id_column, project_column).where(id_column == PORTS.c.id, on_host)
            projects.update(await rows.fetch_tuples(db, query))
    return projects


async def _routed_cidrs(
    db: Connection, network_ids: set[str]
) -> tuple[dict[str, tuple[str, ...]], set[str]]:
    """Return the CIDRs behind the gateway of each subnet of some networks, and their routers' IDs.

    Subnets of physical networks are omitted, because hosts may have addresses in them.
    """
    if not network_ids:
        return {}, set()
    subnets, addresses = network.subnet, ports.ADDRESSES
    interfaces = (
        sa.select(PORTS.c.device_id, subnets.c.id, subnets.c.cidr, subnets.c.ip_version)
        .join(addresses, addresses.c.port_id == PORTS.c.id)
        .join(subnets, subnets.c.id == addresses.c.subnet_id)
        .where(PORTS.c.device_owner == ports.INTERFACE)
    )
    is_gateway = PORTS.c.network_id.in_(network_ids), addresses.c.address == subnets.c.gateway_ip
    gateways = await rows.fetch_tuples(db, interfaces.where(*is_gateway))
    router_ids = {gateway[0] for gateway in gateways}
    virtual = sa.select(network.network.c.id).where(network.network.c.kind != "flat")
    is_behind = PORTS.c.device_id.in_(router_ids), PORTS.c.network_id.in_(virtual)
    behind = await rows.fetch_tuples(db, interfaces.where(*is_behind))
    return {
        subnet_id: tuple(
            sorted({row[2] for row in behind if (row[0], row[3]) == (router_id, version)} - {cidr})
        )
        for router_id, subnet_id, cidr, version in gateways
    }, router_ids


async def _forwardings(db: Connection, floating: list[FloatingipRow]) -> list[RoutedForwarding]:
    floating_by_id = {row["id"]: row for row in floating}
    table = router.forwarding
    statement = sa.select(table).where(table.c.floatingip_id.in_(list(floating_by_id)))
    return [
        {
            **row,
            "outside": floating_by_id[row["floatingip_id"]]["floating_ip_address"],
            "router_id": floating_by_id[row["floatingip_id"]]["router_id"],
        }
        for row in await rows.fetch_all(db, statement)
    ]


async def _members(db: Connection, group_ids: set[str]) -> dict[str, tuple[str, ...]]:
    """Return the addresses and allowed address pairs of each group's member ports."""
    by_group: dict[str, set[str]] = {name: set() for name in group_ids}
    links, addresses = ports.GROUPS, ports.ADDRESSES
    statement = (
        sa.select(links.c.group_id, addresses.c.address)
        .join(addresses, addresses.c.port_id == links.c.port_id)
        .where(links.c.group_id.in_(group_ids))
    )
    for name, text in (await db.execute(statement)).all():
        by_group[name].add(text)
    pairs = (
        sa.select(links.c.group_id, PORTS.c.allowed_address_pairs)
        .join(PORTS, PORTS.c.id == links.c.port_id)
        .where(links.c.group_id.in_(group_ids))
    )
    for name, allowed in (await db.execute(pairs)).all():
        by_group[name].update(pair["ip_address"] for pair in allowed)
    return {name: tuple(sorted(texts)) for name, texts in by_group.items()}


async def faults_by_host(db: Connection) -> dict[str, dict[str, str]]:
    """Return the faults that each host reported, as error messages by resource ID."""
    return dict(await rows.fetch_tuples(db, HOST_FAULTS))


async def faults(db: Connection) -> dict[str, str]:
    """Return the faults of all hosts combined, by resource ID."""
    return {
        key: reason
        for host_faults in (await faults_by_host(db)).values()
        for key, reason in host_faults.items()
    }


async def has_reported(db: Connection, name: str) -> bool:
    """Return True if a host's agent has ever reported."""
    return await rows.count(db, HOSTS, HOSTS.c.host == name) > 0


def _host_row(name: str, report: HostReport, started_us: int, heartbeat_us: int) -> HostRow:
    return {
        "host": name,
        "version": report.version,
        "tunnel_address": report.tunnel_address,
        "ports": sorted(report.ports),
        "routers": sorted(report.routers),
        "physical": report.physical,
        "mtus": report.mtus,
        "faults": report.faults,
        # `msgspec.to_builtins` would keep tuples, which never equal the stored JSON lists.
        "retained": msgspec.json.decode(msgspec.json.encode(report.retained)),
        "migrating_ports": report.migrating_ports,
        "started_us": started_us,
        "heartbeat_us": heartbeat_us,
    }


async def must_store_report(
    db: Connection, service: Service, name: str, report: HostReport
) -> bool:
    """Return True if a host's report must be written to the database.

    That is the case if no report is stored, the stored report differs, or the stored heartbeat is
    at least `HEARTBEAT_WRITE_US` old. Storing a report also reschedules routers that need a host.
    """
    before = await rows.first_by(db, HOSTS, host=name)
    now_us = service.now_us()
    if before is None or now_us - before["heartbeat_us"] >= HEARTBEAT_WRITE_US:
        return True
    return before != _host_row(name, report, before["started_us"], before["heartbeat_us"])


async def record(db: Connection, service: Service, name: str, report: HostReport) -> bool:
    """Store a host's report and update the status of its ports and routers.

    Returns:
        True if the change may affect other hosts.
    """
    now_us = service.now_us()
    before = await rows.first_by(db, HOSTS, host=name)
    columns = _host_row(name, report, now_us, now_us)
    if before is None:
        await rows.insert(db, HOSTS, columns)
    else:
        if now_us - before["heartbeat_us"] <= RESTART_GAP_US:
            columns["started_us"] = before["started_us"]
        await rows.update_where(db, HOSTS, columns, HOSTS.c.host == name)
    await _add_agents(db, service, name)
    changed = before is None or any(
        before[column] != columns[column] for column in ("tunnel_address", "mtus")
    )
    rescheduled = await _reschedule_routers(db, service)
    await _notify_of_stale_ports(
        db, service, name, set(report.ports) ^ set(before["ports"] if before else ())
    )
    if report.version:  # A report without a version only registers the agent.
        await quarantine.release(db, service.sent_versions, name, report)
        await sent_state.purge_removed(db, service.sent_versions, name, report)
        if columns["retained"] != (before["retained"] if before else {}):
            await service.changes.add(
                db, {retained.network_id for retained in report.retained.values()} | {name}
            )
        await quarantine.add_retained(db, name, report.retained)
        previous_ids = {*before["ports"], *before["routers"]} if before else set()
        sent_ids = service.sent_versions.resource_ids(name, report.version)
        if {*report.ports, *report.routers} - previous_ids - sent_ids:
            # The host reported a port or router that may have moved elsewhere.
            await service.changes.add(db, [name])
        await _set_statuses(db, service, name, report)
    return changed or rescheduled


async def _notify_of_stale_ports(
    db: Connection, service: Service, name: str, changed_ids: set[str]
) -> None:
    """Notify a network's hosts if host `name` gained or lost a port that is bound elsewhere."""
    if not changed_ids:
        return
    moved = PORTS.c.id.in_(changed_ids), PORTS.c.host != name
    query = sa.select(PORTS.c.network_id).distinct().where(*moved)
    if network_ids := await rows.fetch_values(db, query):
        await service.changes.add(db, network_ids)


async def _add_agents(db: Connection, service: Service, name: str) -> None:
    """Create the missing agent rows of a host that is new or had an agent deleted."""
    existing_kinds = {row["kind"] for row in await rows.filter_by(db, host.agent, host=name)}
    for kind in agent_scheduler.KINDS:
        if kind in existing_kinds:
            continue
        row: AgentRow = {
            "id": service.new_id(),
            "host": name,
            "kind": kind,
            "description": "",
            "admin_state_up": True,
            "created_us": service.now_us(),
        }
        await rows.insert(db, host.agent, row)


async def _reschedule_routers(db: Connection, service: Service) -> bool:
    """Reschedule routers that lack a live host. Return True if any router moved."""
    rescheduled = False
    for row in await agent_scheduler.unhosted_routers(db, service):
        hosts = await agent_scheduler.routing_hosts(db, service, row["id"])
        if hosts:
            await agent_scheduler.assign_router(db, row, hosts[0])
            rescheduled = True
    return rescheduled


async def _set_statuses(db: Connection, service: Service, name: str, report: HostReport) -> None:
    table = router.router
    router_rows = await rows.fetch_all(db, sa.select(table).where(table.c.host == name))
    for row in router_rows:
        up = row["id"] in report.routers
        if row["up"] != up:
            await rows.update(db, table, row["id"], {"up": up})
    active_routers = {row["id"] for row in router_rows if row["id"] in report.routers}
    for port_row in await rows.fetch_all(db, sa.select(PORTS).where(PORTS.c.host == name)):
        was_sent = service.sent_versions.may_contain(name, report.version, port_row["id"])
        wired = was_sent and _is_wired(port_row, report, active_routers)
        event = (PortEvent.WIRED if wired else PortEvent.UNWIRED).value
        if port_row["status"] in event.sources:
            await rows.transition(db, PORTS, port_row["id"], event, {})


def _is_wired(row: PortRow, report: HostReport, routers: set[str]) -> bool:
    if row["id"] in report.ports:
        return True
    if row["device_owner"] in {ports.INTERFACE, ports.GATEWAY}:
        return row["device_id"] in routers
    if row["device_owner"] == ports.DHCP:
        return not {row["id"], row["network_id"]} & set(report.faults)
    return False


async def agents(db: Connection, service: Service) -> list[AgentWithHost]:
    """Return all agent rows, each with its host's row under `_host`."""
    hosts = {row["host"]: row for row in await rows.fetch_all(db, sa.select(HOSTS))}
    statement = sa.select(host.agent).order_by(host.agent.c.id)
    return [
        {
            **row,
            "_host": hosts[row["host"]],
            "_alive": agent_scheduler.is_alive(service, hosts[row["host"]]),
        }
        for row in await rows.fetch_all(db, statement)
        if row["host"] in hosts
    ]
