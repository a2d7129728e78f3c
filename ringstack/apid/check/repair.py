"""Repairs for the differences that a consistency check finds, by rule code.

Repairs use the services' functions and transactions, and run only while no job is active on the
resource. The caller has just run a check. Each repair still rechecks, in its write transaction, the
conditions that could have changed since.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

import sqlalchemy as sa

from blockd import repair as block
from blockd.read_model import attachment
from blockd.service import Service as BlockService
from computed import repair as compute
from computed.read_model import disk, server
from computed.service import Service as ComputeService
from core.errors import Conflict
from core.service.finding import Finding
from core.sql import rows
from core.sql.database import Connection
from imaged import repair as images
from imaged.service import Service

S = TypeVar("S")
QUEUES = (compute.JOBS, block.JOBS, images.JOBS)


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


Repairer = Callable[[Services, Finding], Awaitable[None]]


async def delete_attachment(services: Services, finding: Finding) -> None:
    """Delete an attachment that no existing server uses."""
    await _check_unused(services, finding["id"])
    await services.compute.volumes.close_export(finding["id"])
    async with services.write(finding["id"]) as db:
        await services.compute.volumes.attachment_delete(db, finding["id"])


async def _check_unused(services: Services, attachment_id: str) -> None:
    used = disk.join(server, server.c.id == disk.c.server_id)
    async with services.block.database.read() as db:
        if await rows.count(
            db, used, disk.c.attachment_id == attachment_id, server.c.deleted_us == 0
        ):
            raise Conflict("Used", f"attachment {attachment_id} is in use by a server")


async def close_export(services: Services, finding: Finding) -> None:
    """Close an export that has no attachment."""
    async with services.block.database.read() as db:
        if await rows.by_id(db, attachment, finding["id"]):
            raise Conflict("Used", f"attachment {finding['id']} exists")
    await services.block.nodes.exports(finding["node"]).close(finding["id"])


async def drop_references_to_deleted_port(services: Services, finding: Finding) -> None:
    """Remove all references to a deleted port."""
    async with services.write() as db:
        await services.compute.networks.forget_deleted_port(db, finding["port_id"])


async def delete_job(services: Services, finding: Finding) -> None:
    """Delete unclaimed jobs for a resource that no longer exists."""
    async with services.write() as db:
        for queue in QUEUES:
            conditions = (
                queue.table.c.subject_id == finding["subject"],
                queue.table.c.kind == finding["kind"],
            )
            await rows.delete(db, queue.table, *conditions, queue.table.c.owner.is_(None))


def _run(
    select: Callable[[Services], S],
    repair: Callable[[Connection, S, Finding], Awaitable[None]],
    key: str = "id",
) -> Repairer:
    """Return a repair of one service, which requires that no job refers to `finding[key]`."""

    async def run(services: Services, finding: Finding) -> None:
        async with services.write(*([str(dict(finding)[key])] if key else [])) as db:
            await repair(db, select(services), finding)

    return run


def _block(services: Services) -> BlockService:
    return services.block


def _images(services: Services) -> Service:
    return services.images


def _compute(services: Services) -> ComputeService:
    return services.compute


REPAIRERS: Mapping[str, Repairer] = {
    "orphaned-volume-data": _run(_block, block.remove_data),
    "orphaned-image-data": _run(_images, images.remove_image_data),
    "orphaned-pin": _run(_block, block.remove_pin, "for_id"),
    "volume-status": _run(_block, block.recompute_status),
    "volume-stuck": _run(_block, partial(block.end_transitional_status, block.VOLUME)),
    "snapshot-stuck": _run(_block, partial(block.end_transitional_status, block.SNAPSHOT)),
    "backup-stuck": _run(_block, partial(block.end_transitional_status, block.BACKUP)),
    "image-stuck": _run(_images, images.recover_image),
    "attachment-of-deleted-server": delete_attachment,
    "attachment-unknown-to-server": delete_attachment,
    "orphaned-export": close_export,
    "interface-without-port": _run(_compute, compute.sync_interface, "server_id"),
    "interface-on-unassigned-port": _run(_compute, compute.bind_port, "server_id"),
    "interface-addresses": _run(_compute, compute.sync_interface, "server_id"),
    "port-of-deleted-server": _run(_compute, compute.release_port, "server_id"),
    "port-unknown-to-server": _run(_compute, compute.release_port, "server_id"),
    "port-unknown": _run(_compute, compute.remove_retained_port),
    "port-without-device": _run(_compute, compute.remove_port, ""),
    "floating-ip-without-port": drop_references_to_deleted_port,
    "server-stuck": _run(_compute, compute.delete_server),
    "guest-unknown": _run(_compute, compute.remove_guest),
    "server-without-allocation": _run(_compute, compute.create_allocation),
    "orphaned-allocation": _run(_compute, compute.delete_allocation, "consumer_id"),
    "usage-mismatch": _run(_compute, compute.recount_usage, ""),
    "orphaned-job": delete_job,
}
