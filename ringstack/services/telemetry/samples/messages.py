"""Messages between the samples API and the meter daemon. Pure.

Timestamps are nanoseconds since 1970 UTC, and `stop_ns` is exclusive.
"""

from __future__ import annotations

from typing import NamedTuple

NEWEST, STATISTICS = "samples.newest", "samples.statistics"


class NewestRequest(NamedTuple):
    """A request for the newest points of a set of metrics."""

    metric_ids: list[str]
    start_ns: int
    stop_ns: int
    limit: int


class StatisticsRequest(NamedTuple):
    """A request for statistics.

    `groups` maps each metric ID to its group number. `start_ns` and `period_ns` are 0 if the client
    did not specify them.
    """

    groups: dict[str, int]
    start_ns: int
    stop_ns: int
    period_ns: int


class PointStatistics(NamedTuple):
    """Summary statistics of a set of points.

    `squares` is the sum of the squared deviations from the mean.
    """

    samples: int
    total: float
    minimum: float
    maximum: float
    squares: float
    first_ns: int
    last_ns: int
