"""Queries that are made to hurt: each is refused, or answered while others have their turn."""

from __future__ import annotations

import asyncio
from typing import Any

import numpy as np
import pytest

from meterd.points import MemoryPoints, Series
from meterd.promql import range_functions
from meterd.promql.answer import evaluate
from meterd.promql.errors import QueryRefused

SAMPLES = 5000
ONE = ("a0000000-0000-4000-8000-000000000000", {"__name__": "x"})


class Dense(MemoryPoints):
    """A series with a value each second."""

    async def read(self, metric_ids: Any, start_ns: int = 0, stop_ns: int = 0) -> dict[str, Series]:
        """See the protocol."""
        del start_ns, stop_ns
        times = np.arange(SAMPLES, dtype=np.int64) * 1_000_000_000
        return {one: Series(times, times % 7 + 0.5) for one in metric_ids}


def asked(query: str, *, series: int = 1, steps: int = 1) -> dict[str, Any]:
    end_ms = SAMPLES * 1000
    return {
        "query": query,
        "start_ms": end_ms,
        "end_ms": end_ms + steps - 1,
        "step_ms": int(steps > 1),
        "series": [[ONE]] * series,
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
def test_an_expression_that_is_too_deep_is_refused(query: str) -> None:
    with pytest.raises(QueryRefused, match="at most"):
        asyncio.run(evaluate(MemoryPoints(), asked(query)))


@pytest.mark.parametrize(
    "query",
    ["x @ 1e300", "x @ 99999999999999", "x @ -1e15", "x[99999999y]", "x offset 999999999y"],
)
def test_times_that_nothing_can_have_are_refused(query: str) -> None:
    with pytest.raises(QueryRefused, match="out of range"):
        asyncio.run(evaluate(MemoryPoints(), asked(query)))


def test_labels_grow_no_further_than_one_can_read() -> None:
    """Each function around another would double them."""
    query = 'label_replace(vector(1),"a","long","","")'
    for _ in range(15):
        query = f'label_join({query},"a","-","a","a")'
    with pytest.raises(QueryRefused, match="a label has at most"):
        asyncio.run(evaluate(MemoryPoints(), asked(query, series=0)))


def test_no_memory_is_taken_for_steps_that_are_too_many() -> None:
    with pytest.raises(QueryRefused, match="steps"):
        asyncio.run(evaluate(MemoryPoints(), asked("vector(1)[9999y:1ms]", series=0)))


def test_the_same_selector_again_and_again_takes_no_more_memory_than_one() -> None:
    query = " or ".join(f"x * {number}" for number in range(90))
    several = [(ONE[0], ONE[1] | {"number": str(number)}) for number in range(100)]
    request = asked(query, steps=10_000) | {"series": [several]}
    with pytest.raises(QueryRefused, match="too many series and steps"):
        asyncio.run(evaluate(Dense(), request))


def test_values_are_counted_at_each_step() -> None:
    query = 'count_values("v", x or label_replace(vector(NaN), "a", "b", "", ""))'
    found = asyncio.run(evaluate(Dense(), asked(query)))
    told = {one["metric"]["v"]: one["value"][1] for one in found["result"]}
    assert told == {"6.5": "1", "NaN": "1"}


@pytest.mark.parametrize("query", ["quantile_over_time(0.5, x[2h])", "stddev_over_time(x[2h])"])
def test_others_have_their_turn_during_a_long_query(query: str) -> None:
    async def turns() -> int:
        working = asyncio.create_task(evaluate(Dense(), asked(query, steps=9000)))
        count = 0
        while not working.done():
            await asyncio.sleep(0.01)
            count += 1
        await working
        return count

    assert asyncio.run(turns()) > 5


def test_a_query_for_which_nobody_waits_ends() -> None:
    async def left() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await evaluate(
                    Dense(), asked("deriv(x[2h])", steps=9000) | {"series": [[ONE] * 50]}
                )
        async with asyncio.timeout(10):
            for _ in range(2):  # as many as there are places
                await evaluate(Dense(), asked("x"))

    asyncio.run(left())


def test_smoothing_has_its_limits() -> None:
    with pytest.raises(QueryRefused, match="samples"):
        asyncio.run(evaluate(Dense(), asked("holt_winters(x[2h], 0.5, 0.5)", steps=9000)))


@pytest.mark.parametrize("name", sorted(range_functions.ONE_BY_ONE))
def test_many_windows_are_worked_out_in_slices_that_change_nothing(name: str) -> None:
    times = np.arange(600, dtype=np.int64) * 1000
    steps = np.arange(-50_000, 900_000, 700, dtype=np.int64)
    every = range_functions.windows_of(
        range_functions.Samples(times, times % 7 + 0.5), steps, 100_000, steps
    )
    count = {"holt_winters": 2, "predict_linear": 1, "quantile_over_time": 1}.get(name, 0)
    numbers = [np.linspace(0.1, 0.9, len(steps))] * count
    parts = list(range_functions.in_slices(name, every, *numbers))
    assert len(parts) > 2
    for at, whole in enumerate(range_functions.FUNCTIONS[name](every, *numbers)):
        assert np.array_equal(np.concatenate([one[at] for one in parts]), whole)
