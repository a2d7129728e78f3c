"""PromQL calculations of the meter daemon: list selectors and evaluate queries.

Requests are plain data, and results have the format of the Prometheus API. The API process first
requests the selectors of a query. It then finds the caller's matching series and sends them with
the query.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec
import numpy as np

from ringstack.services.telemetry.aggregates.offload import run_coroutine_in_thread
from ringstack.services.telemetry.points import END_NS, START_NS, Points
from ringstack.services.telemetry.promql import query as queries
from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.evaluate import Evaluation, Query
from ringstack.services.telemetry.promql.query import Matcher, Selector, SelectorRange
from ringstack.services.telemetry.promql.range_functions import Samples
from ringstack.services.telemetry.promql.text import format_number
from ringstack.services.telemetry.promql.vector import Floats, Labels, Times, VectorRow

MS_NS = 1_000_000
STEPS_MAX = 11_000  # Same limit as in Prometheus.
READ_SERIES = 200  # Series per read call.
# Total over all selectors of a query, whose samples are in memory together.
SAMPLES_MAX = 10_000_000
VALUES_MAX = 2_000_000  # Per response.


class QueryRequest(msgspec.Struct, frozen=True):
    """A PromQL query with the series that it may read.

    `step_ms` is 0 for an instant query. `series` lists the caller's metric IDs and labels for each
    selector, in the order that `selectors` returns. `longer_ms` overrides `lookback_ms` by series
    name.
    """

    query: str
    start_ms: int
    end_ms: int
    step_ms: int = 0
    lookback_ms: int = 300_000
    series: list[list[tuple[str, dict[str, str]]]] = []
    longer_ms: dict[str, int] = {}


def _selector_ranges(query_request: QueryRequest, root: Any) -> dict[Selector, tuple[int, int]]:
    """Return each distinct selector with the time range of the samples it needs."""
    ranges: dict[Selector, tuple[int, int]] = {}
    selector_range: SelectorRange
    for selector_range in queries.selector_ranges(
        root, query_request.start_ms, query_request.end_ms, query_request.lookback_ms
    ):
        first, last = ranges.get(
            selector_range.selector, (selector_range.first_ms, selector_range.last_ms)
        )
        ranges[selector_range.selector] = (
            min(first, selector_range.first_ms),
            max(last, selector_range.last_ms),
        )
    return ranges


async def selectors(points: Points, request: Any) -> list[list[Matcher]]:
    """Return the selectors of a query, each as a list of (label, operator, value).

    Raises:
        QueryError: The query is invalid.
    """
    del points
    query_request = msgspec.convert(request, QueryRequest)
    return [
        list(selector)
        for selector in _selector_ranges(query_request, queries.parse_query(query_request.query))
    ]


async def evaluate(points: Points, request: Any) -> dict[str, Any]:
    """Evaluate a query and return `{"resultType": …, "result": …}`.

    Raises:
        QueryError: The query is invalid or exceeds a limit.
    """
    query_request = msgspec.convert(request, QueryRequest)
    root = queries.parse_query(query_request.query)
    times = _step_times(query_request)
    ranges = _selector_ranges(query_request, root)
    if len(ranges) != len(query_request.series):
        raise QueryError("series must be provided for each selector", "bad_data")
    loaded: dict[Selector, list[tuple[Labels, Samples]]] = {}
    count, query = (
        0,
        Query(
            query_request.start_ms,
            query_request.end_ms,
            query_request.lookback_ms,
            query_request.longer_ms,
        ),
    )
    for selector, series in zip(ranges, query_request.series, strict=True):
        first_ms, last_ms = ranges[selector]
        if series:
            first_ms -= (
                max(query.lookback_of(labels) for _, labels in series) - query_request.lookback_ms
            )
        loaded[selector] = await _read_samples(
            points, series, first_ms, last_ms, SAMPLES_MAX - count
        )
        count += sum(len(samples.times) for _, samples in loaded[selector])
    evaluation = Evaluation(query, loaded)
    return await run_coroutine_in_thread(
        partial(_evaluate_request, evaluation, query_request, root, times)
    )


async def _evaluate_request(
    evaluation: Evaluation, query_request: QueryRequest, root: Any, times: Times
) -> Any:
    if not query_request.step_ms and queries.is_range(root):
        windows = await evaluation.ranges(root, times)
        return _matrix_result([(labels, _window_samples(window)) for labels, window in windows])
    value = await evaluation.value(root, times)
    return _range_result(value, times) if query_request.step_ms else _instant_result(value, times)


def _step_times(query_request: QueryRequest) -> Times:
    if not query_request.step_ms:
        return np.array([query_request.start_ms], np.int64)
    if (query_request.end_ms - query_request.start_ms) // query_request.step_ms >= STEPS_MAX:
        message = (
            "exceeded maximum resolution of 11,000 points per timeseries. Try decreasing the "
            "query resolution (?step=XX)"
        )
        raise QueryError(message, "bad_data")
    return np.arange(
        query_request.start_ms, query_request.end_ms + 1, query_request.step_ms, dtype=np.int64
    )


async def _read_samples(
    points: Points,
    series: Sequence[tuple[str, dict[str, str]]],
    first_ms: int,
    last_ms: int,
    samples_left: int,
) -> list[tuple[Labels, Samples]]:
    """Read the samples of the series from `first_ms` to `last_ms`, inclusive.

    Raises:
        QueryError: There are more than `samples_left` samples.
    """
    loaded: list[tuple[Labels, Samples]] = []
    start_ns, stop_ns = max(first_ms * MS_NS, START_NS), min((last_ms + 1) * MS_NS, END_NS)
    for start in range(0, len(series), READ_SERIES):
        batch = series[start : start + READ_SERIES]
        ids = [metric_id for metric_id, _ in batch]
        read = await points.read(ids, start_ns, stop_ns)
        samples_left -= sum(len(stored_series.timestamps) for stored_series in read.values())
        if samples_left < 0:
            raise QueryError(f"the query needs more than {SAMPLES_MAX} samples: narrow the query")
        for metric_id, labels in batch:
            if metric_id in read:
                stored = read[metric_id]
                loaded.append((labels, Samples(stored.timestamps // MS_NS, stored.values)))
        await asyncio.sleep(0)
    return loaded


def _window_samples(window: Any) -> Samples:
    """Return the samples in the single window of an instant query."""
    part = slice(int(window.start[0]), int(window.end[0]))
    return Samples(window.samples.times[part], window.samples.values[part])


def _pairs(times: Times, values: Floats) -> list[tuple[float, str]]:
    return [
        (_seconds(time), format_number(value))
        for time, value in zip(times.tolist(), values.tolist(), strict=True)
    ]


def _seconds(time_ms: int) -> float:
    return time_ms // 1000 if time_ms % 1000 == 0 else time_ms / 1000


def _matrix_result(labelled_samples: Sequence[tuple[Labels, Samples]]) -> dict[str, Any]:
    if sum(len(samples.times) for _, samples in labelled_samples) > VALUES_MAX:
        raise QueryError(f"the result would have more than {VALUES_MAX} values")
    result = [
        {"metric": dict(labels), "values": _pairs(*samples)}
        for labels, samples in labelled_samples
        if len(samples.times)
    ]
    return {
        "resultType": "matrix",
        "result": sorted(result, key=lambda entry: sorted(entry["metric"].items())),
    }


def _range_result(value: Floats | str | list[VectorRow], times: Times) -> dict[str, Any]:
    if isinstance(value, str):
        message = (
            'invalid expression type "string" for range query, must be Scalar or instant Vector'
        )
        raise QueryError(message, "bad_data")
    if isinstance(value, list):
        return _matrix_result(
            [(row.labels, Samples(times[row.present], row.values[row.present])) for row in value]
        )
    return _matrix_result([({}, Samples(times, value))])


def _instant_result(value: Floats | str | list[VectorRow], times: Times) -> dict[str, Any]:
    seconds = _seconds(int(times[0]))
    if isinstance(value, str):
        return {"resultType": "string", "result": (seconds, value)}
    if isinstance(value, list):
        result = [
            {"metric": dict(row.labels), "value": (seconds, format_number(float(row.values[0])))}
            for row in value
            if row.present[0]
        ]
        return {"resultType": "vector", "result": result}
    return {"resultType": "scalar", "result": (seconds, format_number(float(value[0])))}
