"""Resources as they were: for how long each was in which group. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.sql.rows import Row
from meterd import tables
from meterd.metrics.reading import MeasuresQuery

RESOURCES = tables.resource


class GroupInterval(NamedTuple):
    """A resource between two instants in ns; without one, as long as it has measures."""

    resource_id: str
    start: int | None
    stop: int | None


def condition(about: MeasuresQuery) -> sa.ColumnElement[bool]:
    """What resources were at some time of a request; all that they ever were if it names no time."""
    if about.start is None or about.stop is None:
        return sa.true()
    end = RESOURCES.c.revision_end_us
    lasted = sa.or_(end.is_(None), end >= about.start // 1000)
    return sa.and_(RESOURCES.c.revision_start_us < about.stop // 1000, lasted)


def grouped(
    found: Sequence[Row], shown: Sequence[Row], names: Sequence[str], about: MeasuresQuery
) -> list[tuple[dict[str, Any], list[GroupInterval]]]:
    """Stints of resources by the values that they had in some attributes.

    The first of each goes back to the beginning: measures may be older than what is known of their resource.
    """
    order = sorted(range(len(found)), key=lambda at: (found[at]["id"], found[at]["revision"]))
    groups: dict[str, tuple[dict[str, Any], list[GroupInterval]]] = {}
    last = ""
    for at in order:
        row = found[at]
        group = {name: shown[at][name] for name in names}
        start = about.start
        if row["id"] == last:
            start = max(row["revision_start_us"] * 1000, about.start or 0)
        last, stop = row["id"], about.stop
        if row["revision_end_us"] is not None:
            stop = min(row["revision_end_us"] * 1000, stop or row["revision_end_us"] * 1000)
        _, several = groups.setdefault(repr(group), (group, []))
        if several and several[-1].resource_id == row["id"] and several[-1].stop == start:
            several[-1] = several[-1]._replace(stop=stop)
        else:
            several.append(GroupInterval(row["id"], start, stop))
    return [groups[key] for key in sorted(groups)]
