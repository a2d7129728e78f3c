"""Index of Prometheus series.

It covers the series that clients write and the cloud's own metrics, which are named as in
Ceilometer's exporter.

Every database query filters by the caller's project, so no selector can match the series of another
project.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import msgspec
import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.cooperative_yield import iterate_cooperatively, yield_to_others
from core.sql import rows
from core.sql.database import Connection, Database
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import metrics
from ringstack.services.telemetry.promql.errors import BAD_DATA, QueryError
from ringstack.services.telemetry.promql.pattern import compile_pattern
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import AttributeValues
from ringstack.services.telemetry.tables.series import SeriesRow

SERIES, METRICS, RESOURCES = tables.series, tables.metric, tables.resource
NAME = "__name__"
CLOUD_PREFIX = "ceilometer_"  # Name prefix of the cloud's own metrics.
RESOURCE_LABELS = ("resource", "instance")  # Labels that identify the resource of a series.

RETENTION_S = 31 * 86_400  # Retention of the series that clients write.
# Interval at which `seen_us` of an active series is refreshed.
LAST_SEEN_REFRESH_US = 86_400 * 1_000_000
SERIES_MAX = 100_000  # Per project.
MATCHED_MAX = 20_000  # Per selector.
BATCH_SIZE = 500
LABELS_MAX = 64
VALUE_CHARS_MAX = 2048
METRIC = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]{0,254}")
INVALID_CHARACTER = re.compile(r"[^a-zA-Z0-9_]")
INVALID_START = re.compile(r"^(?=[0-9]|$)")  # A label name cannot be empty or start with a digit.
LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]{0,254}")

Labels = dict[str, str]


class Series(NamedTuple):
    """A series: its labels and the ID of the metric that stores its points."""

    metric_id: str
    labels: Labels


def validate_labels(labels: Mapping[str, str]) -> Labels:
    """Validate the labels of a series and return them without the empty ones.

    Raises:
        QueryError: The metric name is invalid or reserved, a label is invalid, or there are too
            many labels.
    """
    non_empty = {name: value for name, value in labels.items() if value}
    if not METRIC.fullmatch(non_empty.get(NAME, "")):
        raise QueryError(f"invalid metric name: {non_empty.get(NAME, '')[:80]!r}", BAD_DATA)
    if len(non_empty) > LABELS_MAX:
        raise QueryError(f"a series can have at most {LABELS_MAX} labels", BAD_DATA)
    for name, value in non_empty.items():
        if not LABEL.fullmatch(name) or len(value) > VALUE_CHARS_MAX or "\0" in value:
            raise QueryError(f"label {name[:80]!r} has an invalid name or value", BAD_DATA)
    if non_empty[NAME].startswith(CLOUD_PREFIX):
        raise QueryError(f"metric names that begin with {CLOUD_PREFIX} are reserved", BAD_DATA)
    return non_empty


def digest_of(labels: Mapping[str, str]) -> str:
    """Return the SHA-256 digest that identifies a set of labels."""
    return hashlib.sha256(msgspec.json.encode(sorted(labels.items()))).hexdigest()


class CachedSeries(NamedTuple):
    """The metric ID of a series, and the time until which it needs no revalidation."""

    metric_id: str
    until_us: int


async def resolve_ids(
    service: Service, project_id: str, labels_by_digest: Mapping[str, Labels]
) -> dict[str, CachedSeries]:
    """Return the metric of each series by digest, creating missing series.

    New series that would exceed the project's limit are omitted.
    """
    now_us = service.now_us()
    async with service.database.read() as db:
        entries = await _load_series(db, project_id, list(labels_by_digest))
        series_count = await rows.count(db, SERIES, SERIES.c.project_id == project_id)
    room = max(0, SERIES_MAX - series_count)
    new = [digest for digest in labels_by_digest if digest not in entries][:room]
    old = [digest for digest, entry in entries.items() if entry.until_us <= now_us]
    to_upsert = new + old
    for at in range(0, len(to_upsert), BATCH_SIZE):
        batch = {digest: labels_by_digest[digest] for digest in to_upsert[at : at + BATCH_SIZE]}
        entries |= await _upsert_series(service, project_id, batch)
    return entries


async def _upsert_series(
    service: Service, project_id: str, labels_by_digest: Mapping[str, Labels]
) -> dict[str, CachedSeries]:
    """Create the missing series in one transaction, and return cache entries by label digest.

    Existing series get a new last-write time (`seen_us`) if theirs is due for a refresh, so that
    they are not purged as expired.
    """
    now_us = service.now_us()
    async with service.database.write() as db:
        # A concurrent request may have created some of the series.
        existing = await _load_series(db, project_id, list(labels_by_digest))
        missing = [pair for pair in labels_by_digest.items() if pair[0] not in existing]
        new_rows = [_row(service, project_id, digest, labels) for digest, labels in missing]
        await rows.insert_all(db, SERIES, new_rows)
        if names := [entry.metric_id for entry in existing.values() if entry.until_us <= now_us]:
            await rows.update_where(db, SERIES, {"seen_us": now_us}, SERIES.c.id.in_(names))
    ids_by_digest = {digest: entry.metric_id for digest, entry in existing.items()}
    ids_by_digest |= {row["digest"]: row["id"] for row in new_rows}
    until_us = now_us + LAST_SEEN_REFRESH_US
    return {digest: CachedSeries(name, until_us) for digest, name in ids_by_digest.items()}


async def purge_expired(service: Service) -> int:
    """Delete one batch of series that were last written before the retention period.

    Returns:
        The number of series deleted.
    """
    until_us = service.now_us() - RETENTION_S * 1_000_000 - LAST_SEEN_REFRESH_US
    expired_query = sa.select(SERIES.c.id).where(SERIES.c.seen_us < until_us).limit(BATCH_SIZE)
    async with service.database.read() as db:
        if not (await db.execute(expired_query)).first():
            return 0
    async with service.database.write() as db:
        names = await rows.fetch_values(db, expired_query)
        await rows.delete(db, SERIES, SERIES.c.id.in_(names))
    await metrics.delete_points(service, names)
    return len(names)


def _row(service: Service, project_id: str, digest: str, labels: Labels) -> SeriesRow:
    now_us = service.now_us()
    return {
        "id": service.new_id(),
        "project_id": project_id,
        "name": labels[NAME],
        "digest": digest,
        "labels": labels,
        "created_us": now_us,
        "seen_us": now_us,
    }


async def _load_series(
    db: Connection, project_id: str, digests: Sequence[str]
) -> dict[str, CachedSeries]:
    entries: dict[str, CachedSeries] = {}
    for at in range(0, len(digests), BATCH_SIZE):
        in_batch = SERIES.c.digest.in_(digests[at : at + BATCH_SIZE])
        statement = sa.select(SERIES.c.digest, SERIES.c.id, SERIES.c.seen_us).where(
            SERIES.c.project_id == project_id, in_batch
        )
        entries |= {
            digest: CachedSeries(series_id, seen_us + LAST_SEEN_REFRESH_US)
            for digest, series_id, seen_us in await rows.fetch_tuples(db, statement)
        }
    return entries


Matcher = tuple[str, str, str]  # Label, operator and value.


class Candidate(TypedDict):
    """A series or a metric that may match a selector."""

    id: str
    row_id: str  # The ID that distinguishes two candidates with the same labels.
    project_id: str | None


class WrittenCandidate(Candidate):
    """A series that a client wrote."""

    labels: Labels


class CloudCandidate(Candidate):
    """A metric joined with its resource."""

    name: str
    unit: str | None
    user_id: str | None
    original_resource_id: str
    attributes: AttributeValues


C = TypeVar("C", bound=Candidate)


class Source(NamedTuple, Generic[C]):
    """The SQL queries that list one kind of series: client-written, or the cloud's metrics.

    `ids` selects the IDs of the candidates. `rows` is then filtered by `key` to fetch one batch at
    a time, at a cost that does not grow with the table. `read` converts a row to a Series.
    """

    ids: sa.Select[str]
    rows: sa.Select[*tuple[Any, ...]]
    row_type: type[C]
    key: sa.ColumnElement[str]
    read: Callable[[C], Series]
    # Projects whose rows are visible, unless the caller can see all projects.
    projects: Collection[str]


def build_predicate(matchers: Iterable[Matcher]) -> Callable[[Mapping[str, str]], bool]:
    """Return a predicate that tests labels against matchers.

    A missing label counts as empty.

    Raises:
        QueryError: A regular expression is invalid.
    """
    tests = [_matcher_predicate(*matcher) for matcher in matchers]
    return lambda labels: all(test(labels) for test in tests)


def _matcher_predicate(
    label: str, operator: str, value: str
) -> Callable[[Mapping[str, str]], bool]:
    if operator == "=":
        return lambda labels: labels.get(label, "") == value
    if operator == "!=":
        return lambda labels: labels.get(label, "") != value
    pattern, should_match = compile_pattern(value), operator == "=~"
    return lambda labels: (pattern.match(labels.get(label, "")) is not None) is should_match


class TenantScope(NamedTuple):
    """The set of series that a caller can see.

    A caller sees the series written to its project, and the cloud's metrics for that project. With
    `all_projects`, it also sees the cloud's metrics for all projects and the metrics of the cloud's
    processes.

    Series written to other projects are never visible. They use the same labels in every project
    (`up{job="prometheus"}`), so they would collide with the caller's series and break queries that
    require unique labels.
    """

    project_id: str
    all_projects: bool


async def find_matching(
    database: Database, scope: TenantScope, matchers: Sequence[Matcher]
) -> list[Series]:
    """Return the series in `scope` that match a selector. Other tasks run between batches.

    Raises:
        QueryError: More than `MATCHED_MAX` series match.
    """
    name = next(
        (value for label, operator, value in matchers if (label, operator) == (NAME, "=")), None
    )
    # Filter by resource in the database, or the work would grow with the size of the cloud.
    resource_labels = {
        label: value
        for label, operator, value in matchers
        if label in RESOURCE_LABELS and operator == "=" and value and value.isprintable()
    }
    is_match = build_predicate(matchers)
    matches: list[Series] = []
    # Store hashes, because this many label sets would burden the garbage collector.
    seen_hashes = set[int]()

    async def search(source: Source[C]) -> None:
        async with database.read() as db:
            ids = await rows.fetch_values(db, source.ids.order_by(source.key))
        for at in range(0, len(ids), BATCH_SIZE):
            batch = source.rows.where(source.key.in_(ids[at : at + BATCH_SIZE]))
            async with database.read() as db:
                batch_rows = await rows.fetch_as(db, source.row_type, batch.order_by(source.key))
            rows_per_turn = max(1, 2 * BATCH_SIZE // (1 + len(matchers)))
            async for row in iterate_cooperatively(batch_rows, rows_per_turn):
                if row["project_id"] not in source.projects and not scope.all_projects:
                    continue  # The row has moved to another project since the ID query.
                candidate = source.read(row)
                label_hash = hash(tuple(candidate.labels.items()))
                # Users of a project can give different resources the same name.
                if label_hash in seen_hashes:
                    candidate.labels["resource_id"] = row["row_id"]
                seen_hashes.add(label_hash)
                if is_match(candidate.labels):
                    matches.append(candidate)
            if len(matches) > MATCHED_MAX:
                text = f"a selector matches more than {MATCHED_MAX} series: add more label matchers"
                raise QueryError(text)
            await yield_to_others()

    await search(_remote_write_source(scope, name, resource_labels))
    await search(_cloud_source(scope, name, resource_labels))
    return matches


def _remote_write_source(
    scope: TenantScope, name: str | None, resource_labels: Labels
) -> Source[WrittenCandidate]:
    visible_projects = {scope.project_id} | ({SERVICE.project_id} if scope.all_projects else set())
    ids = sa.select(SERIES.c.id).where(SERIES.c.project_id.in_(visible_projects))
    if name is not None:
        ids = ids.where(SERIES.c.name == name)
    for label, value in resource_labels.items():
        ids = ids.where(SERIES.c.labels[label].as_string() == value)
    columns = SERIES.c.id, SERIES.c.id.label("row_id"), SERIES.c.project_id, SERIES.c.labels
    row_query = sa.select(*columns)
    return Source(ids, row_query, WrittenCandidate, SERIES.c.id, _written_series, visible_projects)


def _written_series(row: WrittenCandidate) -> Series:
    return Series(row["id"], row["labels"])


def _cloud_source(
    scope: TenantScope, name: str | None, resource_labels: Labels
) -> Source[CloudCandidate]:
    is_current = (RESOURCES.c.id == METRICS.c.resource_id) & RESOURCES.c.revision_end_us.is_(None)
    row_query = sa.select(
        METRICS.c.id,
        METRICS.c.name,
        METRICS.c.unit,
        RESOURCES.c.id.label("row_id"),
        RESOURCES.c.project_id,
        RESOURCES.c.user_id,
        RESOURCES.c.original_resource_id,
        RESOURCES.c.attributes,
    ).join(RESOURCES, is_current)
    ids = sa.select(METRICS.c.id).join(RESOURCES, is_current).where(METRICS.c.name.is_not(None))
    if not scope.all_projects:
        ids = ids.where(RESOURCES.c.project_id == scope.project_id)
    if name is not None:
        is_cloud_metric = name.startswith(CLOUD_PREFIX) and METRIC.fullmatch(name)
        # Characters that Prometheus forbids in names appear as `_`, which LIKE treats as any
        # character.
        name_match = METRICS.c.name.like(name.removeprefix(CLOUD_PREFIX))
        ids = ids.where(name_match if is_cloud_metric else sa.false())
    resource = RESOURCES.c.original_resource_id
    if "resource" in resource_labels:
        ids = ids.where(resource == resource_labels["resource"])
    if (instance := resource_labels.get("instance")) is not None:
        server = sa.cast(RESOURCES.c.attributes["instance_id"].as_string(), sa.String)
        ids = ids.where((resource == instance) | (server == instance))
    return Source(ids, row_query, CloudCandidate, METRICS.c.id, _cloud_series, {scope.project_id})


def name_of(meter: str) -> str:
    """Return the Prometheus series name for a meter."""
    return CLOUD_PREFIX + INVALID_CHARACTER.sub("_", meter)


def _cloud_series(row: CloudCandidate) -> Series:
    """Return a metric's series, with the labels that Ceilometer's exporter would give it."""
    parts, attributes = row["name"].split("."), row["attributes"]
    resource, server = row["original_resource_id"], attributes.get("instance_id")
    # Databases format non-string values differently, so a lookup would not find them.
    if not isinstance(server, str):
        server = ""
    first_label = INVALID_START.sub("_", INVALID_CHARACTER.sub("_", parts[0]))
    labels: dict[str, object] = {
        first_label: parts[2] if len(parts) > 2 else resource,
        NAME: name_of(row["name"]),
        "publisher": "ceilometer",
        "type": parts[1] if len(parts) > 1 else parts[0],
        "counter": row["name"],
        "project": row["project_id"],
        "user": row["user_id"],
        "unit": row["unit"],
        "resource": resource,
        "instance": server or resource,  # Groups a server with its disks and interfaces.
        "vm_instance": attributes.get("host"),
        "resource_name": attributes.get("display_name") or attributes.get("name"),
        "server_group": attributes.get("server_group"),
    }
    return Series(row["id"], {name: str(value) for name, value in labels.items() if value})
