"""Parsing and storage of the measures that clients submit."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.metrics import archive_policy
from ringstack.services.telemetry.metrics.fault import invalid_value
from ringstack.services.telemetry.metrics.times import parse_timestamps
from ringstack.services.telemetry.metrics.validators import Path
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.metric import ArchivePolicyRow, MetricRow

MEASURES_MAX = 20_000  # Per request.
BODY_BYTES_MAX = 2 << 20
BATCH_SIZE = 1000  # Measures parsed between yields to the event loop.


class Points(NamedTuple):
    """Timestamps in nanoseconds since 1970 UTC and their values, in request order."""

    timestamps: list[int]
    values: list[float]


def _value(raw: Any) -> float:
    number = float(raw)
    if not math.isfinite(number):
        raise ValueError
    return number


class MeasuresParser:
    """Parser of one request's measures that enforces the total limit."""

    def __init__(self, now_ns: int) -> None:
        self._now_ns = now_ns
        self._count = 0

    async def parse(self, measures: Any, path: Path = ()) -> Points:
        """Parse one metric's `[{"timestamp", "value"}, …]`, or raise Fault 400."""
        if not isinstance(measures, list):
            raise invalid_value("unexpected measures format", path)
        self._count += len(measures)
        if self._count > MEASURES_MAX:
            raise invalid_value(f"more than {MEASURES_MAX} measures in one request", path)
        parsed = Points([], [])
        for at in range(0, len(measures), BATCH_SIZE):
            self._add(parsed, measures[at : at + BATCH_SIZE], path)
            await asyncio.sleep(0)
        return parsed

    def _add(self, parsed: Points, measures: list[Any], path: Path) -> None:
        try:
            timestamps = [measure["timestamp"] for measure in measures]
            values = [measure["value"] for measure in measures]
        except (KeyError, TypeError):
            raise invalid_value("unexpected measures format", path) from None
        try:
            parsed.timestamps.extend(parse_timestamps(timestamps, self._now_ns))
        except ValueError as error:
            raise invalid_value(f"unexpected timestamp '{error}'", path) from None
        try:
            parsed.values.extend(_value(raw_value) for raw_value in values)
        except (TypeError, ValueError, OverflowError):
            raise invalid_value("unexpected measures value", path) from None


async def store_points(
    service: Service,
    metrics: Mapping[str, MetricRow],
    policies: Mapping[str, ArchivePolicyRow],
    points: Mapping[str, Points],
) -> None:
    """Store points by metric ID, or raise Unavailable or Full."""
    batch = {
        name: Incoming(
            *metric_points,
            archive_policy.retention_s(policies[metrics[name]["archive_policy_name"]]),
        )
        for name, metric_points in points.items()
        if metric_points.timestamps
    }
    if batch:
        await service.measures.write(batch)
