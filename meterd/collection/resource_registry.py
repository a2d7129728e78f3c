"""Resources and metrics of what the cloud measures: made when they are missing, changed when the thing has changed, ended when it is gone.

They are told as things are now, never from what a host says of them, so it does not matter in which order measurements come. What is
known is kept in memory: while nothing is new, no SQL is asked. A resource is of one project for all its life: what changes hands begins anew.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd import tables
from meterd.collection.meters import UNITS
from meterd.collection.settings import POLICY, SettingsFile
from meterd.contract import Incoming
from meterd.metrics import archive_policy, creator, metrics, resources
from meterd.metrics.defaults import TYPES, attributes_of
from meterd.metrics.resource_id import resource_id
from meterd.service import Service

log = logging.getLogger("ringstack.metering")

RESOURCES, METRICS, POLICIES = tables.resource, tables.metric, tables.archive_policy
MADE_BY = creator.made_by(SERVICE)
CREATOR = creator.creator_of(SERVICE)
OURS = RESOURCES.c.creator_user_id == SERVICE.user_id
SURE_US = (
    600_000_000  # for which rows are believed to be as they were: administrators may remove them
)
AT_ONCE = 50  # resources in one transaction
CHARS_MAX = 255


class MeteredResource(NamedTuple):
    """What is measured, as it is now. `name`: its id, or any text that is its own among all things."""

    type: str
    name: str
    project_id: str | None
    user_id: str | None
    started_us: int
    attributes: Row

    @property
    def id(self) -> str:
        """Of its resource."""
        return resource_id(self.name, CREATOR)


class ResourceSample(NamedTuple):
    """A thing, and what its meters showed at an instant."""

    thing: MeteredResource
    taken_us: int
    values: Mapping[str, float]


class Metric(NamedTuple):
    """Where values of a meter go."""

    id: str
    policy: str


class StoredResource(NamedTuple):
    """A resource as it stands in its row, with the metrics that we have made."""

    row: Row
    metrics: dict[str, Metric]
    seen_us: int

    def yields_to(self, thing: MeteredResource) -> bool:
        """Whether a thing with its id may have it. Users choose the ids of images: such a one takes nothing that is another's."""
        if thing.type != "image":
            return True
        if self.row["creator_user_id"] == SERVICE.user_id:
            return bool(self.row["type"] == "image")
        return bool(self.row["creator_project_id"] == thing.project_id)

    def tells(self, thing: MeteredResource) -> bool:
        """Whether nothing is to be changed."""
        row = self.row
        return (
            row["creator_user_id"] == SERVICE.user_id
            and row["ended_us"] is None
            and (row["type"], row["project_id"], row["user_id"])
            == (thing.type, thing.project_id, thing.user_id)
            and all(
                row["attributes"].get(name) == value for name, value in thing.attributes.items()
            )
        )


class ResourceRegistry:
    """What is known of them in this process."""

    def __init__(self, service: Service, settings: SettingsFile) -> None:
        self._service, self._settings = service, settings
        self._held: dict[str, StoredResource] = {}
        self._keep_s: dict[str, int] = {}  # by archive policy
        self._keep_us = 0  # when that was read

    def knows(self, thing: MeteredResource) -> bool:
        """Whether it has been measured before, by this process."""
        return thing.id in self._held

    async def write(self, several: Sequence[ResourceSample]) -> None:
        """Keep what was measured. Raises Unavailable and Full: then it is to be written again."""
        await self._make(several)
        await self._write(several)

    async def write_late(self, several: Sequence[ResourceSample]) -> None:
        """Keep what was measured of things that have changed or gone since: only where there are metrics."""
        await self._see([one for one in several if one.thing.id not in self._held])
        await self._write(several)

    async def _write(self, several: Sequence[ResourceSample]) -> None:
        found = [
            (metric, one.taken_us * 1000, one.values[name])
            for one in several
            if (held := self._held.get(one.thing.id)) is not None
            for name, metric in held.metrics.items()
            if name in one.values
        ]
        await self._see_policies({metric.policy for metric, _, _ in found})
        batch = {
            metric.id: Incoming([taken_ns], [value], self._keep_s[metric.policy])
            for metric, taken_ns, value in found
            if metric.policy in self._keep_s
        }
        if batch:
            await self._service.measures.write(batch)

    async def _see_policies(self, wanted: Collection[str] = ()) -> None:
        """Know how long points are kept, under some policies at least: they may be new."""
        now_us = self._service.now_us()
        is_known = self._keep_s and self._keep_s.keys() >= set(wanted)
        if is_known and abs(now_us - self._keep_us) < SURE_US:
            return
        async with self._service.database.read() as db:
            found = await rows.fetch_all(db, sa.select(POLICIES))
        self._keep_s = {row["name"]: archive_policy.keep_s(row) for row in found}
        self._keep_us = now_us
        for name, held in list(self._held.items()):  # what is there is read again before
            if abs(now_us - held.seen_us) > 2 * SURE_US:
                del self._held[name]

    # -- rows ----------------------------------------------------------------------------------

    def _is_known(self, one: ResourceSample) -> bool:
        held = self._held.get(one.thing.id)
        if held is None or abs(self._service.now_us() - held.seen_us) > SURE_US:
            return False
        if not held.yields_to(one.thing):
            return True
        return held.tells(one.thing) and one.values.keys() <= held.metrics.keys()

    async def _see(self, several: Sequence[ResourceSample]) -> None:
        if several:
            async with self._service.database.read() as db:
                await self._read(db, [one.thing.id for one in several])

    async def _read(self, db: Connection, ids: Sequence[str]) -> None:
        found = await resources.by_ids(db, ids)
        metrics_of = await metrics.of_resources(db, ids)
        for name in ids:
            self._held.pop(name, None)
        for row in found:
            known = {
                one["name"]: Metric(one["id"], one["archive_policy_name"])
                for one in metrics_of.get(row["id"], ())
                if one["creator_user_id"] == SERVICE.user_id
            }
            self._held[row["id"]] = StoredResource(row, known, self._service.now_us())

    async def _make(self, several: Sequence[ResourceSample]) -> None:
        unsure = [one for one in several if not self._is_known(one)]
        await self._see(unsure)
        new = list({one.thing.id: one for one in unsure if not self._is_known(one)}.values())
        for at in range(0, len(new), AT_ONCE):
            some = new[at : at + AT_ONCE]
            ids = [one.thing.id for one in some]
            lost: list[str] = []
            try:
                async with self._service.database.write() as db:
                    await self._read(db, ids)  # another process may have been first
                    for one in some:
                        lost += await self._tell(db, one)
                    await self._read(db, ids)
            except BaseException:
                for name in ids:  # what was read in there may not have come to be
                    self._held.pop(name, None)
                raise
            await metrics.forget(self._service, lost)

    async def _tell(self, db: Connection, one: ResourceSample) -> list[str]:
        """Make a resource and its metrics what they should be. Returns metrics of others that were in the way."""
        thing, held = one.thing, self._held.get(one.thing.id)
        lost: list[str] = []
        if held is not None and not held.yields_to(thing):
            return lost
        if held is not None and held.row["creator_user_id"] != SERVICE.user_id:
            # somebody has used the id of this thing for a resource of his own: nothing that he says of it stays
            lost, held = await resources.delete(db, [thing.id]), None
        if held is not None and held.row["project_id"] != thing.project_id:
            await resources.leave_behind(self._service, db, held.row)
            held = None
        facts = {
            "user_id": thing.user_id,
            "project_id": thing.project_id,
            "attributes": thing.attributes,
        }
        if held is None:
            await self._need_type(db, thing.type)
            new = {**facts, "id": (thing.name, thing.id), "started_us": thing.started_us}
            await resources.create(self._service, db, {"name": thing.type}, MADE_BY, new)
        elif not held.tells(thing):
            row = held.row
            if row["type"] != thing.type:
                await self._need_type(db, thing.type)
                columns = {"type": thing.type}
                await rows.update_where(db, RESOURCES, columns, RESOURCES.c.id == thing.id)
                row = row | columns
            times = {"started_us": thing.started_us, "ended_us": None}
            await resources.change(self._service, db, row, {**facts, **times})
        missing = one.values.keys() - (held.metrics.keys() if held else set())
        if missing:
            lost += await self._add_metrics(db, thing.id, sorted(missing))
        return lost

    async def _need_type(self, db: Connection, name: str) -> None:
        """An administrator may have removed it."""
        types = tables.resource_type
        if not await rows.count(db, types, types.c.name == name):
            assert name in TYPES
            await rows.insert(db, types, {"name": name, "attributes": attributes_of(name)})

    async def _add_metrics(
        self, db: Connection, thing_id: str, names: Collection[str]
    ) -> list[str]:
        same = (METRICS.c.resource_id == thing_id, METRICS.c.name.in_(names))
        taken = [row["id"] for row in await rows.fetch_all(db, sa.select(METRICS).where(*same))]
        if taken:
            await rows.delete(db, METRICS, METRICS.c.id.in_(taken))
        settings = self._settings.now()
        known = set((await db.execute(sa.select(POLICIES.c.name))).scalars())
        if POLICY not in known:
            await rows.insert(db, POLICIES, {"name": POLICY, **settings.policy})
            self._keep_us = 0
        new = []
        for name in names:
            policy = settings.policy_of(name)
            if policy not in known | {POLICY}:
                log.error("there is no archive policy %s for %s: it gets %s", policy, name, POLICY)
                policy = POLICY
            new.append(
                {
                    **MADE_BY,
                    "id": self._service.new_id(),
                    "archive_policy_name": policy,
                    "resource_id": thing_id,
                    "name": name,
                    "unit": UNITS[name],
                }
            )
        await rows.insert_all(db, METRICS, new)
        return taken

    async def keep_policy(self) -> None:
        """Have the archive policy say what the operator's file says."""
        wanted, same = self._settings.now().policy, POLICIES.c.name == POLICY
        async with self._service.database.read() as db:
            row = await rows.fetch_one(db, sa.select(POLICIES).where(same))
        if row is not None and any(row[name] != value for name, value in wanted.items()):
            async with self._service.database.write() as db:
                await rows.update_where(db, POLICIES, wanted, same)
            self._keep_us = 0

    async def forget(self) -> int:
        """Remove some of what is gone for so long that nothing of its numbers is left; of how many things."""
        await self._see_policies()
        until_us = self._service.now_us() - max(self._keep_s.values()) * 1_000_000
        old = (resources.CURRENT, OURS, RESOURCES.c.ended_us < until_us)
        return await self._remove(sa.select(RESOURCES.c.id).where(*old))

    async def forget_beyond(self, which: sa.ColumnElement[bool], count_max: int) -> int:
        """Remove some of a kind that is gone, where a project has had more than so many of it, the oldest first; of how many things."""
        order = RESOURCES.c.ended_us.desc(), RESOURCES.c.id
        age = sa.func.row_number().over(partition_by=RESOURCES.c.project_id, order_by=order)
        ended = resources.CURRENT, OURS, RESOURCES.c.ended_us.is_not(None), which
        ranked = sa.select(RESOURCES.c.id, age.label("age")).where(*ended).subquery()
        return await self._remove(sa.select(ranked.c.id).where(ranked.c.age > count_max))

    async def _remove(self, wanted: sa.Select[Any]) -> int:
        found = wanted.limit(AT_ONCE)
        async with self._service.database.read() as db:
            if not (await db.execute(found)).first():
                return 0
        async with self._service.database.write() as db:
            names = list((await db.execute(found)).scalars())
            lost = await resources.delete(db, names)
        await metrics.forget(self._service, lost)
        return len(names)

    async def end(self, gone: Iterable[tuple[str, int]]) -> None:
        """Say since when things are gone, by the ids of their resources."""
        ended = dict(gone)
        names = list(ended)
        for at in range(0, len(names), AT_ONCE):
            async with self._service.database.write() as db:
                for row in await resources.by_ids(db, names[at : at + AT_ONCE]):
                    if row["ended_us"] is None and row["creator_user_id"] == SERVICE.user_id:
                        ended_us = max(ended[row["id"]], row["started_us"])
                        change = {"ended_us": ended_us, "attributes": {}}
                        await resources.change(self._service, db, row, change)
                        self._held.pop(row["id"], None)
