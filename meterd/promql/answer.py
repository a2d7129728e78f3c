"""PromQL as the meter daemon answers it: which selectors a query has, and its result in the form of Prometheus's API.

Requests are plain data. The API process asks for the selectors first, finds the series of its caller that match, and sends them along.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec
import numpy as np

from meterd.aggregates.offload import turns_aside
from meterd.points import END_NS, START_NS, Points
from meterd.promql import query as queries
from meterd.promql.errors import QueryRefused
from meterd.promql.evaluate import Evaluation, Query
from meterd.promql.query import Matcher, Selector, SelectorRange
from meterd.promql.range_functions import Samples
from meterd.promql.text import number_text
from meterd.promql.vector import Floats, Labels, Row, Times

MS_NS = 1_000_000
STEPS_MAX = 11_000  # as in Prometheus
READ_SERIES = 200  # at once
SAMPLES_MAX = 10_000_000  # of all selectors of a query together, which are in memory at once
VALUES_MAX = 2_000_000  # in one answer


class QueryRequest(msgspec.Struct, frozen=True):
    """A query. `step_ms` is 0 for one moment. `series`: of each selector, in the order of `selectors`, the caller's metrics with their labels.

    `longer_ms` stands for `lookback_ms` with series of some names.
    """

    query: str
    start_ms: int
    end_ms: int
    step_ms: int = 0
    lookback_ms: int = 300_000
    series: list[list[tuple[str, dict[str, str]]]] = []
    longer_ms: dict[str, int] = {}


def _needs(asked: QueryRequest, root: Any) -> dict[Selector, tuple[int, int]]:
    """Each selector once, with the times between which its samples are needed."""
    found: dict[Selector, tuple[int, int]] = {}
    need: SelectorRange
    for need in queries.needs(root, asked.start_ms, asked.end_ms, asked.lookback_ms):
        first, last = found.get(need.selector, (need.first_ms, need.last_ms))
        found[need.selector] = (min(first, need.first_ms), max(last, need.last_ms))
    return found


async def selectors(points: Points, request: Any) -> list[list[Matcher]]:
    """What a query selects: lists of (label, operator, value). Raises QueryRefused."""
    del points
    asked = msgspec.convert(request, QueryRequest)
    return [list(selector) for selector in _needs(asked, queries.parsed(asked.query))]


async def evaluate(points: Points, request: Any) -> dict[str, Any]:
    """`{"resultType": …, "result": …}`. Raises QueryRefused."""
    asked = msgspec.convert(request, QueryRequest)
    root = queries.parsed(asked.query)
    times = _times(asked)
    needs = _needs(asked, root)
    if len(needs) != len(asked.series):
        raise QueryRefused("the series of each selector have to be given", "bad_data")
    held: dict[Selector, list[tuple[Labels, Samples]]] = {}
    count, query = 0, Query(asked.start_ms, asked.end_ms, asked.lookback_ms, asked.longer_ms)
    for selector, series in zip(needs, asked.series, strict=True):
        first_ms, last_ms = needs[selector]
        if series:
            first_ms -= max(query.lookback_of(labels) for _, labels in series) - asked.lookback_ms
        held[selector] = await _read(points, series, first_ms, last_ms, SAMPLES_MAX - count)
        count += sum(len(samples.times) for _, samples in held[selector])
    evaluation = Evaluation(query, held)
    return await turns_aside(partial(_answered, evaluation, asked, root, times))


async def _answered(evaluation: Evaluation, asked: QueryRequest, root: Any, times: Times) -> Any:
    if not asked.step_ms and queries.is_range(root):
        found = await evaluation.ranges(root, times)
        return _matrix([(labels, _within(window)) for labels, window in found])
    value = await evaluation.value(root, times)
    return _range(value, times) if asked.step_ms else _moment(value, times)


def _times(asked: QueryRequest) -> Times:
    if not asked.step_ms:
        return np.array([asked.start_ms], np.int64)
    if (asked.end_ms - asked.start_ms) // asked.step_ms >= STEPS_MAX:
        message = "exceeded maximum resolution of 11,000 points per timeseries. Try decreasing the query resolution (?step=XX)"
        raise QueryRefused(message, "bad_data")
    return np.arange(asked.start_ms, asked.end_ms + 1, asked.step_ms, dtype=np.int64)


async def _read(
    points: Points,
    series: Sequence[tuple[str, dict[str, str]]],
    first_ms: int,
    last_ms: int,
    most: int,
) -> list[tuple[Labels, Samples]]:
    """Samples of series between two times. Raises QueryRefused for more than `most`."""
    found: list[tuple[Labels, Samples]] = []
    start_ns, stop_ns = max(first_ms * MS_NS, START_NS), min((last_ms + 1) * MS_NS, END_NS)
    for start in range(0, len(series), READ_SERIES):
        some = series[start : start + READ_SERIES]
        ids = [metric_id for metric_id, _ in some]
        read = await points.read(ids, start_ns, stop_ns)
        most -= sum(len(one.timestamps) for one in read.values())
        if most < 0:
            raise QueryRefused(f"the query needs more than {SAMPLES_MAX} samples: ask for less")
        for metric_id, labels in some:
            if metric_id in read:
                held = read[metric_id]
                found.append((labels, Samples(held.timestamps // MS_NS, held.values)))
        await asyncio.sleep(0)
    return found


def _within(window: Any) -> Samples:
    """The samples of the only window of a query for one moment."""
    part = slice(int(window.start[0]), int(window.end[0]))
    return Samples(window.samples.times[part], window.samples.values[part])


def _pairs(times: Times, values: Floats) -> list[tuple[float, str]]:
    return [
        (_seconds(time), number_text(value))
        for time, value in zip(times.tolist(), values.tolist(), strict=True)
    ]


def _seconds(time_ms: int) -> float:
    return time_ms // 1000 if time_ms % 1000 == 0 else time_ms / 1000


def _matrix(found: Sequence[tuple[Labels, Samples]]) -> dict[str, Any]:
    if sum(len(samples.times) for _, samples in found) > VALUES_MAX:
        raise QueryRefused(f"the answer would have more than {VALUES_MAX} values")
    result = [
        {"metric": dict(labels), "values": _pairs(*samples)}
        for labels, samples in found
        if len(samples.times)
    ]
    return {
        "resultType": "matrix",
        "result": sorted(result, key=lambda one: sorted(one["metric"].items())),
    }


def _range(value: Floats | str | list[Row], times: Times) -> dict[str, Any]:
    if isinstance(value, str):
        message = (
            'invalid expression type "string" for range query, must be Scalar or instant Vector'
        )
        raise QueryRefused(message, "bad_data")
    if isinstance(value, list):
        return _matrix(
            [(row.labels, Samples(times[row.present], row.values[row.present])) for row in value]
        )
    return _matrix([({}, Samples(times, value))])


def _moment(value: Floats | str | list[Row], times: Times) -> dict[str, Any]:
    seconds = _seconds(int(times[0]))
    if isinstance(value, str):
        return {"resultType": "string", "result": (seconds, value)}
    if isinstance(value, list):
        result = [
            {"metric": dict(row.labels), "value": (seconds, number_text(float(row.values[0])))}
            for row in value
            if row.present[0]
        ]
        return {"resultType": "vector", "result": result}
    return {"resultType": "scalar", "result": (seconds, number_text(float(value[0])))}
