"""Repairs for the differences that a consistency check finds, by rule code.

Repairs use the services' functions and transactions, and run only while no job is active on the
resource. The caller has just run a check. Each repair still rechecks, in its write transaction, the
conditions that could have changed since.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import NamedTuple, TypedDict

import sqlalchemy as sa

import blockd.db.job_queue
import imaged.job_queue
from blockd.db import attachments, backups, snapshots, volumes
from blockd.service import Service as BlockService
from blockd.states import BackupEvent, SnapshotEvent, VolumeEvent
from blockd.tables.backup import BackupRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from computed.db import claims, hosts, servers
from computed.hostsync import sent_state
from computed.jobs.devices import binding_of
from computed.scheduler import select_host
from computed.service import Service as ComputeService
from computed.subscriptions import on_ports_changed
from computed.tables.job import JobParameters
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import Conflict
from core.jobs.queue import Job, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Table
from imaged.db import images
from imaged.service import Service
from networkd.db import ports

QUEUES = (servers.JOBS, blockd.db.job_queue.JOBS, imaged.job_queue.JOBS)
DELETE_S = 3600


class Services(NamedTuple):
    """The services that repairs use to modify resources."""

    compute: ComputeService
    block: BlockService
    images: Service

    @contextlib.asynccontextmanager
    async def write(self, *ids: str) -> AsyncIterator[Connection]:
        """Open a write transaction after checking that no job refers to any of `ids`.

        Raises:
            Conflict: A job refers to one of the IDs.
        """
        async with self.block.database.write() as db:
            for queue in QUEUES:
                jobs = queue.table.c
                for resource_id in ids:
                    refers_to_resource = (jobs.subject_id == resource_id) | sa.cast(
                        jobs.parameters, sa.Text
                    ).contains(resource_id)
                    if await rows.count(db, queue.table, refers_to_resource):
                        raise Conflict("Busy", f"a job is in progress on {resource_id}")
            yield db

    @property
    def service_context(self) -> RequestContext:
        """The request context for the block storage service's internal operations."""
        return RequestContext(self.block.policy, SERVICE)


class Finding(TypedDict, total=False):
    """The row that a rule's query returned (`Difference.about`); each rule has some of the keys."""

    id: str
    status: str
    kind: str
    subject: str
    host: str
    node: str
    server_id: str
    port_id: str
    device_id: str
    volume_id: str
    pin: str
    for_id: str
    consumer_id: str
    provider_id: str
    resource_class: str


Repairer = Callable[[Services, Finding], Awaitable[None]]


async def delete_attachment(services: Services, finding: Finding) -> None:
    """Delete an attachment that no existing server uses."""
    await _check_unused(services, finding["id"])
    await services.compute.volumes.close_export(finding["id"])
    async with services.write(finding["id"]) as db:
        await services.compute.volumes.attachment_delete(db, finding["id"])


async def _check_unused(services: Services, attachment_id: str) -> None:
    disk, server = servers.DISKS, servers.TABLE
    used = disk.join(server, server.c.id == disk.c.server_id)
    async with services.block.database.read() as db:
        if await rows.count(
            db, used, disk.c.attachment_id == attachment_id, server.c.deleted_us == 0
        ):
            raise Conflict("Used", f"attachment {attachment_id} is in use by a server")


async def close_export(services: Services, finding: Finding) -> None:
    """Close an export that has no attachment."""
    async with services.block.database.read() as db:
        if await rows.by_id(db, attachments.TABLE, finding["id"]):
            raise Conflict("Used", f"attachment {finding['id']} exists")
    await services.block.nodes.exports(finding["node"]).close(finding["id"])


async def recompute_status(services: Services, finding: Finding) -> None:
    """Recompute a volume's status from its attachments."""
    async with services.write(finding["id"]) as db:
        await attachments.recompute_status(db, services.block, finding["id"])


class ResourceType(NamedTuple):
    """A block storage resource type, described for `end_transitional_status`.

    `move` is the function that applies a state machine event to a resource. `ends` lists the events
    that take a resource out of a transitional status, such as `creating`.
    """

    name: str
    table: Table[VolumeRow] | Table[SnapshotRow] | Table[BackupRow]
    move: Callable[..., Awaitable[bool]]
    ends: Sequence[Enum]


VOLUME = ResourceType(
    "volume",
    volumes.TABLE,
    volumes.transition,
    (
        VolumeEvent.NOT_CREATED,
        VolumeEvent.NOT_EXTENDED,
        VolumeEvent.NOT_REVERTED,
        VolumeEvent.NOT_REIMAGED,
        VolumeEvent.NOT_RESTORED,
        VolumeEvent.UPLOADED,
        VolumeEvent.BACKED_UP,
    ),
)
SNAPSHOT = ResourceType(
    "snapshot",
    snapshots.TABLE,
    snapshots.transition,
    (SnapshotEvent.NOT_CREATED, SnapshotEvent.BACKED_UP, SnapshotEvent.REVERTED),
)
BACKUP = ResourceType(
    "backup", backups.TABLE, backups.transition, (BackupEvent.NOT_CREATED, BackupEvent.RESTORED)
)


async def end_transitional_status(
    resource_type: ResourceType, services: Services, finding: Finding
) -> None:
    """Repair a resource that is stuck in a status such as `creating` and has no job.

    If the status is `deleting`, queue a new deletion job. Otherwise apply the first event in
    `resource_type.ends` that the status allows.
    """
    block, resource_id = services.block, finding["id"]
    async with services.write(resource_id) as db:
        table = resource_type.table
        if await rows.count(db, table, table.c.id == resource_id, table.c.status == "deleting"):
            job = f"{resource_type.name}.delete"
            await blockd.db.job_queue.add(
                db, block, services.service_context, job, resource_id, deadline_s=DELETE_S
            )
            return
        for event in resource_type.ends:
            if await resource_type.move(db, block, resource_id, event):
                return


async def remove_data(services: Services, finding: Finding) -> None:
    """Queue a job that deletes a volume's data from the storage cluster.

    The job leaves the data in place if a block storage resource still refers to it.
    """
    async with services.write(finding["id"]) as db:
        await blockd.db.job_queue.add(
            db, services.block, services.service_context, "volume.tidy", finding["id"]
        )


async def remove_pin(services: Services, finding: Finding) -> None:
    """Queue a job that deletes a leftover pin of the block storage service.

    A pin keeps one position in a volume's write log readable, as a snapshot requires.
    """
    async with services.write(finding["for_id"]) as db:
        await blockd.db.job_queue.add(
            db,
            services.block,
            services.service_context,
            "volume.unpin",
            finding["volume_id"],
            pin=finding["pin"],
        )


async def remove_image_data(services: Services, finding: Finding) -> None:
    """Queue a job that deletes the volume that stored an image's data, if no image uses it."""
    async with services.write(finding["id"]) as db:
        await imaged.job_queue.queue_discard(
            db, services.images, finding["id"].removesuffix("-raw")
        )


async def recover_image(services: Services, finding: Finding) -> None:
    """Queue a job that rolls back an abandoned upload or resumes an image deletion."""
    async with services.write(finding["id"]) as db:
        row = await rows.by_id(db, images.TABLE, finding["id"])
        if row is None or row["status"] != finding["status"]:
            return
        kind = imaged.job_queue.REMOVE if row["status"] == "deleted" else imaged.job_queue.UPLOAD
        await imaged.job_queue.add(
            db, services.images, kind, row["id"], row["owner"], volume_id=row["volume_id"]
        )


async def sync_interface(services: Services, finding: Finding) -> None:
    """Update a server interface from its port, or remove it if the port is deleted."""
    async with services.write(finding["server_id"]) as db:
        await on_ports_changed(services.compute, db, [finding["port_id"]])


async def bind_port(services: Services, finding: Finding) -> None:
    """Bind an unbound port to the server that uses it."""
    compute = services.compute
    async with services.write(finding["server_id"]) as db:
        binding = binding_of(await servers.get(db, finding["server_id"]))
        await compute.networks.bind_port(db, compute.context(), finding["port_id"], binding)


async def release_port(services: Services, finding: Finding) -> None:
    """Unbind a port from a server that does not use it."""
    async with services.write(finding["server_id"]) as db:
        await services.compute.networks.release_port(db, finding["id"], finding["server_id"])


async def remove_retained_port(services: Services, finding: Finding) -> None:
    """Instruct a host to remove a port that is no longer in the database."""
    async with services.write(finding["id"]) as db:
        await services.compute.networks.remove_retained(db, finding["host"], finding["id"])


async def remove_port(services: Services, finding: Finding) -> None:
    """Delete a port that belonged to a deleted router or floating IP."""
    async with services.write() as db:
        await services.compute.networks.delete_port(db, finding["id"], finding["device_id"])


async def drop_references_to_deleted_port(services: Services, finding: Finding) -> None:
    """Remove all references to a deleted port."""
    async with services.write() as db:
        if await rows.by_id(db, ports.TABLE, finding["port_id"]) is None:
            await ports.delete_port(db, finding["port_id"])


async def delete_server(services: Services, finding: Finding) -> None:
    """Resume the deletion of a server."""
    compute = services.compute
    async with services.write(finding["id"]) as db:
        row = await servers.get(db, finding["id"])
        requester = Requester(row["project_id"], row["user_id"])
        job = Job[JobParameters](
            compute.new_id(), "server.delete", row["id"], requester, compute.now_us(), DELETE_S
        )
        await servers.JOBS.add(db, job)
        after_commit(db, "compute", compute.wake)


async def remove_guest(services: Services, finding: Finding) -> None:
    """Instruct a host to remove a guest that has no server record."""
    compute = services.compute
    async with services.write(finding["id"]) as db:
        row = await rows.by_id(db, servers.TABLE, finding["id"])
        if row is not None and not row["deleted_us"]:
            raise Conflict("Used", f"server {finding['id']} exists")
        await rows.insert(
            db,
            sent_state.TABLE,
            {
                "id": compute.new_id(),
                "host": finding["host"],
                "server_id": finding["id"],
                "devices": [],
            },
        )
        servers.notify_host(db, compute, finding["host"])


async def create_allocation(services: Services, finding: Finding) -> None:
    """Allocate the resources of a server's flavor on its host."""
    async with services.write(finding["id"]) as db:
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
                db, services.compute, server["id"], {host["id"]: dict(needed)}, owner=owner
            )


async def delete_allocation(services: Services, finding: Finding) -> None:
    """Release the allocation of a deleted server or finished migration."""
    async with services.write(finding["consumer_id"]) as db:
        await claims.release(db, services.compute, finding["consumer_id"])


async def recount_usage(services: Services, finding: Finding) -> None:
    """Recompute a host's resource usage as the sum of its allocations."""
    async with services.write() as db:
        await claims.recount(db, finding["provider_id"], finding["resource_class"])


async def delete_job(services: Services, finding: Finding) -> None:
    """Delete unclaimed jobs for a resource that no longer exists."""
    async with services.write() as db:
        for queue in QUEUES:
            conditions = (
                queue.table.c.subject_id == finding["subject"],
                queue.table.c.kind == finding["kind"],
            )
            await rows.delete(db, queue.table, *conditions, queue.table.c.owner.is_(None))


REPAIRERS: Mapping[str, Repairer] = {
    "orphaned-volume-data": remove_data,
    "orphaned-image-data": remove_image_data,
    "orphaned-pin": remove_pin,
    "volume-status": recompute_status,
    "volume-stuck": partial(end_transitional_status, VOLUME),
    "snapshot-stuck": partial(end_transitional_status, SNAPSHOT),
    "backup-stuck": partial(end_transitional_status, BACKUP),
    "image-stuck": recover_image,
    "attachment-of-deleted-server": delete_attachment,
    "attachment-unknown-to-server": delete_attachment,
    "orphaned-export": close_export,
    "interface-without-port": sync_interface,
    "interface-on-unassigned-port": bind_port,
    "interface-addresses": sync_interface,
    "port-of-deleted-server": release_port,
    "port-unknown-to-server": release_port,
    "port-unknown": remove_retained_port,
    "port-without-device": remove_port,
    "floating-ip-without-port": drop_references_to_deleted_port,
    "server-stuck": delete_server,
    "guest-unknown": remove_guest,
    "server-without-allocation": create_allocation,
    "orphaned-allocation": delete_allocation,
    "usage-mismatch": recount_usage,
    "orphaned-job": delete_job,
}
