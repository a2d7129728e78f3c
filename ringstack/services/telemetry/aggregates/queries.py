"""Metric API calculations, which return JSON that the API process forwards as is.

A request includes each metric's granularities and timespans, because the daemon has no access to
the archive policies in SQL. Large results are counted before they are built, and calculations yield
to other tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from core.errors import Refused
from ringstack.services.telemetry.aggregates.buckets import Step, aggregate_series, start
from ringstack.services.telemetry.aggregates.grid import (
    FILLS_THAT_DROP_GAPS,
    Fill,
    build_grid,
    trim_to_overlap,
)
from ringstack.services.telemetry.aggregates.offload import (
    CancelCheck,
    run_cancellable,
    run_in_thread,
)
from ringstack.services.telemetry.aggregates.operations import (
    SECOND_NS,
    Grid,
    Unaggregable,
    evaluate,
)
from ringstack.services.telemetry.aggregates.predicate import evaluate_predicate
from ringstack.services.telemetry.aggregates.reading import ReadRequest, Window, aggregate_metrics
from ringstack.services.telemetry.points import Points, Series

ROWS_PER_CHUNK = 5000
RESPONSE_VALUES_MAX = 500_000
YEAR_NS = 366 * 86_400 * 1_000_000_000


class MetricQuery(msgspec.Struct):
    """Query for one metric.

    `spans` maps each granularity to its timespan, in nanoseconds. `key` is the name by which
    operations refer to the metric.
    """

    id: str
    method: str
    spans: dict[int, int | None]
    key: tuple[str, str] = ("", "")


class MeasuresRequest(msgspec.Struct):
    """Request for one metric's measures at each granularity, coarsest first.

    If `resample` is set, `metric` must specify one granularity, and the measures are aggregated
    again with `resample` as the new step.
    """

    metric: MetricQuery
    start: int | None = None
    stop: int | None = None
    resample: int | str | None = None


class Job(msgspec.Struct):
    """Request to evaluate operations on metrics.

    Without a `fill`, `overlap` is the percentage of timestamps that all metrics must share.
    """

    metrics: list[MetricQuery]
    operations: Any
    start: int | None = None
    stop: int | None = None
    overlap: float = 100.0
    fill: float | str | None = None


class ValueSearch(msgspec.Struct):
    """Request for the values of metrics that match a query."""

    metrics: list[MetricQuery]
    query: Any
    start: int | None = None
    stop: int | None = None


def _step_for_json(step: Step) -> float | str:
    return step if isinstance(step, str) else step / SECOND_NS


def check_length(count: int) -> None:
    """Raise Refused if a response would contain too many values."""
    if count > RESPONSE_VALUES_MAX:
        advice = "request a shorter time range or a coarser granularity"
        raise Refused("TooMany", f"More than {RESPONSE_VALUES_MAX} measures: {advice}")


async def encode_series(series: Sequence[tuple[Step, NDArray[np.int64], Any]]) -> bytes:
    """Encode series as JSON `[[timestamp, step in seconds, value], …]`; NaN is null."""
    parts: list[bytes] = []
    check_length(sum(len(times) for _, times, _ in series))
    for step, times, values in series:
        json_step = _step_for_json(step)
        for at in range(0, len(times), ROWS_PER_CHUNK):
            batch = slice(at, at + ROWS_PER_CHUNK)
            texts = np.datetime_as_string(times[batch].astype("datetime64[ns]"), unit="s")
            numbers = np.asarray(values[batch], np.float64).tolist()
            rows = [
                (f"{text}+00:00", json_step, number)
                for text, number in zip(texts, numbers, strict=True)
            ]
            parts.append(msgspec.json.encode(rows)[1:-1])
            await asyncio.sleep(0)
    return b"[" + b",".join(parts) + b"]"


async def _read_series(
    points: Points, metric: MetricQuery, window: Window
) -> list[tuple[int, Series]]:
    """Read a metric at each of its granularities, coarsest first."""
    series_by_step = []
    for step in sorted(metric.spans, reverse=True):
        reads = [ReadRequest(metric.id, metric.method, metric.spans[step])]
        (series,) = await aggregate_metrics(points, reads, step, window)
        series_by_step.append((step, series))
    return series_by_step


async def measures(points: Points, request: Any) -> bytes:
    """Return one metric's measures as JSON, resampled if requested."""
    query = msgspec.convert(request, MeasuresRequest, strict=False)
    if query.resample is None:
        series_by_step = await _read_series(points, query.metric, Window(query.start, query.stop))
        return await encode_series([(step, *series) for step, series in series_by_step])
    step = query.resample
    if isinstance(step, str) and query.metric.method.startswith("rate:"):
        raise Refused("Resample", "A rate cannot be resampled to a calendar granularity")
    begin = None if query.start is None else start(query.start, step)
    end = query.stop
    if end is not None:  # Extend the window so that the last step is complete.
        end = start(end - 1, step) + (YEAR_NS if isinstance(step, str) else step)
    ((_, source_series),) = await _read_series(points, query.metric, Window(begin, end))
    times, values = await run_in_thread(
        len(source_series.timestamps), aggregate_series, source_series, step, query.metric.method
    )
    stop = np.iinfo(np.int64).max if query.stop is None else query.stop
    in_range = slice(*np.searchsorted(times, (begin or 0, stop)))
    return await encode_series([(step, times[in_range], values[in_range])])


async def _evaluate_job(points: Points, job: Job) -> list[Grid]:
    """Evaluate a job's operations at each granularity that its metrics share."""
    grids = []
    fill: Fill = float(job.fill) if isinstance(job.fill, int) else job.fill
    for step in sorted(job.metrics[0].spans, reverse=True):
        reads = [
            ReadRequest(metric.id, metric.method, metric.spans[step]) for metric in job.metrics
        ]
        series_list = await aggregate_metrics(points, reads, step, Window(job.start, job.stop))
        grids.append(await run_cancellable(partial(_evaluate_grid, series_list, step, fill, job)))
    return grids


def _evaluate_grid(
    series_list: Sequence[Series], step: int, fill: Fill, job: Job, check_cancelled: CancelCheck
) -> Grid:
    """Align the series in a grid and evaluate the job's operations on it.

    Evaluation can be slow even for a small grid, so it calls `check_cancelled` between operations.
    """
    grid = build_grid(series_list, step, fill)
    if fill is None:
        ends = {"open_start": job.start is None, "open_end": job.stop is None}
        grid = trim_to_overlap(grid, job.overlap, **ends)
    return evaluate(job.operations, grid, [metric.key for metric in job.metrics], check_cancelled)


def _column(grid: Grid, column: int, fill: Fill) -> tuple[Step, NDArray[np.int64], Any]:
    """Return one column of a grid as (step, timestamps, values).

    If `fill` is in `FILLS_THAT_DROP_GAPS`, points without a finite value are omitted.
    """
    values = grid.values[:, column]
    if isinstance(fill, str) and fill in FILLS_THAT_DROP_GAPS:
        finite = np.isfinite(values.astype(np.float64))
        return grid.step, grid.times[finite], values[finite]
    return grid.step, grid.times, values


async def _job_result(points: Points, job: Job) -> dict[str, Any]:
    grids = await _evaluate_job(points, job)
    if any(grid.joined for grid in grids):
        return {"aggregated": await encode_series([_column(grid, 0, job.fill) for grid in grids])}
    check_length(sum(grid.values.size for grid in grids))
    encoded_series = [
        await encode_series([_column(grid, column, job.fill) for grid in grids])
        for column in range(min(grid.values.shape[1] for grid in grids))
    ]
    return {"series": encoded_series}


async def aggregates(points: Points, request: Any) -> list[dict[str, Any]]:
    """Evaluate each job and return one result per job.

    A result is `{"aggregated": JSON}`, or `{"series": [JSON per metric]}` if the operations keep
    the metrics separate. Metrics that cannot be combined give `{"refused": reason, "keys": [[name,
    method], …]}`.
    """
    results: list[dict[str, Any]] = []
    size = 0
    for job in msgspec.convert(request, list[Job], strict=False):
        try:
            result = await _job_result(points, job)
        except Unaggregable as error:
            keys = [list(metric.key) for metric in job.metrics]
            result = {"refused": error.message, "keys": keys}
        size += sum(map(len, result.get("series", [result.get("aggregated", b"")])))
        if size > RESPONSE_VALUES_MAX * 50:
            message = "The response is too large: request a shorter time range or fewer groups"
            raise Refused("TooMany", message)
        results.append(result)
    return results


def overlap_fractions(times: NDArray[np.int64], step: int, window: Window) -> NDArray[np.float64]:
    """Return the fraction of each step that lies within a window, from 0 to 1."""
    low = times if window.start is None else np.maximum(times, window.start)
    high = times + step if window.stop is None else np.minimum(times + step, window.stop)
    return (high - low) / step


async def history(points: Points, request: Any) -> list[dict[str, Any]]:
    """Return one summed series for each list of jobs in the request.

    Each list is a group of resources, and each job covers the period that one resource spent in the
    group. A step that lies only partly within that period contributes the same fraction of its
    value.
    """
    results: list[dict[str, Any]] = []
    count = 0
    for jobs in msgspec.convert(request, list[list[Job]], strict=False):
        sums: dict[int, dict[int, float]] = {}
        for job in jobs:
            try:
                grids = await _evaluate_job(points, job)
            except Unaggregable as error:
                results.append(
                    {"refused": error.message, "keys": [list(metric.key) for metric in job.metrics]}
                )
                break
            await run_in_thread(
                sum(len(grid.times) for grid in grids), _add_weighted, sums, grids, job
            )
            check_length(sum(map(len, sums.values())))
        else:
            summed = await run_in_thread(sum(map(len, sums.values())), _sums_to_series, sums)
            count += sum(len(times) for _, times, _ in summed)
            check_length(count)
            results.append({"aggregated": await encode_series(summed)})
    return results


def _add_weighted(sums: dict[int, dict[int, float]], grids: Sequence[Grid], job: Job) -> None:
    for grid in grids:
        if not grid.joined or isinstance(grid.step, str):
            raise Refused("History", "Only aggregated series can be summed over history")
        step, times, values = _column(grid, 0, job.fill)
        step_sums = sums.setdefault(int(step), {})
        parts = values * overlap_fractions(times, int(step), Window(job.start, job.stop))
        for time, value in zip(times.tolist(), parts.tolist(), strict=True):
            step_sums[time] = step_sums.get(time, 0.0) + value


def _sums_to_series(
    sums: Mapping[int, Mapping[int, float]],
) -> list[tuple[Step, NDArray[np.int64], NDArray[np.float64]]]:
    series_by_step: list[tuple[Step, NDArray[np.int64], NDArray[np.float64]]] = []
    for step in sorted(sums, reverse=True):
        times = np.array(sorted(sums[step]), np.int64)
        series_by_step.append(
            (step, times, np.array([sums[step][time] for time in times.tolist()]))
        )
    return series_by_step


async def search_values(points: Points, request: Any) -> dict[str, bytes]:
    """Return the values that match a query, as JSON by metric ID."""
    search = msgspec.convert(request, ValueSearch, strict=False)
    matches_by_metric, count = {}, 0
    for metric in search.metrics:
        series_by_step = await _read_series(points, metric, Window(search.start, search.stop))
        matching_series = []
        for step, (times, values) in series_by_step:
            result = await run_cancellable(partial(evaluate_predicate, search.query, values))
            mask = np.broadcast_to(result, values.shape).astype(bool)
            count += int(mask.sum())
            check_length(count)
            matching_series.append((step, times[mask], values[mask]))
        matches_by_metric[metric.id] = await encode_series(matching_series)
    return matches_by_metric
