"""Repairs of the inconsistencies that `ringstack check cloud` finds in this service."""

from __future__ import annotations

from computed.db import claims, hosts, servers
from computed.hostsync import sent_state
from computed.jobs.devices import binding_of
from computed.scheduler import select_host
from computed.service import Service
from computed.subscriptions import on_ports_changed
from computed.tables.job import JobParameters
from core.errors import Conflict
from core.jobs.queue import Job, Requester
from core.service.finding import Finding
from core.sql import rows
from core.sql.database import Connection, after_commit

JOBS = servers.JOBS
DELETE_S = 3600
LOST_SITE = "The cloud was restored on other machines."  # The `disabled_reason` of an old host.


async def sync_interface(db: Connection, service: Service, finding: Finding) -> None:
    """Update a server interface from its port, or remove it if the port is deleted."""
    await on_ports_changed(service, db, [finding["port_id"]])


async def bind_port(db: Connection, service: Service, finding: Finding) -> None:
    """Bind an unbound port to the server that uses it."""
    binding = binding_of(await servers.get(db, finding["server_id"]))
    await service.networks.bind_port(db, service.context(), finding["port_id"], binding)


async def release_port(db: Connection, service: Service, finding: Finding) -> None:
    """Unbind a port from a server that does not use it."""
    await service.networks.release_port(db, finding["id"], finding["server_id"])


async def remove_retained_port(db: Connection, service: Service, finding: Finding) -> None:
    """Instruct a host to remove a port that is no longer in the database."""
    await service.networks.remove_retained(db, finding["host"], finding["id"])


async def remove_port(db: Connection, service: Service, finding: Finding) -> None:
    """Delete a port that belonged to a deleted router or floating IP."""
    await service.networks.delete_port(db, finding["id"], finding["device_id"])


async def delete_server(db: Connection, service: Service, finding: Finding) -> None:
    """Resume the deletion of a server."""
    row = await servers.get(db, finding["id"])
    requester = Requester(row["project_id"], row["user_id"])
    job = Job[JobParameters](
        service.new_id(), "server.delete", row["id"], requester, service.now_us(), DELETE_S
    )
    await servers.JOBS.add(db, job)
    after_commit(db, "compute", service.wake)


async def remove_guest(db: Connection, service: Service, finding: Finding) -> None:
    """Instruct a host to remove a guest that has no server record."""
    row = await rows.by_id(db, servers.TABLE, finding["id"])
    if row is not None and not row["deleted_us"]:
        raise Conflict("Used", f"server {finding['id']} exists")
    await rows.insert(
        db,
        sent_state.TABLE,
        {
            "id": service.new_id(),
            "host": finding["host"],
            "server_id": finding["id"],
            "devices": [],
        },
    )
    servers.notify_host(db, service, finding["host"])


async def create_allocation(db: Connection, service: Service, finding: Finding) -> None:
    """Allocate the resources of a server's flavor on its host."""
    server = await servers.get(db, finding["id"])
    host = await hosts.get_by_name(db, server["host"] or "")
    if host is not None and not await claims.get_allocations(db, server["id"]):
        needed = (await select_host.build_request_spec(db, server)).resources
        owner: claims.Owner = {
            "kind": "INSTANCE",
            "project_id": server["project_id"],
            "user_id": server["user_id"],
        }
        await claims.set_allocations(
            db, service, server["id"], {host["id"]: dict(needed)}, owner=owner
        )


async def delete_allocation(db: Connection, service: Service, finding: Finding) -> None:
    """Release the allocation of a deleted server or finished migration."""
    await claims.release(db, service, finding["consumer_id"])


async def recount_usage(db: Connection, _service: Service, finding: Finding) -> None:
    """Recompute a host's resource usage as the sum of its allocations."""
    await claims.recount(db, finding["provider_id"], finding["resource_class"])
