"""PromQL queries and calculations for the request charts of the whole cloud. Pure.

The source is the histogram `ringstack_request_seconds`, which each node stores once a minute.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from ringstack.dashboard.charts.time_series import Point

# A console page is omitted, because its API calls are counted.
COUNTS = 'ringstack_request_seconds_count{api!="console"}'
BUCKETS = 'ringstack_request_seconds_bucket{api!="console"}'
OBJECT_APIS = frozenset({"s3", "swift"})
PERCENTILES = (50, 95, 99)
# Processes that have run before but missed the previous scrape. Their counters hold old requests.
RESUMED = "last_over_time(ringstack_process_up[1d] offset 1m) unless ringstack_process_up offset 1m"

LabelledPoints = Iterable[tuple[Mapping[str, str], Sequence[Point]]]


def _per_minute(counter: str) -> str:
    """Return an expression for a counter's increase between its last two scrapes.

    A series first appears with a nonzero value, which `rate` and `irate` ignore. That would hide
    the first server errors of a process, and the first minute of a new cloud.
    """
    first_value = f"({counter} unless {counter} offset 1m) unless on (node, process) ({RESUMED})"
    return f"60 * irate({counter}[150s]) or ({first_value})"


def count_query(step_s: int) -> str:
    """Return a query for the requests per minute, by API and status class."""
    query = f"sum by (api, status) ({_per_minute(COUNTS)})"
    if step_s <= 60:
        return query
    return f"sum_over_time(({query})[{1000 * step_s - 1}ms:1m]) / {step_s / 60:g}"


def latency_query(step_s: int) -> str:
    """Return a query for the cumulative latency histogram of each step."""
    rates = _per_minute(BUCKETS) if step_s <= 60 else f"rate({BUCKETS}[{step_s + 60}s])"
    return f"sum by (le) ({rates})"


def request_lines(results: LabelledPoints) -> dict[str, list[Point]]:
    """Add up the results of `count_query` as the lines "objects", "other", "4xx" and "5xx".

    Each line is 0 at times when only other lines have requests.
    """
    totals: dict[float, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for labels, points in results:
        for time_s, value in points:
            totals[time_s]["objects" if labels.get("api") in OBJECT_APIS else "other"] += value
            totals[time_s][labels.get("status", "")] += value
    return {
        line: [(time_s, totals[time_s][line]) for time_s in sorted(totals)]
        for line in ("objects", "other", "4xx", "5xx")
    }


def latency_lines(results: LabelledPoints) -> dict[str, list[Point]]:
    """Convert the results of `latency_query` to the lines "p50", "p95" and "p99", in seconds.

    Three `histogram_quantile` queries would read the same buckets three times.
    """
    histograms: dict[float, list[tuple[float, float]]] = defaultdict(list)
    for labels, points in results:
        for time_s, count in points:
            histograms[time_s].append((_bound_s(labels), count))
    return {
        f"p{percent}": [
            (time_s, quantile(percent / 100, sorted(buckets)))
            for time_s, buckets in sorted(histograms.items())
            if max(buckets)[1] > 0
        ]
        for percent in PERCENTILES
    }


def _bound_s(labels: Mapping[str, str]) -> float:
    try:
        return float(labels.get("le", "inf"))
    except ValueError:  # A client has written a series of the same name.
        return math.inf


def quantile(share: float, buckets: Sequence[tuple[float, float]]) -> float:
    """Interpolate a quantile in sorted (upper bound, cumulative count) pairs, as Prometheus does.

    A quantile in the unbounded bucket is the highest finite bound.
    """
    rank, lower_bound, lower_count = share * buckets[-1][1], 0.0, 0.0
    for bound, count in buckets:
        if bound == math.inf:
            break
        if count >= rank:
            return lower_bound + (bound - lower_bound) * (rank - lower_count) / (
                count - lower_count
            )
        lower_bound, lower_count = bound, count
    return lower_bound
