"""The resources and the storage that each project uses now."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterable

import msgspec
import sqlalchemy as sa

from authd.read_model import project
from computed.read_model import disk, server
from core.errors import RingstackError
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.telemetry.service import AccountOf, Service
from ringstack.services.telemetry.tables.usage import usage

GIB = 1 << 30
CONCURRENT_ACCOUNTS = 8
ACCOUNTS_TIMEOUT_S = 20.0


class ProjectUsage(msgspec.Struct):
    """The current usage of one project. The name is empty if the project was deleted.

    Disks, volumes and snapshots count with their provisioned size. The object storage figures are
    None if the object store did not respond. `storage_bytes` is the sum of all known sizes.
    """

    project_id: str = ""
    project_name: str = ""
    domain_id: str = ""
    servers: int = 0
    vcpus: int = 0
    ram_mib: int = 0
    server_disk_gib: int = 0
    volume_gib: int = 0
    snapshot_gib: int = 0
    image_bytes: int = 0
    buckets: int | None = None
    objects: int | None = None
    object_bytes: int | None = None
    storage_bytes: int = 0


async def current_usage(service: Service, project_id: str | None) -> list[ProjectUsage]:
    """Return the usage of one project, or of all projects, with the largest storage first."""
    async with service.database.read() as db:
        projects = await _database_usage(db, project_id)
    if service.account_of is not None:
        await _add_object_storage(service.account_of, projects)
    for entry in projects:
        gib = entry.server_disk_gib + entry.volume_gib + entry.snapshot_gib
        entry.storage_bytes = gib * GIB + entry.image_bytes + (entry.object_bytes or 0)
    return sorted(projects, key=lambda entry: (-entry.storage_bytes, entry.project_name))


async def _database_usage(db: Connection, project_id: str | None) -> list[ProjectUsage]:
    """Return everything except object storage, using three queries for any number of projects."""

    def selected(column: sa.ColumnElement[str]) -> sa.ColumnElement[bool]:
        return column != "" if project_id is None else column == project_id

    projects = defaultdict[str, ProjectUsage](ProjectUsage)
    names = sa.select(project.c.id, project.c.name, project.c.domain_id).where(
        sa.not_(project.c.is_domain), selected(project.c.id)
    )
    for owner, name, domain_id in await rows.fetch_tuples(db, names):
        projects[owner] = ProjectUsage(owner, name, domain_id or "")
    vcpus, ram = (sa.func.sum(usage.c.details[name].as_integer()) for name in ("vcpus", "ram_mb"))
    totals = (
        sa.select(usage.c.project_id, usage.c.kind, sa.func.sum(usage.c.quantity), vcpus, ram)
        .where(usage.c.end_us.is_(None), selected(usage.c.project_id))
        .group_by(usage.c.project_id, usage.c.kind)
    )
    for owner, kind, quantity, vcpu_count, ram_mib in await rows.fetch_tuples(db, totals):
        entry = projects[owner]
        if kind == "server":
            entry.servers, entry.vcpus, entry.ram_mib = int(quantity), int(vcpu_count), int(ram_mib)
        elif kind == "volume":
            entry.volume_gib = int(quantity)
        elif kind == "snapshot":
            entry.snapshot_gib = int(quantity)
        elif kind == "image":
            entry.image_bytes = int(quantity)
    local_disks = (
        sa.select(server.c.project_id, sa.func.sum(disk.c.size_gb))
        .join_from(disk, server, disk.c.server_id == server.c.id)
        .where(disk.c.hidden, disk.c.volume_id.is_not(None), server.c.deleted_us == 0)
        .where(selected(server.c.project_id))
        .group_by(server.c.project_id)
    )
    for owner, size_gib in await rows.fetch_tuples(db, local_disks):
        projects[owner].server_disk_gib = int(size_gib)
    return [msgspec.structs.replace(entry, project_id=owner) for owner, entry in projects.items()]


async def _add_object_storage(account_of: AccountOf, projects: Iterable[ProjectUsage]) -> None:
    """Fill in the figures of every account that responds within `ACCOUNTS_TIMEOUT_S`."""
    pending = iter(projects)

    async def read_accounts() -> None:
        for entry in pending:
            with contextlib.suppress(RingstackError):
                account = await account_of(entry.project_id)
                entry.buckets, entry.objects = account.containers, account.objects
                entry.object_bytes = account.bytes

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(ACCOUNTS_TIMEOUT_S), asyncio.TaskGroup() as group:
            for _ in range(CONCURRENT_ACCOUNTS):
                group.create_task(read_accounts())
