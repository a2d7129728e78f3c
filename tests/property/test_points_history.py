"""Points on the ring match the model after any history of operations.

Histories include writes, deletions, seals, merges and process restarts.
"""

from __future__ import annotations

import asyncio
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.points import MemoryPoints, Points
from ringstack.services.telemetry.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

METRICS = [f"{number}0000000-0000-4000-8000-000000000000" for number in range(4)]
METRIC = st.sampled_from(METRICS)
INCOMING = st.lists(st.tuples(st.integers(0, 30), st.integers(0, 9)), max_size=6).map(
    lambda pairs: Incoming(
        [timestamp for timestamp, _ in pairs], [float(value) for _, value in pairs], 1000
    )
)
STEP = st.one_of(
    st.tuples(st.just("write"), st.dictionaries(METRIC, INCOMING, max_size=3)),
    st.tuples(st.just("delete"), st.lists(METRIC, max_size=2)),
    st.tuples(st.sampled_from(["seal", "seal", "merge", "clean_up", "wait", "restart"]), st.none()),
)


async def read_all_series(points: Points) -> dict[str, Any]:
    series = await points.read(METRICS)
    return {
        metric_id: (series[metric_id].timestamps.tolist(), series[metric_id].values.tolist())
        for metric_id in series
    }


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 1), STEP), max_size=25))
def test_two_processes_and_the_model_agree(history: list[tuple[int, tuple[str, Any]]]) -> None:
    async def work() -> None:
        env, model = FakeClockEnv(), MemoryPoints()
        store = MemoryStore(env.wall_us, POLICIES)
        processes = [RingPoints(env, store), RingPoints(env, store)]
        for process_index, (step, argument) in history:
            points = processes[process_index]
            match step:
                case "write" | "delete":
                    await getattr(points, step)(argument)
                    await getattr(model, step)(argument)
                case "wait":
                    env.advance(7200)
                case "restart":
                    processes[process_index] = RingPoints(env, store)
                case _:
                    await getattr(points.compactor, step)()
        for points in (*processes, RingPoints(env, store)):
            assert await read_all_series(points) == await read_all_series(model)
            assert await points.metric_ids() == await model.metric_ids()
            assert await points.newest(METRICS) == await model.newest(METRICS)

    asyncio.run(work())
