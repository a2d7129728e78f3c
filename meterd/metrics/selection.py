"""Which metrics a request is about: named by their ids, or by name within resources that are searched for."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from fnmatch import filter as fitting
from typing import NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.sql.database import Connection
from core.sql.rows import Row
from meterd import tables
from meterd.metrics import filter_parser, metrics, paging, resource_history, resources
from meterd.metrics.creator import creator_of, visible
from meterd.metrics.fault import MetricFault
from meterd.metrics.operations import Reference
from meterd.metrics.paging import Page
from meterd.metrics.reading import MeasuresQuery, Referred
from meterd.metrics.resource_types import type_named
from meterd.metrics.search import FieldOf, Search
from meterd.service import Service

RESOURCES = tables.resource
RESOURCES_MAX = METRICS_MAX = 2000
GROUPS_MAX = 1000
PATTERNS_MAX = 50
UNSEEN = frozenset({"lifespan", "revision"})  # can be searched for, but no answer has them


class Named(NamedTuple):
    """Metrics by id, their policies by name and their resources by id."""

    metrics: dict[str, Row]
    policies: dict[str, Row]
    resources: dict[str, Row]

    def policy_of(self, metric: Row) -> Row:
        """The archive policy of one of the metrics."""
        return self.policies[metric["archive_policy_name"]]


async def by_ids(service: Service, call: ApiRequest, names: Sequence[str]) -> Named:
    """Those that are there. Raises 403 unless the caller may see them all."""
    async with service.database.read() as db:
        found = await metrics.in_pieces(db, "id", list(dict.fromkeys(names)))
        owners = sorted({row["resource_id"] for row in found if row["resource_id"]})
        held = {row["id"]: row for row in await resources.by_ids(db, owners)}
        for row in found:
            call.allow(None, metrics.facts(row, held.get(row["resource_id"])))
        policies = await metrics.policies_of(db, found)
    return Named({row["id"]: row for row in found}, policies, held)


async def searched(
    service: Service,
    call: ApiRequest,
    type_name: str,
    tree: object,
    groups: Sequence[str],
    *,
    during: MeasuresQuery | None = None,
) -> tuple[Row, list[Row]]:
    """A type and the resources of it that fit a query, in the order of their groups; with `during`, all that they were then. Raises 400."""
    async with service.searches.read(service.database) as db:
        kind = await type_named(db, type_name, 400)
        project = RESOURCES.c.project_id == call.identity.project_id
        own = visible(call, "search resource", RESOURCES, project)
        field_of = resources.fields_of(kind, creator_of(call.identity), service.now_us() * 1000)
        check_groups(groups, field_of)
        if isinstance(tree, str):
            tree = filter_parser.tree_of(tree)
        wanted = [own, resources.of_type(kind), Search(field_of).condition(tree, ("search",))]
        if during is not None:
            # its metrics go with a resource: who had it once does not see them any more
            still = sa.select(RESOURCES.c.id).where(own, resources.CURRENT).correlate(None)
            wanted += [resource_history.condition(during), RESOURCES.c.id.in_(still)]
        page = Page(RESOURCES_MAX + 1, None, [*groups] or list(resources.SORTS))
        history = during is not None
        found = await resources.listed(db, field_of, sa.and_(*wanted), page, history=history)
    if len(found) > RESOURCES_MAX:
        raise MetricFault(400, f"More than {RESOURCES_MAX} resources: search for fewer")
    return kind, found


async def referred(
    db: Connection, found: Sequence[Row], references: Sequence[Reference]
) -> dict[str, list[Referred]]:
    """Metrics of resources whose names fit patterns, by the resource's id. Raises 400 for too many patterns."""
    if len(references) > PATTERNS_MAX:
        raise MetricFault(400, f"More than {PATTERNS_MAX} names of metrics")
    held = await metrics.of_resources(db, (row["id"] for row in found))
    every = [one for some in held.values() for one in some]
    policies = await metrics.policies_of(db, every)
    names = {one["name"] for one in every}
    fits: dict[str, frozenset[str]] = {}
    for pattern, _ in references:
        fits[pattern] = frozenset(fitting(names, pattern))
        await asyncio.sleep(0)
    return {
        row["id"]: [
            Referred(one, policies[one["archive_policy_name"]], method, (pattern, method), row)
            for pattern, method in references
            for one in held.get(row["id"], ())
            if one["name"] in fits[pattern]
        ]
        for row in found
    }


def check_groups(names: Sequence[str], field_of: FieldOf) -> None:
    """Raises 400 for what resources do not have."""
    for name in names:
        try:
            field_of(name)
        except MetricFault:
            raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}") from None
        if name in UNSEEN:
            raise paging.invalid(f"Resources are not told apart by {name}")


def check_size(parts: Sequence[Sequence[Referred]]) -> None:
    """Raises 400 for more than one answer can be about."""
    if len(parts) > GROUPS_MAX or sum(map(len, parts)) > METRICS_MAX:
        told = f"More than {METRICS_MAX} metrics or {GROUPS_MAX} groups: search for fewer resources"
        raise MetricFault(400, told)
