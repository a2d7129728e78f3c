"""Tests that abusive PromQL queries are rejected or yield to other tasks."""

from __future__ import annotations

import asyncio
from typing import Any

import numpy as np
import pytest

from ringstack.services.telemetry.points import MemoryPoints, Series
from ringstack.services.telemetry.promql import range_functions
from ringstack.services.telemetry.promql.errors import QueryError
from ringstack.services.telemetry.promql.results import evaluate

SAMPLES = 5000
SERIES_X = ("a0000000-0000-4000-8000-000000000000", {"__name__": "x"})


class DensePoints(MemoryPoints):
    """Point store in which every series has one value per second."""

    async def read(self, metric_ids: Any, start_ns: int = 0, stop_ns: int = 0) -> dict[str, Series]:
        del start_ns, stop_ns
        times = np.arange(SAMPLES, dtype=np.int64) * 1_000_000_000
        return {metric_id: Series(times, times % 7 + 0.5) for metric_id in metric_ids}


def query_request(query: str, *, series: int = 1, steps: int = 1) -> dict[str, Any]:
    end_ms = SAMPLES * 1000
    return {
        "query": query,
        "start_ms": end_ms,
        "end_ms": end_ms + steps - 1,
        "step_ms": int(steps > 1),
        "series": [[SERIES_X]] * series,
    }


@pytest.mark.parametrize(
    "query",
    [
        *("+".join(["1"] * 8000), "^".join(["1"] * 8000), " or ".join(["x"] * 2000)),
        *("-" * 900 + "x", "(" * 60 + "1" + ")" * 60),
        '{a="' + ")" * 4000 + '"} + ' + "(" * 4000 + "1" + ")" * 4000,
        "#" + ")" * 4000 + "\n" + "(" * 4000 + "1" + ")" * 4000,
    ],
)
def test_too_deep_expression_is_rejected(query: str) -> None:
    with pytest.raises(QueryError, match="at most"):
        asyncio.run(evaluate(MemoryPoints(), query_request(query)))


@pytest.mark.parametrize(
    "query",
    ["x @ 1e300", "x @ 99999999999999", "x @ -1e15", "x[99999999y]", "x offset 999999999y"],
)
def test_out_of_range_times_are_rejected(query: str) -> None:
    with pytest.raises(QueryError, match="out of range"):
        asyncio.run(evaluate(MemoryPoints(), query_request(query)))


def test_label_length_is_limited() -> None:
    """Each nested function would double the label's length."""
    query = 'label_replace(vector(1),"a","long","","")'
    for _ in range(15):
        query = f'label_join({query},"a","-","a","a")'
    with pytest.raises(QueryError, match="a label value can have at most"):
        asyncio.run(evaluate(MemoryPoints(), query_request(query, series=0)))


def test_too_many_subquery_steps_are_rejected_before_allocation() -> None:
    with pytest.raises(QueryError, match="steps"):
        asyncio.run(evaluate(MemoryPoints(), query_request("vector(1)[9999y:1ms]", series=0)))


def test_repeated_selector_counts_against_the_value_limit() -> None:
    query = " or ".join(f"x * {number}" for number in range(90))
    many_series = [(SERIES_X[0], SERIES_X[1] | {"number": str(number)}) for number in range(100)]
    request = query_request(query, steps=10_000) | {"series": [many_series]}
    with pytest.raises(QueryError, match="too many series and steps"):
        asyncio.run(evaluate(DensePoints(), request))


def test_count_values_counts_at_each_step() -> None:
    query = 'count_values("v", x or label_replace(vector(NaN), "a", "b", "", ""))'
    response = asyncio.run(evaluate(DensePoints(), query_request(query)))
    counts = {sample["metric"]["v"]: sample["value"][1] for sample in response["result"]}
    assert counts == {"6.5": "1", "NaN": "1"}


@pytest.mark.parametrize("query", ["quantile_over_time(0.5, x[2h])", "stddev_over_time(x[2h])"])
def test_long_query_yields_to_other_tasks(query: str) -> None:
    async def turns() -> int:
        query_task = asyncio.create_task(evaluate(DensePoints(), query_request(query, steps=9000)))
        count = 0
        while not query_task.done():
            await asyncio.sleep(0.01)
            count += 1
        await query_task
        return count

    assert asyncio.run(turns()) > 5


def test_cancelled_query_stops_running() -> None:
    async def left() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await evaluate(
                    DensePoints(),
                    query_request("deriv(x[2h])", steps=9000) | {"series": [[SERIES_X] * 50]},
                )
        async with asyncio.timeout(10):
            for _ in range(2):  # Run one query for each evaluation slot.
                await evaluate(DensePoints(), query_request("x"))

    asyncio.run(left())


def test_holt_winters_limits_its_samples() -> None:
    with pytest.raises(QueryError, match="samples"):
        asyncio.run(
            evaluate(DensePoints(), query_request("holt_winters(x[2h], 0.5, 0.5)", steps=9000))
        )


@pytest.mark.parametrize("name", sorted(range_functions.PER_WINDOW_FUNCTIONS))
def test_slicing_windows_does_not_change_the_result(name: str) -> None:
    times = np.arange(600, dtype=np.int64) * 1000
    steps = np.arange(-50_000, 900_000, 700, dtype=np.int64)
    all_windows = range_functions.windows_of(
        range_functions.Samples(times, times % 7 + 0.5), steps, 100_000, steps
    )
    count = {"holt_winters": 2, "predict_linear": 1, "quantile_over_time": 1}.get(name, 0)
    numbers = [np.linspace(0.1, 0.9, len(steps))] * count
    parts = list(range_functions.apply_in_slices(name, all_windows, *numbers))
    assert len(parts) > 2
    for at, expected in enumerate(range_functions.FUNCTIONS[name](all_windows, *numbers)):
        assert np.array_equal(np.concatenate([part[at] for part in parts]), expected)
