"""Registry of the meter daemon's calculations, which exchange msgpack data.

A calculation may be slow, so it runs in the daemon and never in the API process. It must yield to
other tasks with `await asyncio.sleep(0)` between metrics.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from ringstack.services.telemetry.aggregates import queries
from ringstack.services.telemetry.points import Points
from ringstack.services.telemetry.promql import presence
from ringstack.services.telemetry.promql import results as promql
from ringstack.services.telemetry.samples import calculation as samples

Calculation = Callable[[Points, Any], Awaitable[Any]]

CALCULATIONS: dict[str, Calculation] = {
    "prometheus.query": promql.evaluate,
    "prometheus.present": presence.present,
    "prometheus.selectors": promql.selectors,
    "metric.measures": queries.measures,
    "metric.aggregates": queries.aggregates,
    "metric.history": queries.history,
    "metric.search": queries.search_values,
    "samples.newest": samples.newest,
    "samples.statistics": samples.statistics,
}
