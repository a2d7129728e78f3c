"""What the API asks the meter daemon about samples, and what statistics come to. Pure.

Instants are nanoseconds since 1970 UTC; `stop_ns` is not included.
"""

from __future__ import annotations

from typing import NamedTuple

NEWEST, SUMMED = "samples.newest", "samples.statistics"


class Newest(NamedTuple):
    """The newest points of some metrics."""

    metric_ids: list[str]
    start_ns: int
    stop_ns: int
    limit: int


class Summed(NamedTuple):
    """Statistics of metrics, each with the number of its group. `start_ns` and `period_ns` are 0 where nobody has said them."""

    groups: dict[str, int]
    start_ns: int
    stop_ns: int
    period_ns: int


class Figures(NamedTuple):
    """Of some points. `squares`: the sum of those of their distances from their mean."""

    samples: int
    total: float
    least: float
    most: float
    squares: float
    first_ns: int
    last_ns: int
