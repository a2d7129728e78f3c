"""Grouping of resource revisions into the intervals spent in each group. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import sqlalchemy as sa

from core.json_types import JsonObject
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics.reading import MeasuresQuery
from ringstack.services.telemetry.tables.metric import ResourceRow

RESOURCES = tables.resource


class GroupInterval(NamedTuple):
    """Period during which a resource belonged to one group of a `groupby` query.

    Times are nanoseconds since 1970 UTC. None means unbounded on that side.
    """

    resource_id: str
    start: int | None
    stop: int | None


def condition(options: MeasuresQuery) -> sa.ColumnElement[bool]:
    """Return the SQL condition for resource revisions that overlap the query's time range.

    If the query lacks a start or a stop time, the condition matches every revision.
    """
    if options.start is None or options.stop is None:
        return sa.true()
    end = RESOURCES.c.revision_end_us
    still_current = sa.or_(end.is_(None), end >= options.start // 1000)
    return sa.and_(RESOURCES.c.revision_start_us < options.stop // 1000, still_current)


def group_intervals(
    revision_rows: Sequence[ResourceRow],
    revision_views: Sequence[JsonObject],
    names: Sequence[str],
    options: MeasuresQuery,
) -> list[tuple[JsonObject, list[GroupInterval]]]:
    """Return the periods during which resources had each combination of attribute values.

    `names` lists the attributes to group by. Each result is (attribute values, periods). A
    resource's first period extends back to the start of the query, because measures can predate the
    resource's first revision.
    """
    order = sorted(
        range(len(revision_rows)),
        key=lambda at: (revision_rows[at]["id"], revision_rows[at]["revision"]),
    )
    groups: dict[str, tuple[JsonObject, list[GroupInterval]]] = {}
    last = ""
    for at in order:
        row = revision_rows[at]
        group = {name: revision_views[at][name] for name in names}
        start = options.start
        if row["id"] == last:
            start = max(row["revision_start_us"] * 1000, options.start or 0)
        last, stop = row["id"], options.stop
        if row["revision_end_us"] is not None:
            stop = min(row["revision_end_us"] * 1000, stop or row["revision_end_us"] * 1000)
        _, intervals = groups.setdefault(repr(group), (group, []))
        if intervals and intervals[-1].resource_id == row["id"] and intervals[-1].stop == start:
            intervals[-1] = intervals[-1]._replace(stop=stop)
        else:
            intervals.append(GroupInterval(row["id"], start, stop))
    return [groups[key] for key in sorted(groups)]
