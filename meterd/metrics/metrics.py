"""Rows of metrics: made, found, removed. Removing a row comes first, then its points; what a crash leaves between is swept.

Whoever writes points for a metric needs a row here first: points without one are removed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.errors import Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd import tables
from meterd.metrics import archive_policy, creator
from meterd.metrics.archive_policies import no_such_policy, policy_for, rules_in_order
from meterd.metrics.fault import MetricFault, wrong_value
from meterd.metrics.validators import Check, Path, fields, mapping, text, uuid_text
from meterd.service import Service

POLICIES = tables.archive_policy
METRICS = tables.metric

log = logging.getLogger("ringstack.metrics")

AT_ONCE = 500
METRICS_MAX = 200  # of one resource in one request


def metric_name(value: Any, path: Path = ()) -> str:
    """The name of a metric."""
    found: str = text(255)(value, path)
    if "/" in found:
        raise wrong_value("'/' is not supported in metric name", path)
    return found


DEFINITION: Mapping[str, Check] = {"archive_policy_name": text(), "unit": text(31)}


def _wanted(value: Any, path: Path) -> str | Row:
    """A metric that is there already, by its id, or the definition of a new one."""
    if isinstance(value, dict):
        found: Row = fields({**DEFINITION, "name": metric_name})(value, path)
        if found.pop("name", path[-1]) != path[-1]:
            raise wrong_value("a metric is named as its resource calls it", (*path, "name"))
        return found
    name = uuid_text(value)
    if name is None:
        raise wrong_value("expected a dictionary", path)
    return name


BY_NAME = mapping(metric_name, _wanted, METRICS_MAX)


def no_such_metric(name: object, status: int = 404) -> MetricFault:
    """The refusal of a name or an id."""
    return MetricFault(status, f"Metric {name} does not exist")


def already(name: str, status: int = 409) -> MetricFault:
    """The refusal of a second metric with the same name."""
    return MetricFault(status, f"Named metric {name} already exists")


class New(NamedTuple):
    """A metric that is to be made."""

    name: str | None
    resource_id: str | None
    definition: Row  # `archive_policy_name` and `unit`, if they are given


async def create(
    service: Service, db: Connection, made_by: Row, wanted: Sequence[New]
) -> list[Row]:
    """Keep metrics. Raises 400 when one has no archive policy, 409 when its resource has one of that name."""
    given = {one.definition.get("archive_policy_name") for one in wanted}
    rules = await rules_in_order(db) if None in given else []
    policies = [
        one.definition.get("archive_policy_name") or policy_for(rules, one.name) for one in wanted
    ]
    known = {
        row["name"] for row in await rows.filter_in(db, POLICIES, "name", sorted(set(policies)))
    }
    held = await of_resources(db, [one.resource_id for one in wanted if one.resource_id])
    taken = {(owner, row["name"]) for owner, several in held.items() for row in several}
    made = []
    for one, policy in zip(wanted, policies, strict=True):
        if policy not in known:
            raise no_such_policy(policy)
        if (one.resource_id, one.name) in taken:
            raise already(one.name or "")
        row = {
            **made_by,
            "id": service.new_id(),
            "archive_policy_name": policy,
            "resource_id": one.resource_id,
            "name": one.name,
            "unit": one.definition.get("unit"),
        }
        made.append(row)
    await rows.insert_all(db, METRICS, made)
    return made


async def _is_taken(db: Connection, resource_id: str, name: str) -> bool:
    same = (METRICS.c.resource_id == resource_id, METRICS.c.name == name)
    return await rows.count(db, METRICS, *same) > 0


async def attach(
    service: Service, db: Connection, resource: Row, wanted: Mapping[str, str | Row]
) -> None:
    """Give a resource metrics by name: new ones, or such that its creator has made. Raises 400 and 409."""
    made_by = {name: resource[name] for name in ("creator_user_id", "creator_project_id")}
    new = [New(name, resource["id"], one) for name, one in wanted.items() if isinstance(one, dict)]
    await create(service, db, made_by, new)
    for name, one in wanted.items():
        if isinstance(one, dict):
            continue
        same = [METRICS.c[column] == value for column, value in made_by.items()]
        row = await rows.fetch_one(db, sa.select(METRICS).where(METRICS.c.id == one, *same))
        if row is None:
            raise no_such_metric(one, 400)
        if (row["resource_id"], row["name"]) == (resource["id"], name):
            continue
        if await _is_taken(db, resource["id"], name):
            raise already(name)
        await rows.update(db, METRICS, one, {"resource_id": resource["id"], "name": name})


async def of_resources(db: Connection, resource_ids: Iterable[str]) -> dict[str, list[Row]]:
    """Metrics of resources, by the resource's id."""
    found: dict[str, list[Row]] = {}
    for row in await in_pieces(db, "resource_id", list(dict.fromkeys(resource_ids))):
        found.setdefault(row["resource_id"], []).append(row)
    return found


async def in_pieces(db: Connection, column: str, values: Sequence[str]) -> list[Row]:
    """Metrics with one of many values in a column."""
    found: list[Row] = []
    for at in range(0, len(values), AT_ONCE):
        found += await rows.filter_in(db, METRICS, column, values[at : at + AT_ONCE], "name", "id")
    return found


async def policies_of(db: Connection, metrics: Iterable[Row]) -> dict[str, Row]:
    """Archive policies of metrics, by name."""
    names = sorted({row["archive_policy_name"] for row in metrics})
    found: list[Row] = []
    for at in range(0, len(names), AT_ONCE):
        found += await rows.filter_in(db, POLICIES, "name", names[at : at + AT_ONCE])
    return {row["name"]: row for row in found}


def shown(row: Row, policy: Row | None = None) -> dict[str, Any]:
    """A metric as clients read it, with its whole policy or the policy's name."""
    found = {
        **{name: row[name] for name in ("id", "name", "unit", "resource_id")},
        **creator.told(row),
    }
    if policy is None:
        return found | {"archive_policy_name": row["archive_policy_name"]}
    return found | {"archive_policy": archive_policy.shown(policy)}


def facts(row: Row, resource: Row | None) -> dict[str, Any]:
    """What policy rules ask of a metric."""
    owner = None if resource is None else resource["project_id"]
    return {**creator.told(row), "resource": {"project_id": owner}}


async def forget(service: Service, metric_ids: Sequence[str]) -> None:
    """Remove the points of metrics whose rows are gone. When that fails now, the sweep does it."""
    try:
        for at in range(0, len(metric_ids), AT_ONCE):
            await service.measures.forget(metric_ids[at : at + AT_ONCE])
    except Unavailable as error:
        log.warning("points of %d removed metrics stay for a while: %s", len(metric_ids), error)


async def sweep(service: Service) -> int:
    """Remove points of metrics that have no row; returns of how many. Raises Unavailable.

    Points are looked for before rows: a metric's row is there before its first point.
    """
    removed, after = 0, ""
    while metric_ids := await service.measures.metric_ids(after, AT_ONCE):
        after = metric_ids[-1]
        async with service.database.read() as db:
            known = {row["id"] for row in await in_pieces(db, "id", metric_ids)}
            known |= {
                row["id"] for row in await rows.filter_in(db, tables.series, "id", metric_ids)
            }
        lost = [one for one in metric_ids if one not in known]
        if lost:
            await service.measures.forget(lost)
            removed += len(lost)
    return removed
