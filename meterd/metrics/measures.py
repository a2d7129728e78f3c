"""Measures as clients send them, and their way to where points are kept."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from core.sql.rows import Row
from meterd.contract import Incoming
from meterd.metrics import archive_policy
from meterd.metrics.fault import wrong_value
from meterd.metrics.times import instants_ns
from meterd.metrics.validators import Path
from meterd.service import Service

MEASURES_MAX = 20_000  # in one request
BODY_BYTES_MAX = 2 << 20
AT_ONCE = 1000  # between two turns of others


class Points(NamedTuple):
    """Instants in ns since 1970 UTC and their values, as they came."""

    timestamps: list[int]
    values: list[float]


def _value(given: Any) -> float:
    found = float(given)
    if not math.isfinite(found):
        raise ValueError
    return found


class Reader:
    """Reads the measures of one request, and counts them."""

    def __init__(self, now_ns: int) -> None:
        self._now_ns = now_ns
        self._count = 0

    async def points(self, measures: Any, path: Path = ()) -> Points:
        """Measures of one metric: `[{"timestamp", "value"}, …]`. Raises 400."""
        if not isinstance(measures, list):
            raise wrong_value("unexpected measures format", path)
        self._count += len(measures)
        if self._count > MEASURES_MAX:
            raise wrong_value(f"more than {MEASURES_MAX} measures in one request", path)
        found = Points([], [])
        for at in range(0, len(measures), AT_ONCE):
            self._add(found, measures[at : at + AT_ONCE], path)
            await asyncio.sleep(0)
        return found

    def _add(self, found: Points, measures: list[Any], path: Path) -> None:
        try:
            stamps = [one["timestamp"] for one in measures]
            values = [one["value"] for one in measures]
        except (KeyError, TypeError):
            raise wrong_value("unexpected measures format", path) from None
        try:
            found.timestamps.extend(instants_ns(stamps, self._now_ns))
        except ValueError as error:
            raise wrong_value(f"unexpected timestamp '{error}'", path) from None
        try:
            found.values.extend(_value(one) for one in values)
        except (TypeError, ValueError, OverflowError):
            raise wrong_value("unexpected measures value", path) from None


async def keep(
    service: Service,
    metrics: Mapping[str, Row],
    policies: Mapping[str, Row],
    points: Mapping[str, Points],
) -> None:
    """Keep points of metrics, by their ids. Raises Unavailable and Full."""
    batch = {
        name: Incoming(*some, archive_policy.keep_s(policies[metrics[name]["archive_policy_name"]]))
        for name, some in points.items()
        if some.timestamps
    }
    if batch:
        await service.measures.write(batch)
