"""Creation, update and ending of the resources and metrics that the cloud meters.

Attributes come from the current database state, never from a host's report, so the order of
measurements does not matter. Rows are cached in memory, so unchanged resources need no SQL.

A resource belongs to one project for its whole life. A transfer to another project starts a new
resource.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.collection.meters import UNITS
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.metrics import archive_policy, creator, metrics, resources
from ringstack.services.telemetry.metrics.defaults import TYPES, attributes_of
from ringstack.services.telemetry.metrics.resource_id import resource_id
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import POLICY, settings_of
from ringstack.services.telemetry.tables.metric import AttributeValues, MetricRow, ResourceRow

log = logging.getLogger("ringstack.metering")

RESOURCES, METRICS, POLICIES = tables.resource, tables.metric, tables.archive_policy
CREATOR_COLUMNS = creator.creator_columns(SERVICE)
CREATOR = creator.creator_of(SERVICE)
CREATED_BY_SERVICE = RESOURCES.c.creator_user_id == SERVICE.user_id
CACHE_TTL_US = 600_000_000  # Cache lifetime of rows, which administrators may delete.
BATCH_SIZE = 50  # Resources per transaction.


class MeteredResource(NamedTuple):
    """Current state of a metered item. `name` is its ID or another globally unique string."""

    type: str
    name: str
    project_id: str | None
    user_id: str | None
    started_us: int
    attributes: AttributeValues

    @property
    def id(self) -> str:
        """The resource ID derived from the name."""
        return resource_id(self.name, CREATOR)


class ResourceSample(NamedTuple):
    """Meter values of a resource at one time."""

    resource: MeteredResource
    taken_us: int
    values: Mapping[str, float]


class Metric(NamedTuple):
    """Metric that stores a meter's values, with its archive policy."""

    id: str
    policy: str


class StoredResource(NamedTuple):
    """Cached resource row, with the metrics that the cloud created for it."""

    row: ResourceRow
    metrics: dict[str, Metric]
    loaded_us: int

    def can_be_claimed_by(self, resource: MeteredResource) -> bool:
        """Return True if samples of `resource` may be stored under this row, which has its ID.

        Users can choose image IDs, so an image's ID can collide with an unrelated resource. An
        image may therefore use only an image row that the cloud created, or a row that the image's
        own project created.
        """
        if resource.type != "image":
            return True
        if self.row["creator_user_id"] == SERVICE.user_id:
            return self.row["type"] == "image"
        return self.row["creator_project_id"] == resource.project_id

    def is_up_to_date(self, resource: MeteredResource) -> bool:
        """Return True if the row already matches the resource."""
        row, attributes = self.row, resource.attributes
        return (
            row["creator_user_id"] == SERVICE.user_id
            and row["ended_us"] is None
            and (row["type"], row["project_id"], row["user_id"])
            == (resource.type, resource.project_id, resource.user_id)
            and all(row["attributes"].get(name) == value for name, value in attributes.items())
        )


class ResourceRegistry:
    """Writer of samples, with this process's cache of resources and metrics."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._cache: dict[str, StoredResource] = {}
        self._retention_s: dict[str, int] = {}  # Retention by archive policy.
        self._retention_loaded_us = 0  # When the retention was last read.

    def is_cached(self, resource: MeteredResource) -> bool:
        """Return True if the resource is in this process's cache."""
        return resource.id in self._cache

    async def write(self, samples: Sequence[ResourceSample]) -> None:
        """Store samples, creating resources and metrics as needed.

        After Unavailable or Full, the caller must retry.
        """
        await self._ensure_resources(samples)
        await self._write(samples)

    async def write_late(self, samples: Sequence[ResourceSample]) -> None:
        """Store samples that arrived after their resource moved or was deleted.

        Unlike `write`, this neither creates nor updates resources and metrics.
        """
        uncached = [sample for sample in samples if sample.resource.id not in self._cache]
        await self._refresh_resources(uncached)
        await self._write(samples)

    async def _write(self, samples: Sequence[ResourceSample]) -> None:
        points = [
            (metric, sample.taken_us * 1000, sample.values[name])
            for sample in samples
            if (stored := self._cache.get(sample.resource.id)) is not None
            for name, metric in stored.metrics.items()
            if name in sample.values
        ]
        await self._refresh_policies({metric.policy for metric, _, _ in points})
        batch = {
            metric.id: Incoming([taken_ns], [value], self._retention_s[metric.policy])
            for metric, taken_ns, value in points
            if metric.policy in self._retention_s
        }
        if batch:
            await self._service.measures.write(batch)

    async def _refresh_policies(self, policy_names: Collection[str] = ()) -> None:
        """Reload the cached retention periods of the archive policies, if necessary.

        They are reloaded if the cache has expired or lacks one of `policy_names`. A reload also
        evicts stale resources from the resource cache.
        """
        now_us = self._service.now_us()
        has_all = self._retention_s and self._retention_s.keys() >= set(policy_names)
        if has_all and abs(now_us - self._retention_loaded_us) < CACHE_TTL_US:
            return
        async with self._service.database.read() as db:
            policy_rows = await rows.fetch_all(db, sa.select(POLICIES))
        self._retention_s = {row["name"]: archive_policy.retention_s(row) for row in policy_rows}
        self._retention_loaded_us = now_us
        # Evict stale entries; active resources are reloaded before they get this old.
        for name, stored in list(self._cache.items()):
            if abs(now_us - stored.loaded_us) > 2 * CACHE_TTL_US:
                del self._cache[name]

    # -- Database rows ----------------------------------------------------------------------------

    def _is_current(self, sample: ResourceSample) -> bool:
        stored = self._cache.get(sample.resource.id)
        if stored is None or abs(self._service.now_us() - stored.loaded_us) > CACHE_TTL_US:
            return False
        if not stored.can_be_claimed_by(sample.resource):
            return True
        has_metrics = sample.values.keys() <= stored.metrics.keys()
        return has_metrics and stored.is_up_to_date(sample.resource)

    async def _refresh_resources(self, samples: Sequence[ResourceSample]) -> None:
        if samples:
            async with self._service.database.read() as db:
                await self._load_into_cache(db, [sample.resource.id for sample in samples])

    async def _load_into_cache(self, db: Connection, ids: Sequence[str]) -> None:
        resource_rows = await resources.by_ids(db, ids)
        metrics_of = await metrics.of_resources(db, ids)
        for name in ids:
            self._cache.pop(name, None)
        for row in resource_rows:
            metrics_by_name = {
                metric["name"] or "": Metric(metric["id"], metric["archive_policy_name"])
                for metric in metrics_of.get(row["id"], ())
                if metric["creator_user_id"] == SERVICE.user_id
            }
            self._cache[row["id"]] = StoredResource(row, metrics_by_name, self._service.now_us())

    async def _ensure_resources(self, samples: Sequence[ResourceSample]) -> None:
        stale = [sample for sample in samples if not self._is_current(sample)]
        await self._refresh_resources(stale)
        by_id = {sample.resource.id: sample for sample in stale if not self._is_current(sample)}
        new = list(by_id.values())
        for at in range(0, len(new), BATCH_SIZE):
            batch = new[at : at + BATCH_SIZE]
            ids = [sample.resource.id for sample in batch]
            deleted_metrics: list[str] = []
            try:
                async with self._service.database.write() as db:
                    # Another process may have created them meanwhile.
                    await self._load_into_cache(db, ids)
                    for sample in batch:
                        deleted_metrics += await self._sync_resource(db, sample)
                    await self._load_into_cache(db, ids)
            except BaseException:
                # The transaction may not have committed, so drop the rows cached within it.
                for name in ids:
                    self._cache.pop(name, None)
                raise
            await metrics.delete_points(self._service, deleted_metrics)

    async def _sync_resource(self, db: Connection, sample: ResourceSample) -> list[str]:
        """Create or update a resource and its metrics.

        Return the IDs of conflicting metrics that were deleted.
        """
        resource, stored = sample.resource, self._cache.get(sample.resource.id)
        deleted_metrics: list[str] = []
        if stored is not None and not stored.can_be_claimed_by(resource):
            return deleted_metrics
        if stored is not None and stored.row["creator_user_id"] != SERVICE.user_id:
            # A user created a resource with this ID. Delete it, so that none of the user's data
            # remains.
            deleted_metrics, stored = await resources.delete(db, [resource.id]), None
        if stored is not None and stored.row["project_id"] != resource.project_id:
            await resources.archive_under_new_id(self._service, db, stored.row)
            stored = None
        values: resources.ResourceValues = {
            "user_id": resource.user_id,
            "project_id": resource.project_id,
            "started_us": resource.started_us,
            "ended_us": None,
            "attributes": resource.attributes,
        }
        if stored is None:
            await self._ensure_type(db, resource.type)
            values["id"] = resource.name, resource.id
            await resources.create(self._service, db, resource.type, CREATOR_COLUMNS, values)
        elif not stored.is_up_to_date(resource):
            row = stored.row
            if row["type"] != resource.type:
                await self._ensure_type(db, resource.type)
                columns: Partial[ResourceRow] = {"type": resource.type}
                await rows.update_where(db, RESOURCES, columns, RESOURCES.c.id == resource.id)
                row = row | columns
            await resources.change(self._service, db, row, values)
        missing = sample.values.keys() - (stored.metrics.keys() if stored else set())
        if missing:
            deleted_metrics += await self._add_metrics(db, resource.id, sorted(missing))
        return deleted_metrics

    async def _ensure_type(self, db: Connection, name: str) -> None:
        """Recreate a built-in resource type if an administrator has deleted it."""
        types = tables.resource_type
        if not await rows.count(db, types, types.c.name == name):
            assert name in TYPES
            await rows.insert(db, types, {"name": name, "attributes": attributes_of(name)})

    async def _add_metrics(
        self, db: Connection, resource_id: str, names: Collection[str]
    ) -> list[str]:
        match = (METRICS.c.resource_id == resource_id, METRICS.c.name.in_(names))
        conflicting_ids = await rows.fetch_values(db, sa.select(METRICS.c.id).where(*match))
        if conflicting_ids:
            await rows.delete(db, METRICS, METRICS.c.id.in_(conflicting_ids))
        settings = settings_of(self._service)
        policy_names = set(await rows.fetch_values(db, sa.select(POLICIES.c.name)))
        if POLICY not in policy_names:
            await rows.insert(db, POLICIES, settings.policy)
            self._retention_loaded_us = 0
        new: list[MetricRow] = []
        for name in names:
            policy = settings.policy_of(name)
            if policy not in policy_names | {POLICY}:
                log.error("archive policy %s for %s does not exist: using %s", policy, name, POLICY)
                policy = POLICY
            row: MetricRow = {
                **CREATOR_COLUMNS,
                "id": self._service.new_id(),
                "archive_policy_name": policy,
                "resource_id": resource_id,
                "name": name,
                "unit": UNITS[name],
            }
            new.append(row)
        await rows.insert_all(db, METRICS, new)
        return conflicting_ids

    async def sync_policy(self) -> None:
        """Update the archive policy to match the operator's settings file."""
        desired, match = settings_of(self._service).policy, POLICIES.c.name == POLICY
        async with self._service.database.read() as db:
            row = await rows.fetch_one(db, sa.select(POLICIES).where(match))
        if row is not None and row != desired:
            async with self._service.database.write() as db:
                await rows.update_where(db, POLICIES, desired, match)
            self._retention_loaded_us = 0

    async def purge_expired(self) -> int:
        """Delete a batch of expired resources, and return the number deleted.

        A resource expires once its end time is older than the longest retention period of any
        archive policy. Resources that users created are not deleted.
        """
        await self._refresh_policies()
        cutoff_us = self._service.now_us() - max(self._retention_s.values()) * 1_000_000
        old = (resources.CURRENT, CREATED_BY_SERVICE, RESOURCES.c.ended_us < cutoff_us)
        return await self._remove(sa.select(RESOURCES.c.id).where(*old))

    async def purge_excess(self, condition: sa.ColumnElement[bool], count_max: int) -> int:
        """Delete ended resources beyond each project's newest `count_max`.

        Only resources matching `condition` count. One batch is deleted per call, and its size is
        returned.
        """
        order = RESOURCES.c.ended_us.desc(), RESOURCES.c.id
        age = sa.func.row_number().over(partition_by=RESOURCES.c.project_id, order_by=order)
        ended = resources.CURRENT, CREATED_BY_SERVICE, RESOURCES.c.ended_us.is_not(None), condition
        ranked = sa.select(RESOURCES.c.id, age.label("age")).where(*ended).subquery()
        return await self._remove(sa.select(ranked.c.id).where(ranked.c.age > count_max))

    async def _remove(self, id_query: sa.Select[str]) -> int:
        batch_query = id_query.limit(BATCH_SIZE)
        async with self._service.database.read() as db:
            if not (await db.execute(batch_query)).first():
                return 0
        async with self._service.database.write() as db:
            names = await rows.fetch_values(db, batch_query)
            deleted_metrics = await resources.delete(db, names)
        await metrics.delete_points(self._service, deleted_metrics)
        return len(names)

    async def end(self, end_times: Iterable[tuple[str, int]]) -> None:
        """Set the end time of resources, given (resource ID, end time) pairs."""
        ended = dict(end_times)
        names = list(ended)
        for at in range(0, len(names), BATCH_SIZE):
            async with self._service.database.write() as db:
                for row in await resources.by_ids(db, names[at : at + BATCH_SIZE]):
                    if row["ended_us"] is None and row["creator_user_id"] == SERVICE.user_id:
                        ended_us = max(ended[row["id"]], row["started_us"])
                        await resources.change(self._service, db, row, {"ended_us": ended_us})
                        self._cache.pop(row["id"], None)
