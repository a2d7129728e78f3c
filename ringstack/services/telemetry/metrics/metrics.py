"""Creation, lookup and deletion of metric rows.

A row is deleted before its points, and the sweep removes points left by a crash in between. A
writer must therefore create the metric's row first, or its points are swept.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict

import sqlalchemy as sa

from core.errors import Unavailable
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import (
    archive_policies,
    archive_policy,
    creator,
    validators,
)
from ringstack.services.telemetry.metrics.fault import MetricFault, invalid_value
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import (
    UNIT_CHARS,
    ArchivePolicyRow,
    CreatorColumns,
    MetricRow,
    ResourceRow,
)

POLICIES = tables.archive_policy
METRICS = tables.metric

log = logging.getLogger("ringstack.metrics")

BATCH_SIZE = 500
METRICS_MAX = 200  # Per resource in one request.


def metric_name(value: Any, path: validators.Path = ()) -> str:
    """Validate a metric name, or raise Fault 400."""
    name = validators.text(255)(value, path)
    if "/" in name:
        raise invalid_value("'/' is not supported in metric name", path)
    return name


class MetricDefinition(TypedDict):
    """The properties that a client can choose for a new metric."""

    archive_policy_name: NotRequired[Annotated[str, validators.text()]]
    unit: NotRequired[Annotated[str, validators.text(UNIT_CHARS)]]


class NamedDefinition(MetricDefinition):
    """A metric definition that may include the metric's name."""

    name: NotRequired[Annotated[str, metric_name]]


MetricSpecs = Mapping[str, str | MetricDefinition]  # A metric ID or a definition, by metric name.


def _metric_spec(value: Any, path: validators.Path) -> str | MetricDefinition:
    """Parse the ID of an existing metric, or the definition of a new one."""
    if isinstance(value, dict):
        definition = validators.typed_fields(NamedDefinition)(value, path)
        if definition.get("name", path[-1]) != path[-1]:
            reason = "the metric's name must equal its key in `metrics`"
            raise invalid_value(reason, (*path, "name"))
        return definition
    name = validators.uuid_text(value)
    if name is None:
        raise invalid_value("expected a dictionary", path)
    return name


BY_NAME: Callable[[Any, validators.Path], MetricSpecs] = validators.mapping(
    metric_name, _metric_spec, METRICS_MAX
)


def no_such_metric(name: object, status: int = 404) -> MetricFault:
    """Return the error for an unknown metric name or ID."""
    return MetricFault(status, f"Metric {name} does not exist")


def duplicate_name(name: str) -> MetricFault:
    """Return the error for a duplicate metric name on a resource."""
    return MetricFault(409, f"Named metric {name} already exists")


class NewMetric(NamedTuple):
    """Specification of a metric to create."""

    name: str | None
    resource_id: str | None
    definition: MetricDefinition


async def create(
    service: Service, db: Connection, created_by: CreatorColumns, specs: Sequence[NewMetric]
) -> list[MetricRow]:
    """Create metrics and return their rows.

    Raises:
        Fault: 400 if a metric has no archive policy, or 409 if its resource already has that name.
    """
    explicit_policies = {spec.definition.get("archive_policy_name") for spec in specs}
    rules = await archive_policies.rules_in_order(db) if None in explicit_policies else []
    policies = [
        spec.definition.get("archive_policy_name") or archive_policies.policy_for(rules, spec.name)
        for spec in specs
    ]
    policy_rows = await rows.filter_in(db, POLICIES, "name", sorted(set(policies)))
    existing_policies = {row["name"] for row in policy_rows}
    owners = sorted({spec.resource_id for spec in specs if spec.resource_id})
    siblings = await fetch_in_batches(db, "resource_id", owners)
    used_names = {(row["resource_id"], row["name"]) for row in siblings}
    new_rows = []
    for spec, policy in zip(specs, policies, strict=True):
        if policy not in existing_policies:
            raise archive_policies.no_such_policy(policy)
        if (spec.resource_id, spec.name) in used_names:
            raise duplicate_name(spec.name or "")
        row: MetricRow = {
            **created_by,
            "id": service.new_id(),
            "archive_policy_name": policy,
            "resource_id": spec.resource_id,
            "name": spec.name,
            "unit": spec.definition.get("unit"),
        }
        new_rows.append(row)
    await rows.insert_all(db, METRICS, new_rows)
    return new_rows


async def attach(
    service: Service, db: Connection, resource: ResourceRow, specs: MetricSpecs
) -> None:
    """Attach named metrics to a resource, or raise Fault 400 or 409.

    Each is a new metric, or an existing one with the same creator as the resource.
    """
    user_id, project_id = resource["creator_user_id"], resource["creator_project_id"]
    created_by = CreatorColumns(creator_user_id=user_id, creator_project_id=project_id)
    new = [
        NewMetric(name, resource["id"], definition)
        for name, definition in specs.items()
        if isinstance(definition, dict)
    ]
    await create(service, db, created_by, new)
    for name, spec in specs.items():
        if isinstance(spec, dict):
            continue
        match = METRICS.c.creator_user_id == user_id, METRICS.c.creator_project_id == project_id
        row = await rows.fetch_one(db, sa.select(METRICS).where(METRICS.c.id == spec, *match))
        if row is None:
            raise no_such_metric(spec, 400)
        if (row["resource_id"], row["name"]) == (resource["id"], name):
            continue
        if await rows.first_by(db, METRICS, resource_id=resource["id"], name=name):
            raise duplicate_name(name)
        await rows.update(db, METRICS, spec, {"resource_id": resource["id"], "name": name})


async def of_resources(db: Connection, resource_ids: Iterable[str]) -> dict[str, list[MetricRow]]:
    """Return the metric rows of resources, by resource ID."""
    metrics_by_resource: dict[str, list[MetricRow]] = {}
    for row in await fetch_in_batches(db, "resource_id", list(dict.fromkeys(resource_ids))):
        metrics_by_resource.setdefault(row["resource_id"] or "", []).append(row)
    return metrics_by_resource


async def fetch_in_batches(
    db: Connection, column: Literal["id", "resource_id"], values: Sequence[str]
) -> list[MetricRow]:
    """Return the metrics whose `column` is in `values`, querying in batches."""
    metric_rows: list[MetricRow] = []
    for at in range(0, len(values), BATCH_SIZE):
        batch = values[at : at + BATCH_SIZE]
        metric_rows += await rows.filter_in(db, METRICS, column, batch, "name", "id")
    return metric_rows


async def policies_of(db: Connection, metrics: Iterable[MetricRow]) -> dict[str, ArchivePolicyRow]:
    """Return the archive policies of the metrics, by name."""
    names = sorted({row["archive_policy_name"] for row in metrics})
    policy_rows: list[ArchivePolicyRow] = []
    for at in range(0, len(names), BATCH_SIZE):
        policy_rows += await rows.filter_in(db, POLICIES, "name", names[at : at + BATCH_SIZE])
    return {row["name"]: row for row in policy_rows}


def render_metric(row: MetricRow, policy: ArchivePolicyRow | None = None) -> JsonObject:
    """Render a metric with its full policy if given, otherwise the policy's name."""
    body = {
        "id": row["id"],
        "name": row["name"],
        "unit": row["unit"],
        "resource_id": row["resource_id"],
        **creator.creator_fields(row),
    }
    if policy is None:
        return body | {"archive_policy_name": row["archive_policy_name"]}
    return body | {"archive_policy": archive_policy.render_policy(policy)}


def policy_target(row: MetricRow, resource: ResourceRow | None) -> JsonObject:
    """Return the attributes that access rules check: a metric's creator and resource project."""
    owner = None if resource is None else resource["project_id"]
    return {**creator.creator_fields(row), "resource": {"project_id": owner}}


async def delete_points(service: Service, metric_ids: Sequence[str]) -> None:
    """Delete the stored points of metrics whose rows have been deleted.

    If the meter daemon is unavailable, log a warning. The daily `sweep` deletes the points later.
    """
    try:
        for at in range(0, len(metric_ids), BATCH_SIZE):
            await service.measures.delete(metric_ids[at : at + BATCH_SIZE])
    except Unavailable as error:
        message = "deletion of the points of %d removed metrics is deferred: %s"
        log.warning(message, len(metric_ids), error)


async def sweep(service: Service) -> int:
    """Delete the points of metrics without a row, and return the number of metrics.

    Points are listed before rows are checked, which is safe because a metric's row exists before
    its first point.

    Raises:
        Unavailable: The database or the meter daemon is unavailable.
    """
    removed, after = 0, ""
    while metric_ids := await service.measures.metric_ids(after, BATCH_SIZE):
        after = metric_ids[-1]
        async with service.database.read() as db:
            existing_ids = {row["id"] for row in await fetch_in_batches(db, "id", metric_ids)}
            series_rows = await rows.filter_in(db, tables.series, "id", metric_ids)
        existing_ids |= {row["id"] for row in series_rows}
        orphaned = [metric_id for metric_id in metric_ids if metric_id not in existing_ids]
        if orphaned:
            await service.measures.delete(orphaned)
            removed += len(orphaned)
    return removed
