"""Selection of a request's metrics, by ID or by name within searched resources."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from fnmatch import filter as filter_names
from typing import NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.sql.database import Connection
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import (
    filter_parser,
    metrics,
    paging,
    resource_history,
    resources,
)
from ringstack.services.telemetry.metrics.creator import creator_of, visible
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.metrics.operations import Reference
from ringstack.services.telemetry.metrics.paging import Page
from ringstack.services.telemetry.metrics.reading import MeasuresQuery, ReferencedMetric
from ringstack.services.telemetry.metrics.resource_types import require_type
from ringstack.services.telemetry.metrics.search import FieldOf, Search
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import (
    ArchivePolicyRow,
    MetricRow,
    ResourceRow,
    ResourceTypeRow,
)

RESOURCES = tables.resource
RESOURCES_MAX = METRICS_MAX = 2000
GROUPS_MAX = 1000
NAMES_PER_TURN = 200  # Matching a long name takes up to 0.1 ms.
PATTERNS_MAX = 50
SEARCH_ONLY_FIELDS = frozenset({"lifespan", "revision"})  # Not included in responses.


class SelectedMetrics(NamedTuple):
    """Selected metrics by ID, their policies by name and their resources by ID."""

    metrics: dict[str, MetricRow]
    policies: dict[str, ArchivePolicyRow]
    resources: dict[str, ResourceRow]

    def policy_of(self, metric: MetricRow) -> ArchivePolicyRow:
        """Return the archive policy of one of the metrics."""
        return self.policies[metric["archive_policy_name"]]

    def owner_of(self, metric: MetricRow) -> ResourceRow | None:
        """Return the resource of one of the metrics, or None."""
        return self.resources.get(metric["resource_id"] or "")

    def reference(self, metric: MetricRow, key: Reference) -> ReferencedMetric:
        """Return one of the metrics as the operand that `key` names."""
        return ReferencedMetric(metric, self.policy_of(metric), key)


async def by_ids(service: Service, call: ApiRequest, names: Sequence[str]) -> SelectedMetrics:
    """Load the metrics whose IDs are in `names`, with their archive policies and resources.

    Unknown IDs are skipped. Raise Fault 403 if the caller may not access one of the metrics.
    """
    async with service.database.read() as db:
        metric_rows = await metrics.fetch_in_batches(db, "id", list(dict.fromkeys(names)))
        return await authorize(db, call, metric_rows)


async def authorize(
    db: Connection, call: ApiRequest, metric_rows: Sequence[MetricRow]
) -> SelectedMetrics:
    """Load the metrics' policies and resources. Raise Fault 403 if the route's rule denies one."""
    owner_ids = sorted({row["resource_id"] for row in metric_rows if row["resource_id"]})
    owners = {row["id"]: row for row in await resources.by_ids(db, owner_ids)}
    for row in metric_rows:
        call.allow(None, metrics.policy_target(row, owners.get(row["resource_id"] or "")))
    policies = await metrics.policies_of(db, metric_rows)
    return SelectedMetrics({row["id"]: row for row in metric_rows}, policies, owners)


async def search_resources(
    service: Service,
    call: ApiRequest,
    type_name: str,
    tree: object,
    groups: Sequence[str],
    *,
    during: MeasuresQuery | None = None,
) -> tuple[ResourceTypeRow, list[ResourceRow]]:
    """Return a resource type's row and the visible resources that match the search `tree`.

    Resources are sorted by the attributes in `groups`. If `during` is set, the result has every
    revision in that query's time range instead of only the current revisions. An invalid or too
    broad search raises Fault 400.
    """
    async with service.searches.read(service.database) as db:
        kind = await require_type(db, type_name, 400)
        project = RESOURCES.c.project_id == call.identity.project_id
        is_visible = visible(call, "search resource", RESOURCES, project)
        field_of = resources.fields_of(kind, creator_of(call.identity), service.now_us() * 1000)
        check_groups(groups, field_of)
        if isinstance(tree, str):
            tree = filter_parser.parse_filter(tree)
        matches = Search(field_of).condition(tree, ("search",))
        conditions = [is_visible, resources.of_type(kind), matches]
        if during is not None:
            # Metrics move with their resource, so a former owner must no longer see them.
            current = sa.select(RESOURCES.c.id).where(is_visible, resources.CURRENT).correlate(None)
            conditions += [resource_history.condition(during), RESOURCES.c.id.in_(current)]
        page = Page(RESOURCES_MAX + 1, None, [*groups] or list(resources.SORTS))
        history = during is not None
        resource_rows = await resources.list_page(
            db, field_of, sa.and_(*conditions), page, history=history
        )
    if len(resource_rows) > RESOURCES_MAX:
        raise MetricFault(400, f"More than {RESOURCES_MAX} resources: narrow the search")
    return kind, resource_rows


async def referenced_metrics(
    db: Connection, resource_rows: Sequence[ResourceRow], references: Sequence[Reference]
) -> dict[str, list[ReferencedMetric]]:
    """Return the metrics whose names match the references, by resource ID.

    Raises:
        Fault: 400 if there are too many patterns.
    """
    if len(references) > PATTERNS_MAX:
        raise MetricFault(400, f"More than {PATTERNS_MAX} metric names")
    metrics_by_resource = await metrics.of_resources(db, (row["id"] for row in resource_rows))
    all_metrics = [metric for owned in metrics_by_resource.values() for metric in owned]
    policies = await metrics.policies_of(db, all_metrics)
    names = list({metric_row["name"] or "" for metric_row in all_metrics})
    names_by_pattern: dict[str, set[str]] = {pattern: set() for pattern, _ in references}
    for pattern, matching in names_by_pattern.items():
        for start in range(0, len(names), NAMES_PER_TURN):
            matching.update(filter_names(names[start : start + NAMES_PER_TURN], pattern))
            await asyncio.sleep(0)
    return {
        row["id"]: [
            ReferencedMetric(metric, policies[metric["archive_policy_name"]], (name, method), row)
            for name, method in references
            for metric in metrics_by_resource.get(row["id"], ())
            if metric["name"] in names_by_pattern[name]
        ]
        for row in resource_rows
    }


def check_groups(names: Sequence[str], field_of: FieldOf) -> None:
    """Raise Fault 400 for a group-by attribute that resources do not expose."""
    for name in names:
        resources.sort_column(field_of, name)
        if name in SEARCH_ONLY_FIELDS:
            raise paging.invalid(f"Resources cannot be grouped by {name}")


def check_size(parts: Sequence[Sequence[ReferencedMetric]]) -> None:
    """Raise Fault 400 if there are too many groups or metrics for one response."""
    if len(parts) > GROUPS_MAX or sum(map(len, parts)) > METRICS_MAX:
        limits = f"{METRICS_MAX} metrics or {GROUPS_MAX} groups"
        raise MetricFault(400, f"More than {limits}: search for fewer resources")
