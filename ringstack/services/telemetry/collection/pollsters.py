"""Polling of sizes and counts that need no host agent.

It covers volumes, snapshots, backups, images, floating IPs, object storage and queues. One process
polls per interval. The same pass ends the metered resources of deleted items.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence

import sqlalchemy as sa

from authd.read_model import project as project_table
from blockd.read_model import (
    BackupRow,
    SnapshotRow,
    VolumeRow,
    attachment,
    backup,
    snapshot,
    volume,
    volume_type,
)
from computed.read_model import server as server_table
from core.auth.service_token import SERVICE
from core.errors import RingstackError
from core.sql import rows
from core.sql.database import Connection
from core.telemetry.batches import SERVER
from core.timestamps import SECOND_US
from imaged.read_model import ImageRow, image
from imaged.states import READABLE
from networkd.read_model import FloatingipRow, floatingip
from ringstack.services.telemetry import periodic_lease
from ringstack.services.telemetry.collection.resource_registry import (
    CREATED_BY_SERVICE,
    RESOURCES,
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from ringstack.services.telemetry.collection.servers import TYPES, name_of, parts_of
from ringstack.services.telemetry.metrics import metrics
from ringstack.services.telemetry.metrics.resource_id import CHARS_MAX
from ringstack.services.telemetry.metrics.resources import CURRENT
from ringstack.services.telemetry.prometheus import series
from ringstack.services.telemetry.service import Account, Service
from ringstack.services.telemetry.settings import settings_of
from ringstack.services.telemetry.tables.metric import AttributeValues

log = logging.getLogger("ringstack.metering")

POLL_INTERVAL_S = 10.0
SWEEP_EVERY_S = 86_400
BATCH_SIZE = 500
CONCURRENT_ACCOUNTS = 4
# Deleted buckets retained per project, because no quota limits creating and deleting them.
DELETED_BUCKETS_MAX = 1000
DELETED_QUEUES_MAX = 1000
# Owner of server disks, whose size is reported through the flavor.
SERVER_DISK_OWNER = SERVICE.project_id
ACCOUNT = "swift_account"  # Also the resource type of buckets.
Level = tuple[MeteredResource, Mapping[str, float]]
PROJECT_IDS = sa.select(project_table.c.id).where(sa.not_(project_table.c.is_domain))
ACTIVE_RESOURCE = (CURRENT, CREATED_BY_SERVICE, RESOURCES.c.ended_us.is_(None))
IS_BUCKET = (RESOURCES.c.type == ACCOUNT) & (
    RESOURCES.c.original_resource_id != RESOURCES.c.project_id
)
IS_QUEUE = RESOURCES.c.type == "queue"


def _volume(row: VolumeRow, type_name: str | None, instance_id: str | None) -> Level:
    attributes: AttributeValues = {
        "display_name": row["name"],
        "volume_type": type_name,
        "volume_type_id": row["volume_type_id"],
        "image_id": (row["image_metadata"] or {}).get("image_id"),
        "instance_id": instance_id,
    }
    owner = row["project_id"], row["user_id"], row["created_us"]
    return MeteredResource("volume", row["id"], *owner, attributes), {"volume.size": row["size"]}


def _snapshot_or_backup(row: SnapshotRow | BackupRow, meter: str) -> Level:
    owner = row["project_id"], row["user_id"], row["created_us"]
    resource = MeteredResource("volume", row["id"], *owner, {"display_name": row["name"]})
    return resource, {meter: row["size"]}


def _image(row: ImageRow) -> Level:
    attributes: AttributeValues = {
        "name": row["name"] or "",
        "container_format": row["container_format"],
        "disk_format": row["disk_format"],
    }
    owner = row["owner"], None, row["created_us"]
    return MeteredResource("image", row["id"], *owner, attributes), {"image.size": row["size"] or 0}


def _floating_ip(row: FloatingipRow) -> Level:
    resource = MeteredResource("network", row["id"], row["project_id"], None, row["created_us"], {})
    return resource, {"ip.floating": 1}


def account_resource(project_id: str, now_us: int) -> MeteredResource:
    """Return the metered resource for a project's object storage account."""
    return MeteredResource(ACCOUNT, project_id, project_id, None, now_us, {})


def caller_resource(project_id: str, now_us: int) -> MeteredResource:
    """Return the metered resource for a project's API requests."""
    return MeteredResource("identity", f"api-{project_id}", project_id, None, now_us, {})


def bucket_resources(
    project_id: str, names: Iterable[str], now_us: int
) -> dict[str, MeteredResource]:
    """Return metered resources by bucket name, named `PROJECT_BUCKET` like Ceilometer."""
    name_pairs = ((name, f"{project_id}_{name}") for name in names if {"/", "\0"}.isdisjoint(name))
    account = account_resource(project_id, now_us)
    return {
        name: account._replace(name=resource_name)
        for name, resource_name in name_pairs
        if len(resource_name) <= CHARS_MAX
    }


def _account_levels(project_id: str, account: Account, now_us: int) -> Iterator[Level]:
    values = {
        "storage.objects": account.objects,
        "storage.objects.size": account.bytes,
        "storage.objects.containers": account.containers,
    }
    yield account_resource(project_id, now_us), values
    for name, resource in bucket_resources(project_id, account.buckets, now_us).items():
        count, size = account.buckets[name]
        values = {"storage.containers.objects": count, "storage.containers.objects.size": size}
        yield resource, values


async def database_levels(db: Connection) -> AsyncIterator[Level]:
    """Yield (resource, meter values) per volume, snapshot, backup, image and floating IP."""
    type_query = sa.select(volume_type.c.id, volume_type.c.name)
    type_names = dict(await rows.fetch_tuples(db, type_query))
    attached = sa.select(attachment.c.volume_id, sa.func.min(attachment.c.instance_id))
    instance_ids = dict(await rows.fetch_tuples(db, attached.group_by(attachment.c.volume_id)))
    billable = volume.c.consumes_quota, volume.c.project_id != SERVER_DISK_OWNER
    for volume_row in await rows.fetch_all(db, sa.select(volume).where(*billable)):
        type_name = type_names.get(volume_row["volume_type_id"])
        yield _volume(volume_row, type_name, instance_ids.get(volume_row["id"]))
    billable = snapshot.c.consumes_quota, snapshot.c.project_id != SERVER_DISK_OWNER
    for snapshot_row in await rows.fetch_all(db, sa.select(snapshot).where(*billable)):
        yield _snapshot_or_backup(snapshot_row, "volume.snapshot.size")
    for backup_row in await rows.fetch_all(db, sa.select(backup)):
        yield _snapshot_or_backup(backup_row, "volume.backup.size")
    for image_row in await rows.fetch_all(db, sa.select(image).where(image.c.status.in_(READABLE))):
        yield _image(image_row)
    for floating_ip_row in await rows.fetch_all(db, sa.select(floatingip)):
        yield _floating_ip(floating_ip_row)


async def existing_server_resources(db: Connection) -> set[str]:
    """Return the resource names of all existing servers, disks and interfaces."""
    statement = sa.select(server_table.c.id, server_table.c.number)
    numbers = dict(await rows.fetch_tuples(db, statement.where(server_table.c.deleted_us == 0)))
    names = set(numbers)
    ids = list(numbers)
    for at in range(0, len(ids), BATCH_SIZE):
        for server_id, kind, part in await parts_of(db, ids[at : at + BATCH_SIZE]):
            names.add(name_of(server_id, numbers[server_id], kind, part))
        await asyncio.sleep(0)
    return names


async def deleted_resources(
    db: Connection, existing: set[str], images: set[str], now_us: int
) -> list[tuple[str, int]]:
    """Return (resource ID, end time) for metered resources that no longer exist.

    Deleted servers and their devices get the exact deletion time; others get `now_us`.

    `images` holds the IDs of existing images, and `existing` the names of all other resources. The
    sets are separate because a user can give an image the same ID as another resource.
    """
    instance_id = RESOURCES.c.attributes["instance_id"].as_string()
    columns = RESOURCES.c.id, RESOURCES.c.original_resource_id, RESOURCES.c.type, instance_id
    query = sa.select(*columns).where(*ACTIVE_RESOURCE, ~IS_BUCKET, ~IS_QUEUE)
    active = await rows.fetch_tuples(db, query)
    deleted = [
        (resource_id, kind, server_id)
        for resource_id, name, kind, server_id in active
        if name not in (images if kind == "image" else existing)
    ]
    server_of = {
        resource_id: resource_id if kind == TYPES[SERVER] else server_id
        for resource_id, kind, server_id in deleted
        if kind in TYPES.values()
    }
    deleted_at: dict[str, int] = {}
    server_ids = sorted(set(server_of.values()))
    for at in range(0, len(server_ids), BATCH_SIZE):
        batch = server_ids[at : at + BATCH_SIZE]
        server_rows = await rows.filter_in(db, server_table, "id", batch)
        deleted_at |= {row["id"]: row["deleted_us"] for row in server_rows if row["deleted_us"]}
    return [
        (resource_id, deleted_at.get(server_of.get(resource_id, ""), now_us))
        for resource_id, _, _ in deleted
    ]


async def unmeasured_resources(
    db: Connection, kind: sa.ColumnElement[bool], levels: Sequence[Level], unreadable: set[str]
) -> list[str]:
    """Return the IDs of active resources of a kind that are not in `levels`, and so are deleted.

    The projects in `unreadable` are skipped.
    """
    existing = {resource.name for resource, _ in levels}
    columns = RESOURCES.c.id, RESOURCES.c.original_resource_id, RESOURCES.c.project_id
    active = await rows.fetch_tuples(db, sa.select(*columns).where(*ACTIVE_RESOURCE, kind))
    return [
        resource_id
        for resource_id, name, project_id in active
        if name not in existing and project_id not in unreadable
    ]


class Pollsters:
    """Loop that periodically records levels: current sizes and counts, such as volume size."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._registry = ResourceRegistry(service)
        self._must_retry = False  # True if the last poll could not be stored.

    async def run_forever(self) -> None:
        """Poll until cancelled.

        A poll that could not be stored is retried soon, with the same timestamp if its interval has
        not ended.
        """
        while True:
            try:
                await self.run_due_tasks()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("polling of database resources failed and will be retried: %s", error)
            except Exception:  # Do not crash: the other services share this process.
                self._must_retry = False
                log.exception("polling of database resources failed and will be retried")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def run_due_tasks(self) -> None:
        """Run the poll and the daily sweep if due and not claimed by another process.

        The sweep deletes points left behind by a crash or a meter daemon outage.

        Raises:
            Unavailable: The database or the meter daemon is unavailable.
        """
        service, interval_s = self._service, settings_of(self._service).levels.interval_s
        if self._must_retry or await periodic_lease.try_acquire(service, "levels", interval_s):
            self._must_retry = True
            await self.poll()
            self._must_retry = False
        if await periodic_lease.try_acquire(service, "sweep", SWEEP_EVERY_S):
            await metrics.sweep(service)

    async def poll(self) -> None:
        """Record current sizes and counts, and set the end time of deleted resources.

        Expired resources and Prometheus series are also purged.

        Raises:
            Unavailable: The database or the meter daemon is unavailable.
        """
        service = self._service
        await self._registry.sync_policy()
        interval_us = settings_of(self._service).levels.interval_s * SECOND_US
        now_us = service.now_us()
        # Aligned, so that another process would write the same timestamp.
        taken_us = now_us // interval_us * interval_us
        async with service.database.read() as db:
            levels = [level async for level in database_levels(db)]
            images = {resource.name for resource, _ in levels if resource.type == "image"}
            existing = {resource.name for resource, _ in levels if resource.type != "image"}
            existing |= await existing_server_resources(db)
            projects = await rows.fetch_values(db, PROJECT_IDS)
            existing |= {caller_resource(project_id, now_us).name for project_id in projects}
            deleted = await deleted_resources(db, existing | set(projects), images, now_us)
        await self._store_levels(levels, taken_us)
        for kind, measure in (IS_BUCKET, self._poll_object_storage), (IS_QUEUE, self._poll_queues):
            levels, unreadable = await measure(projects)
            await self._store_levels(levels, taken_us)
            async with service.database.read() as db:
                ended = await unmeasured_resources(db, kind, levels, unreadable)
            deleted += [(resource_id, now_us) for resource_id in ended]
        await self._registry.end(deleted)
        while await self._registry.purge_expired():
            pass
        for kind, count_max in (IS_BUCKET, DELETED_BUCKETS_MAX), (IS_QUEUE, DELETED_QUEUES_MAX):
            while await self._registry.purge_excess(kind, count_max):
                pass
        while await series.purge_expired(service):
            pass

    async def _store_levels(self, levels: Sequence[Level], taken_us: int) -> None:
        meters = frozenset(settings_of(self._service).levels.meters)
        for at in range(0, len(levels), BATCH_SIZE):
            samples = []
            for resource, measured in levels[at : at + BATCH_SIZE]:
                if values := {n: float(v) for n, v in measured.items() if n in meters}:
                    samples.append(ResourceSample(resource, taken_us, values))
            await self._registry.write(samples)
            await asyncio.sleep(0)

    async def _poll_queues(self, projects: Sequence[str]) -> tuple[list[Level], set[str]]:
        """Return the depths of all queues, and the IDs of projects that could not be read."""
        read_depths, now_us = self._service.queue_depths_of, self._service.now_us()
        meters = settings_of(self._service).levels.meters
        if read_depths is None or not any(name.startswith("queue.") for name in meters):
            return [], set()
        try:
            depths = await read_depths(projects)
        except RingstackError as error:
            log.warning("failed to list the projects that have queues: %s", error)
            return [], set(projects)
        return [
            (MeteredResource("queue", f"{project_id}:{name}", project_id, None, now_us, {}), values)
            for (project_id, name), values in depths.values.items()
        ], depths.unreadable

    async def _poll_object_storage(self, projects: Sequence[str]) -> tuple[list[Level], set[str]]:
        """Return object storage levels, and the IDs of projects that could not be read.

        Only projects that have containers or were measured before are included.
        """
        fetch_account, now_us = self._service.account_of, self._service.now_us()
        settings, levels, unreadable = settings_of(self._service), list[Level](), set[str]()
        meters = (*settings.levels.meters, *settings.traffic)
        if fetch_account is None or not any(name.startswith("storage.") for name in meters):
            return levels, unreadable
        pending = iter(projects)

        async def poll_accounts() -> None:
            for project_id in pending:
                try:
                    account = await fetch_account(project_id)
                except RingstackError as error:
                    log.warning("failed to count the objects of project %s: %s", project_id, error)
                    unreadable.add(project_id)
                    continue
                resource = account_resource(project_id, now_us)
                if account.containers or self._registry.is_cached(resource):
                    levels.extend(_account_levels(project_id, account, now_us))

        async with asyncio.TaskGroup() as group:
            for _ in range(CONCURRENT_ACCOUNTS):
                group.create_task(poll_accounts())
        return levels, unreadable
