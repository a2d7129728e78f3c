"""Calculations of the Metric API: from a request of plain data to JSON that the API process passes on as it is.

A request names metrics with their steps and spans, since archive policies are rows and the daemon knows none. Whatever may be large is
counted before it is made, and others have their turn in between.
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
from meterd.aggregates.buckets import Step, aggregated, start
from meterd.aggregates.grid import DROPPING, Fill, grid_of, overlapping
from meterd.aggregates.offload import GoOn, in_thread, run_in_thread
from meterd.aggregates.operations import SECOND_NS, Grid, Unaggregable, evaluate
from meterd.aggregates.predicate import holds
from meterd.aggregates.reading import ReadRequest, Window, in_steps
from meterd.points import Points, Series

ROWS_AT_ONCE = 5000
ANSWER_VALUES_MAX = 500_000
YEAR_NS = 366 * 86_400 * 1_000_000_000


class MetricQuery(msgspec.Struct):
    """One metric: `spans` are its granularities and how far back each is shown, ns; `key` is how operations name it."""

    id: str
    method: str
    spans: dict[int, int | None]
    key: tuple[str, str] = ("", "")


class MetricResult(msgspec.Struct):
    """One metric in all of its asked steps, the coarsest first, or in other ones made of the only one."""

    metric: MetricQuery
    start: int | None = None
    stop: int | None = None
    resample: int | str | None = None


class Job(msgspec.Struct):
    """Operations on metrics. `overlap` is how many percent of instants all must have, when nothing fills holes."""

    metrics: list[MetricQuery]
    operations: Any
    start: int | None = None
    stop: int | None = None
    overlap: float = 100.0
    fill: float | str | None = None


class Searched(msgspec.Struct):
    """Metrics, of which only such values are told that a query holds for."""

    metrics: list[MetricQuery]
    query: Any
    start: int | None = None
    stop: int | None = None


def _told_step(step: Step) -> float | str:
    return step if isinstance(step, str) else step / SECOND_NS


def check_length(count: int) -> None:
    """Raises Refused for more values than one answer may have."""
    if count > ANSWER_VALUES_MAX:
        told = f"More than {ANSWER_VALUES_MAX} measures"
        raise Refused("TooMany", f"{told}: ask for a shorter time or a coarser granularity")


async def written(series: Sequence[tuple[Step, NDArray[np.int64], Any]]) -> bytes:
    """`[[instant, step in seconds, value], …]` as JSON; what is no number is null."""
    parts: list[bytes] = []
    check_length(sum(len(times) for _, times, _ in series))
    for step, times, values in series:
        step_told = _told_step(step)
        for at in range(0, len(times), ROWS_AT_ONCE):
            some = slice(at, at + ROWS_AT_ONCE)
            texts = np.datetime_as_string(times[some].astype("datetime64[ns]"), unit="s")
            numbers = np.asarray(values[some], np.float64).tolist()
            rows = [
                (f"{text}+00:00", step_told, one) for text, one in zip(texts, numbers, strict=True)
            ]
            parts.append(msgspec.json.encode(rows)[1:-1])
            await asyncio.sleep(0)
    return b"[" + b",".join(parts) + b"]"


async def _series(points: Points, metric: MetricQuery, window: Window) -> list[tuple[int, Series]]:
    """A metric in all its steps, the coarsest first."""
    found = []
    for step in sorted(metric.spans, reverse=True):
        wanted = [ReadRequest(metric.id, metric.method, metric.spans[step])]
        (series,) = await in_steps(points, wanted, step, window)
        found.append((step, series))
    return found


async def measures(points: Points, request: Any) -> bytes:
    """What one metric was."""
    asked = msgspec.convert(request, MetricResult, strict=False)
    if asked.resample is None:
        found = await _series(points, asked.metric, Window(asked.start, asked.stop))
        return await written([(step, *series) for step, series in found])
    step = asked.resample
    if isinstance(step, str) and asked.metric.method.startswith("rate:"):
        raise Refused("Resample", "A rate has no calendar")
    begin = None if asked.start is None else start(asked.start, step)
    end = asked.stop
    if end is not None:  # the last step is whole
        end = start(end - 1, step) + (YEAR_NS if isinstance(step, str) else step)
    ((_, fine),) = await _series(points, asked.metric, Window(begin, end))
    times, values = await run_in_thread(
        len(fine.timestamps), aggregated, fine, step, asked.metric.method
    )
    chosen = slice(
        *np.searchsorted(
            times, (begin or 0, np.iinfo(np.int64).max if asked.stop is None else asked.stop)
        )
    )
    return await written([(step, times[chosen], values[chosen])])


async def _grids(points: Points, job: Job) -> list[Grid]:
    """What operations make of metrics, in each step that they have in common."""
    found = []
    fill: Fill = float(job.fill) if isinstance(job.fill, int) else job.fill
    for step in sorted(job.metrics[0].spans, reverse=True):
        wanted = [ReadRequest(one.id, one.method, one.spans[step]) for one in job.metrics]
        several = await in_steps(points, wanted, step, Window(job.start, job.stop))
        found.append(await in_thread(partial(_worked_out, several, step, fill, job)))
    return found


def _worked_out(several: Sequence[Series], step: int, fill: Fill, job: Job, go_on: GoOn) -> Grid:
    """Operations may make much work of few numbers."""
    grid = grid_of(several, step, fill)
    if fill is None:
        ends = {"open_start": job.start is None, "open_end": job.stop is None}
        grid = overlapping(grid, job.overlap, **ends)
    return evaluate(job.operations, grid, [one.key for one in job.metrics], go_on)


def _column(grid: Grid, column: int, fill: Fill) -> tuple[Step, NDArray[np.int64], Any]:
    """One series of a grid, without what has no value if that is dropped."""
    values = grid.values[:, column]
    if isinstance(fill, str) and fill in DROPPING:
        there = np.isfinite(values.astype(np.float64))
        return grid.step, grid.times[there], values[there]
    return grid.step, grid.times, values


async def _answer(points: Points, job: Job) -> dict[str, Any]:
    grids = await _grids(points, job)
    if any(one.joined for one in grids):
        return {"aggregated": await written([_column(one, 0, job.fill) for one in grids])}
    check_length(sum(one.values.size for one in grids))
    several = [
        await written([_column(one, column, job.fill) for one in grids])
        for column in range(min(one.values.shape[1] for one in grids))
    ]
    return {"series": several}


async def aggregates(points: Points, request: Any) -> list[dict[str, Any]]:
    """For each job `{"aggregated": JSON}`, or `{"series": [JSON of each metric]}` when operations leave them single.

    Metrics that do not fit together are `{"refused": why, "keys": [[name, method], …]}`.
    """
    answers: list[dict[str, Any]] = []
    size = 0
    for job in msgspec.convert(request, list[Job], strict=False):
        try:
            answer = await _answer(points, job)
        except Unaggregable as error:
            answer = {"refused": error.message, "keys": [list(one.key) for one in job.metrics]}
        size += sum(len(one) for one in answer.get("series", [answer.get("aggregated", b"")]))
        if size > ANSWER_VALUES_MAX * 50:
            raise Refused(
                "TooMany", "The answer is too long: ask for a shorter time or fewer groups"
            )
        answers.append(answer)
    return answers


def shares(times: NDArray[np.int64], step: int, window: Window) -> NDArray[np.float64]:
    """How much of each step lies in a window, from 0 to 1."""
    low = times if window.start is None else np.maximum(times, window.start)
    high = times + step if window.stop is None else np.minimum(times + step, window.stop)
    return (high - low) / step


async def history(points: Points, request: Any) -> list[dict[str, Any]]:
    """For each group of jobs one sum: each job counts with the share of each step that lies in its own window."""
    answers: list[dict[str, Any]] = []
    count = 0
    for jobs in msgspec.convert(request, list[list[Job]], strict=False):
        sums: dict[int, dict[int, float]] = {}
        for job in jobs:
            try:
                grids = await _grids(points, job)
            except Unaggregable as error:
                answers.append(
                    {"refused": error.message, "keys": [list(one.key) for one in job.metrics]}
                )
                break
            await run_in_thread(sum(len(one.times) for one in grids), _add, sums, grids, job)
            check_length(sum(map(len, sums.values())))
        else:
            summed = await run_in_thread(sum(map(len, sums.values())), _summed, sums)
            count += sum(len(times) for _, times, _ in summed)
            check_length(count)
            answers.append({"aggregated": await written(summed)})
    return answers


def _add(sums: dict[int, dict[int, float]], grids: Sequence[Grid], job: Job) -> None:
    for grid in grids:
        if not grid.joined or isinstance(grid.step, str):
            raise Refused("History", "Only what is aggregated can be summed over history")
        step, times, values = _column(grid, 0, job.fill)
        held = sums.setdefault(int(step), {})
        parts = values * shares(times, int(step), Window(job.start, job.stop))
        for time, value in zip(times.tolist(), parts.tolist(), strict=True):
            held[time] = held.get(time, 0.0) + value


def _summed(
    sums: Mapping[int, Mapping[int, float]],
) -> list[tuple[Step, NDArray[np.int64], NDArray[np.float64]]]:
    found: list[tuple[Step, NDArray[np.int64], NDArray[np.float64]]] = []
    for step in sorted(sums, reverse=True):
        times = np.array(sorted(sums[step]), np.int64)
        found.append((step, times, np.array([sums[step][time] for time in times.tolist()])))
    return found


async def searched(points: Points, request: Any) -> dict[str, bytes]:
    """Values for which a query holds, by metric."""
    asked = msgspec.convert(request, Searched, strict=False)
    found, count = {}, 0
    for metric in asked.metrics:
        several = await _series(points, metric, Window(asked.start, asked.stop))
        kept = []
        for step, (times, values) in several:
            told = await in_thread(partial(holds, asked.query, values))
            fits = np.broadcast_to(told, values.shape).astype(bool)
            count += int(fits.sum())
            check_length(count)
            kept.append((step, times[fits], values[fits]))
        found[metric.id] = await written(kept)
    return found
