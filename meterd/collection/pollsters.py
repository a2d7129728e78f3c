"""What is measured without asking a host, because it stands in rows: sizes of volumes, snapshots, backups and images, floating addresses, objects.

One process looks, once an interval. The same look finds what is gone, and ends its resources.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence

import sqlalchemy as sa

from authd.tables import project as identity
from blockd.tables.attachment import attachment
from blockd.tables.backup import backup
from blockd.tables.snapshot import snapshot
from blockd.tables.volume import volume
from blockd.tables.volume_type import volume_type
from computed.db import servers
from core.auth.service_token import SERVICE
from core.errors import RingstackError
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from core.telemetry.batches import SERVER
from imaged.states import READABLE
from imaged.tables.image import image
from meterd.collection import periodic_lease
from meterd.collection.resource_registry import (
    OURS,
    RESOURCES,
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from meterd.collection.servers import TYPES, name_of, parts_of
from meterd.collection.settings import SettingsFile
from meterd.metrics import metrics
from meterd.metrics.resource_id import CHARS_MAX
from meterd.metrics.resources import CURRENT
from meterd.prometheus import series
from meterd.service import Account, Service
from networkd.tables.router import floatingip

log = logging.getLogger("ringstack.metering")

LOOK_EVERY_S = 10.0
SWEEP_EVERY_S = 86_400
AT_ONCE = 500
ACCOUNTS_AT_ONCE = 4
GONE_BUCKETS_MAX = 1000  # of a project: no quota keeps it from making and deleting them without end
NOBODYS = SERVICE.project_id  # disks that belong to a server: its flavor says how large
ACCOUNT = "swift_account"  # the type of buckets, too
Level = tuple[MeteredResource, Mapping[str, float]]
LASTING = (CURRENT, OURS, RESOURCES.c.ended_us.is_(None))
IS_BUCKET = (RESOURCES.c.type == ACCOUNT) & (
    RESOURCES.c.original_resource_id != RESOURCES.c.project_id
)


def _volume(row: Row) -> Level:
    attributes = {
        "display_name": row["name"],
        "volume_type": row["type_name"],
        "volume_type_id": row["volume_type_id"],
        "image_id": (row["image_metadata"] or {}).get("image_id"),
        "instance_id": row["instance_id"],
    }
    owner = row["project_id"], row["user_id"], row["created_us"]
    return MeteredResource("volume", row["id"], *owner, attributes), {"volume.size": row["size"]}


def _copy(row: Row, meter: str) -> Level:
    owner = row["project_id"], row["user_id"], row["created_us"]
    return MeteredResource("volume", row["id"], *owner, {"display_name": row["name"]}), {
        meter: row["size"]
    }


def _image(row: Row) -> Level:
    names = "container_format", "disk_format"
    attributes = {"name": row["name"] or "", **{name: row[name] for name in names}}
    thing = MeteredResource("image", row["id"], row["owner"], None, row["created_us"], attributes)
    return thing, {"image.size": row["size"] or 0}


def _address(row: Row) -> Level:
    thing = MeteredResource("network", row["id"], row["project_id"], None, row["created_us"], {})
    return thing, {"ip.floating": 1}


def account_resource(project_id: str, now_us: int) -> MeteredResource:
    """The objects of a project. Pure."""
    return MeteredResource(ACCOUNT, project_id, project_id, None, now_us, {})


def caller_thing(project_id: str, now_us: int) -> MeteredResource:
    """A project as who asks the APIs. Pure."""
    return MeteredResource("identity", f"api-{project_id}", project_id, None, now_us, {})


def bucket_resources(
    project_id: str, names: Iterable[str], now_us: int
) -> dict[str, MeteredResource]:
    """Buckets by their names; those of resources are `PROJECT_BUCKET`, as Ceilometer's. Pure."""
    every = ((name, f"{project_id}_{name}") for name in names if {"/", "\0"}.isdisjoint(name))
    account = account_resource(project_id, now_us)
    return {name: account._replace(name=own) for name, own in every if len(own) <= CHARS_MAX}


def _objects(project_id: str, account: Account, now_us: int) -> Iterator[Level]:
    values = {
        "storage.objects": account.objects,
        "storage.objects.size": account.bytes,
        "storage.objects.containers": account.containers,
    }
    yield account_resource(project_id, now_us), values
    for name, thing in bucket_resources(project_id, account.buckets, now_us).items():
        count, size = account.buckets[name]
        yield thing, {"storage.containers.objects": count, "storage.containers.objects.size": size}


async def in_rows(db: Connection) -> AsyncIterator[Level]:
    """All that has a size, with it."""
    attached = sa.select(attachment.c.volume_id, sa.func.min(attachment.c.instance_id).label("at"))
    held = attached.group_by(attachment.c.volume_id).subquery()
    volumes = (
        sa.select(volume, volume_type.c.name.label("type_name"), held.c.at.label("instance_id"))
        .outerjoin(volume_type, volume_type.c.id == volume.c.volume_type_id)
        .outerjoin(held, held.c.volume_id == volume.c.id)
        .where(volume.c.consumes_quota, volume.c.project_id != NOBODYS)
    )
    for row in await rows.fetch_all(db, volumes):
        yield _volume(row)
    own = snapshot.c.consumes_quota, snapshot.c.project_id != NOBODYS
    for row in await rows.fetch_all(db, sa.select(snapshot).where(*own)):
        yield _copy(row, "volume.snapshot.size")
    for row in await rows.fetch_all(db, sa.select(backup)):
        yield _copy(row, "volume.backup.size")
    for row in await rows.fetch_all(db, sa.select(image).where(image.c.status.in_(READABLE))):
        yield _image(row)
    for row in await rows.fetch_all(db, sa.select(floatingip)):
        yield _address(row)


async def servers_there(db: Connection) -> set[str]:
    """Names of all servers, their disks and interfaces, as resources have them."""
    there = sa.select(servers.TABLE.c.id, servers.TABLE.c.number)
    found = {
        row["id"]: row
        for row in await rows.fetch_all(db, there.where(servers.TABLE.c.deleted_us == 0))
    }
    names = set(found)
    ids = list(found)
    for at in range(0, len(ids), AT_ONCE):
        for server_id, kind, part in await parts_of(db, ids[at : at + AT_ONCE]):
            names.add(name_of(found[server_id], kind, part))
        await asyncio.sleep(0)
    return names


async def deleted_resources(
    db: Connection, there: set[str], images: set[str], now_us: int
) -> list[tuple[str, int]]:
    """Resources of ours whose thing is not there any more, and since when; of servers and their parts that is known to the microsecond.

    `images` are apart from all else that is `there`: users choose their ids.
    """
    of = RESOURCES.c.attributes["instance_id"].as_string().label("of")
    names = RESOURCES.c.id, RESOURCES.c.original_resource_id, RESOURCES.c.type, of
    left = [
        row
        for row in await rows.fetch_all(db, sa.select(*names).where(*LASTING, ~IS_BUCKET))
        if row["original_resource_id"] not in (images if row["type"] == "image" else there)
    ]
    server_of = {
        row["id"]: row["id"] if row["type"] == TYPES[SERVER] else row["of"]
        for row in left
        if row["type"] in TYPES.values()
    }
    since: dict[str, int] = {}
    were = sorted(set(server_of.values()))
    for at in range(0, len(were), AT_ONCE):
        some = await rows.filter_in(db, servers.TABLE, "id", were[at : at + AT_ONCE])
        since |= {row["id"]: row["deleted_us"] for row in some if row["deleted_us"]}
    return [(row["id"], since.get(server_of.get(row["id"], ""), now_us)) for row in left]


async def buckets_gone(db: Connection, there: set[str], unknown: set[str]) -> list[str]:
    """Resources of buckets that are not there any more, but for the projects of which that is not known."""
    names = RESOURCES.c.id, RESOURCES.c.original_resource_id, RESOURCES.c.project_id
    return [
        row["id"]
        for row in await rows.fetch_all(db, sa.select(*names).where(*LASTING, IS_BUCKET))
        if row["original_resource_id"] not in there and row["project_id"] not in unknown
    ]


class Pollsters:
    """Looks again and again."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = SettingsFile(service.choices)
        self._register = ResourceRegistry(service, self._settings)
        self._is_left = False  # what there was at the last look could not be kept

    async def run_for_ever(self) -> None:
        """Look until cancelled. What could not be kept is looked at again soon, for the same instant if it is not over."""
        while True:
            try:
                await self.do_what_is_due()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("what stands in rows is not measured for now: %s", error)
            except Exception:  # the other services run in this process
                self._is_left = False
                log.exception("what stands in rows is not measured for now")
            await asyncio.sleep(LOOK_EVERY_S)

    async def do_what_is_due(self) -> None:
        """What no other process is at: look, and remove points that a crash or an absence of the meter daemon has left. Raises Unavailable."""
        interval_s = self._settings.now().levels.interval_s
        if self._is_left or await periodic_lease.take(self._service, "levels", interval_s):
            self._is_left = True
            await self.look()
            self._is_left = False
        if await periodic_lease.take(self._service, "sweep", SWEEP_EVERY_S):
            await metrics.sweep(self._service)

    async def look(self) -> None:
        """Write down what there is now, and end what is not there any more. Raises Unavailable."""
        service = self._service
        await self._register.keep_policy()
        interval_us = self._settings.now().levels.interval_s * periodic_lease.SECOND_US
        now_us = service.now_us()
        taken_us = now_us // interval_us * interval_us  # another process writes the same
        async with service.database.read() as db:
            found = [one async for one in in_rows(db)]
            images = {thing.name for thing, _ in found if thing.type == "image"}
            there = {thing.name for thing, _ in found if thing.type != "image"}
            there |= await servers_there(db)
            projects = await self._projects(db)
            there |= {caller_thing(row["id"], now_us).name for row in projects}
            left = await deleted_resources(
                db, there | {row["id"] for row in projects}, images, now_us
            )
        await self._keep(found, taken_us)
        kept, unknown = await self._accounts(projects)
        await self._keep(kept, taken_us)
        async with service.database.read() as db:
            buckets = await buckets_gone(db, {thing.name for thing, _ in kept}, unknown)
        left += [(name, now_us) for name in buckets]
        await self._register.end(left)
        while await self._register.forget():
            pass
        while await self._register.forget_beyond(IS_BUCKET, GONE_BUCKETS_MAX):
            pass
        while await series.forget(service):
            pass

    async def _keep(self, found: Sequence[Level], taken_us: int) -> None:
        meters = frozenset(self._settings.now().levels.meters)
        for at in range(0, len(found), AT_ONCE):
            some = (
                ResourceSample(
                    thing, taken_us, {n: float(v) for n, v in values.items() if n in meters}
                )
                for thing, values in found[at : at + AT_ONCE]
            )
            await self._register.write([one for one in some if one.values])
            await asyncio.sleep(0)

    async def _projects(self, db: Connection) -> list[Row]:
        table = identity.project
        found = sa.select(table.c.id, table.c.name).where(sa.not_(table.c.is_domain))
        return await rows.fetch_all(db, found)

    async def _accounts(self, projects: Iterable[Row]) -> tuple[list[Level], set[str]]:
        """What projects keep as objects, of those that keep anything or have; and those that could not be asked."""
        ask, found, now_us = self._service.account_of, list[Level](), self._service.now_us()
        settings, unknown = self._settings.now(), set[str]()
        meters = (*settings.levels.meters, *settings.traffic)
        if ask is None or not any(name.startswith("storage.") for name in meters):
            return found, unknown
        waiting = iter(projects)

        async def some() -> None:
            for row in waiting:
                try:
                    account = await ask(row["id"])
                except RingstackError as error:
                    log.warning("objects of project %s are not counted now: %s", row["id"], error)
                    unknown.add(row["id"])
                    continue
                if account.containers or self._register.knows(account_resource(row["id"], now_us)):
                    found.extend(_objects(row["id"], account, now_us))

        async with asyncio.TaskGroup() as group:
            for _ in range(ACCOUNTS_AT_ONCE):
                group.create_task(some())
        return found, unknown
