"""The transactions that start, switch, roll back and end a live migration.

The migration holds the server's Placement allocation on the source, and the server holds the one on
the target, as in Nova.
"""

from __future__ import annotations

from computed import migration_protocol as protocol
from computed.db import claims, hosts, live_migrations, migration_records, servers
from computed.db.live_migrations import hosts_of, state_of
from computed.errors import conflict
from computed.jobs import devices
from computed.scheduler import select_host
from computed.scheduler.filters import RequestSpec
from computed.scheduler.migration_compatibility import incompatibility
from computed.service import Service
from computed.tables.host import LiveMigrationState, MigrationRow
from computed.tables.server import DiskRow, ServerRow
from core.api.context import RequestContext
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

JOB_KIND = "server.live_migrate"
ACTION = "live-migration"
PRE_CHECK = "MigrationPreCheck"  # The error code of a migration that cannot start.
# The hosts bound the transfer. The job must outlast an outage of both, and never gives up.
DEADLINE_S = 30 * 86_400


def _owner(server: ServerRow) -> claims.Owner:
    return {"project_id": server["project_id"], "user_id": server["user_id"]}


async def connected_disks(db: Connection, server_id: str) -> list[DiskRow]:
    """Return the disks of a server that have an export."""
    disks = await servers.get_disks(db, server_id)
    return [disk for disk in disks if disk["attachment_id"] and disk["connection"]]


async def port_ids_of(db: Connection, server_id: str) -> list[str]:
    """Return the IDs of a server's ports."""
    return [nic["port_id"] for nic in await servers.get_nics(db, server_id) if nic["port_id"]]


async def start(
    db: Connection,
    service: Service,
    context: RequestContext,
    server: ServerRow,
    host: str,
    *,
    force: bool,
) -> str:
    """Claim a target, queue a server's live migration and return the migration's ID.

    With `force`, the requested `host` is exempt from zones, server groups, traits and hints.

    Raises:
        Refused: The server cannot move, or no host can receive it (code `PRE_CHECK`).
    """
    source = await hosts.get(db, servers.host_of(server))
    if not hosts.is_alive(service, source):
        raise Refused(
            PRE_CHECK, f"Compute service of {source['name']} is unavailable at this time."
        )
    if host == source["name"]:
        text = f"Unable to migrate instance ({server['id']}) to current host ({host})."
        raise Refused(PRE_CHECK, text)
    if not source["capacity"].get("migration_address"):
        text = f"Host {source['name']} cannot live-migrate servers: it is not a node of a cluster."
        raise Refused(PRE_CHECK, text)
    for disk in await connected_disks(db, server["id"]):
        if reason := await service.volumes.migration.obstacle(db, servers.attachment_id_of(disk)):
            raise Refused(PRE_CHECK, f"Migration pre-check error: {reason}")
    migration_id = service.new_id()
    await claims.move(
        db, service, server["id"], migration_id, owner=_owner(server) | {"kind": "MIGRATION"}
    )
    capacities = {row["name"]: row["capacity"] for row in await hosts.list_all(db)}
    spec = await select_host.build_request_spec(db, server, host=host)
    spec = (RequestSpec(spec.resources, host=host) if force and host else spec)._replace(
        excluded=frozenset({source["name"]}),
        incompatible={
            name: incompatibility(source["capacity"], capacity)
            for name, capacity in capacities.items()
        },
    )
    selection = await select_host.select_and_claim(db, service, server, spec)
    if selection.host is None:
        raise Refused(PRE_CHECK, selection.summary())
    target = selection.host.name
    record: Partial[MigrationRow] = {
        "kind": live_migrations.KIND,
        "status": live_migrations.STATUS_BY_PHASE[protocol.QUEUED],
        "target": target,
        "live": _initial_state(capacities[target]["migration_address"]),
    }
    await migration_records.add(db, service, context, server, migration_id, record)
    action = servers.ActionStart(ACTION, JOB_KIND, live_migrations.TASK_STATE, DEADLINE_S)
    await servers.start_action(
        db, service, context, server, action, {"progress": 0}, migration_id=migration_id
    )
    return migration_id


def _initial_state(address: str) -> LiveMigrationState:
    return {
        "phase": protocol.QUEUED,
        "address": address,
        "abort": False,
        "refuse": False,
        "cancelled": False,
        "force_complete": False,
        "source_state": "",
        "target_state": "",
        "reason": "",
        "memory_total": 0,
        "memory_processed": 0,
        "memory_remaining": 0,
    }


async def record_rejection(
    db: Connection, service: Service, context: RequestContext, server: ServerRow, reason: str
) -> None:
    """Record a live migration that could not start as a failed migration and instance action."""
    record: Partial[MigrationRow] = {"kind": live_migrations.KIND, "status": "error"}
    await migration_records.add(db, service, context, server, service.new_id(), record)
    action_id = await servers.record_action_start(
        db, service, context, server["id"], ACTION, event="conductor_live_migrate_instance"
    )
    await servers.record_action_finish(db, service, action_id, host=server["host"], error=reason)


async def prepare(db: Connection, service: Service, migration: MigrationRow) -> None:
    """Bind a server's ports and attachments to the target as well as to the source.

    Raises:
        Refused: A volume cannot move, or a network has no address left for the target's DHCP port.
    """
    server_id, (_, target) = migration["server_id"], hosts_of(migration)
    for disk in await connected_disks(db, server_id):
        await service.volumes.migration.begin(db, servers.attachment_id_of(disk), target)
    await service.networks.migration.set_target(db, await port_ids_of(db, server_id), target)
    await live_migrations.update(db, service, migration, phase=protocol.PREPARING)


async def _assign_to_target(db: Connection, service: Service, migration: MigrationRow) -> ServerRow:
    server_id, (_, target) = migration["server_id"], hosts_of(migration)
    zone = hosts.zone_of(await hosts.aggregates(db), target)
    await servers.update(db, service, server_id, host=target, availability_zone=zone)
    for disk in await connected_disks(db, server_id):
        connection = disk["connection"] or {}
        connection["at"] = target
        await rows.update(db, servers.DISKS, disk["id"], {"connection": connection})
    return await servers.get(db, server_id)


async def switch(db: Connection, service: Service, migration: MigrationRow) -> None:
    """Assign a server and its ports to the target, which orders the source to remove the guest."""
    await devices.bind_nics(db, service, await _assign_to_target(db, service, migration))
    await claims.release(db, service, migration["id"])
    state = state_of(migration)
    await live_migrations.update(
        db,
        service,
        migration,
        phase=protocol.SWITCHED,
        memory_processed=max(state["memory_processed"], state["memory_total"]),
        memory_remaining=0,
    )


async def roll_back(db: Connection, service: Service, migration: MigrationRow, reason: str) -> None:
    """Release the target's ports and allocation, which orders the target to remove its guest."""
    server = await servers.get(db, migration["server_id"])
    await service.networks.migration.set_target(db, await port_ids_of(db, server["id"]), "")
    await claims.move(db, service, migration["id"], server["id"], owner=_owner(server))
    reason = state_of(migration)["reason"] or reason
    await live_migrations.update(db, service, migration, phase=protocol.ROLLING_BACK, reason=reason)


async def end(
    db: Connection, service: Service, migration: MigrationRow, status: str, error: str = ""
) -> None:
    """Set the final status of a migration, and finish its instance action and the server's task."""
    server = await servers.get(db, migration["server_id"])
    for job_row in await rows.filter_by(
        db, servers.JOBS.table, subject_id=server["id"], kind=JOB_KIND
    ):
        action_id = job_row["parameters"]["action_id"]
        await servers.record_action_finish(db, service, action_id, host=server["host"], error=error)
    await migration_records.set_status(db, service, migration["id"], status)
    await servers.update(db, service, server["id"], task_state=None, progress=100)
    for host in hosts_of(migration):
        servers.notify_host(db, service, host)


async def cancel_for_delete(db: Connection, service: Service, server: ServerRow) -> None:
    """End the live migration, if any, of a server that is being deleted from both hosts."""
    if (migration := await live_migrations.of_server(db, server)) is None:
        return
    if state_of(migration)["phase"] not in {protocol.SWITCHED, protocol.ROLLING_BACK}:
        await roll_back(db, service, migration, "")
    await end(db, service, migration, "cancelled", "the server was deleted")


async def interrupt_for_evacuation(
    db: Connection, service: Service, server: ServerRow
) -> ServerRow:
    """End a server's live migration, if any, and return the server's current row.

    The caller must evacuate the server in the same transaction, which fences both hosts.

    Raises:
        Conflict: The guest may be running on a host that is up.
    """
    if (migration := await live_migrations.of_server(db, server)) is None:
        return server
    facts = await live_migrations.facts_of(db, service, migration)
    on_source, on_target = protocol.may_run_on(facts)
    if (on_source and facts.source_up) or (on_target and facts.target_up):
        raise conflict(
            f"Cannot 'evacuate' instance {server['id']} while it is in task_state migrating"
        )
    if not on_source:
        await _assign_to_target(db, service, migration)
    await service.networks.migration.set_target(db, await port_ids_of(db, server["id"]), "")
    await claims.release(db, service, migration["id"])
    await end(db, service, migration, "error", "the server was evacuated")
    await servers.JOBS.end_for(db, server["id"], JOB_KIND)
    return await servers.get(db, server["id"])
