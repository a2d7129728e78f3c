"""Contract tests for the local and daemon-backed `Measures` implementations."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec
import pytest

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.fair_lock import REQUESTER
from core.limits import FRAME_BYTES_MAX
from core.rpc.link import Link
from ringstack.services.telemetry import wire
from ringstack.services.telemetry.aggregates.offload import CancelCheck, run_cancellable
from ringstack.services.telemetry.calculations import CALCULATIONS
from ringstack.services.telemetry.contract import CONCURRENT_CALCULATIONS, Incoming, Measures
from ringstack.services.telemetry.daemon_measures import PER_PROJECT_MAX, DaemonMeasures
from ringstack.services.telemetry.local_measures import InProcessMeasures, LocalMeasures
from ringstack.services.telemetry.points import MemoryPoints, Points
from ringstack.services.telemetry.rpc import RpcServer
from ringstack.services.telemetry.store.batches import RingBatches
from ringstack.services.telemetry.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

A, B = "a0000000-0000-4000-8000-000000000000", "b0000000-0000-4000-8000-000000000000"
KEY = b"k" * 32
Work = Callable[[Measures], Coroutine[Any, Any, None]]


async def times(points: Points, request: Any) -> Any:
    series_by_metric = await points.read(request["metrics"])
    return {metric: series.timestamps.tolist() for metric, series in series_by_metric.items()}


async def fail(_: Points, request: Any) -> Any:
    raise {"none": NotFound, "busy": Conflict}[request]("Code", "a message")


async def long(_: Points, request: Any) -> Any:
    return b"x" * request


@pytest.fixture(autouse=True)
def _calculations(monkeypatch: pytest.MonkeyPatch) -> None:
    for calculation in (times, fail, long):
        monkeypatch.setitem(CALCULATIONS, calculation.__name__, calculation)


@pytest.fixture(params=["local", "daemon"])
def on_measures(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Work], None]:
    async def on_daemon(work: Work) -> None:
        env = FakeClockEnv()
        store = MemoryStore(env.wall_us, POLICIES)
        backend = InProcessMeasures(RingPoints(env, store), RingBatches(env, store))
        server = RpcServer(env, KEY, lambda: backend)
        await server.frames.listen(f"unix:{tmp_path}/meterd.sock")
        measures = DaemonMeasures(env, f"unix:{tmp_path}/meterd.sock", KEY)
        await work(measures)
        measures.close()
        server.frames.close()

    def run(work: Work) -> None:
        local = LocalMeasures(MemoryPoints())
        asyncio.run(on_daemon(work) if request.param == "daemon" else work(local))

    return run


def test_calculation_sees_written_points(on_measures: Any) -> None:
    async def work(measures: Measures) -> None:
        await measures.write({A: Incoming([2, 1], [0.5, 1], 60), B: Incoming([3], [1.0], 60)})
        assert await measures.metric_ids() == [A, B]
        assert await measures.metric_ids(A, 1) == [B]
        await measures.delete([B])
        assert await measures.calculate("times", {"metrics": [A, B]}) == {A: [1, 2]}

    on_measures(work)


def test_errors_keep_their_type_and_code(on_measures: Any) -> None:
    async def work(measures: Measures) -> None:
        for request, error_type in (("none", NotFound), ("busy", Conflict)):
            with pytest.raises(error_type, match="a message") as caught:
                await measures.calculate("fail", request)
            assert caught.value.code == "Code"
        with pytest.raises(Refused, match="no calculation"):
            await measures.calculate("divine", None)

    on_measures(work)


def test_reply_may_exceed_frame_size(on_measures: Any) -> None:
    async def work(measures: Measures) -> None:
        length = 2 * FRAME_BYTES_MAX + 5
        assert len(await measures.calculate("long", length)) == length

    on_measures(work)


def test_large_batch_is_written_completely(on_measures: Any) -> None:
    async def work(measures: Measures) -> None:
        count = 250_000
        await measures.write({A: Incoming(list(range(count)), [0.0] * count, 10**6)})
        result = await measures.calculate("times", {"metrics": [A]})
        assert result == {A: list(range(count))}

    on_measures(work)


def test_oversized_request_is_rejected_before_sending() -> None:
    with pytest.raises(Refused):
        wire.encode(b"x" * FRAME_BYTES_MAX)
    with pytest.raises(Refused):
        list(wire.split_into_bodies({A: Incoming([1 << 70], [1.0], 1)}))


def test_missing_daemon_raises_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringstack.services.telemetry.daemon_measures.CONNECT_S", 0.01)

    async def work() -> None:
        measures = DaemonMeasures(FakeClockEnv(), f"unix:{tmp_path}/none.sock", KEY)
        with pytest.raises(Unavailable):
            await measures.metric_ids()
        measures.close()

    asyncio.run(work())


def test_malformed_calls_are_rejected(tmp_path: Path) -> None:
    async def work() -> None:
        env, address = FakeClockEnv(), f"unix:{tmp_path}/meterd.sock"
        server = RpcServer(env, KEY, lambda: LocalMeasures(MemoryPoints()))
        await server.frames.listen(address)
        link = Link(env, address, KEY)
        assert await link.wait_up(5)
        for operation in (
            wire.WRITE,
            wire.DELETE,
            wire.METRIC_IDS,
            wire.CONTINUE,
            wire.CANCEL,
            200,
        ):
            for body in (b"", b"\xc1", msgspec.msgpack.encode({"a": 1})):
                assert (await link.request(operation, 0, b"", body)).status == wire.MALFORMED
        link.close()
        server.frames.close()

    asyncio.run(work())


def test_cancelled_calculations_stop_and_release_slots(
    on_measures: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test starts more endless threaded calculations than there are slots."""

    async def work(measures: Measures) -> None:
        loop, started, ended = (
            asyncio.get_running_loop(),
            asyncio.Semaphore(0),
            asyncio.Semaphore(0),
        )

        def run_forever(go_on: CancelCheck) -> None:
            loop.call_soon_threadsafe(started.release)
            try:
                while True:
                    go_on()
            finally:
                loop.call_soon_threadsafe(ended.release)

        async def calculate_as(who: str, name: str) -> Any:
            REQUESTER.set(who)
            return await measures.calculate(name, 1)

        monkeypatch.setitem(CALCULATIONS, "endless", lambda *_: run_cancellable(run_forever))
        monkeypatch.setitem(CALCULATIONS, "short", lambda *_: run_cancellable(lambda _: "done"))
        async with asyncio.timeout(30):
            for _ in range(CONCURRENT_CALCULATIONS):
                tasks = [
                    asyncio.create_task(calculate_as("greedy", "endless"))
                    for _ in range(PER_PROJECT_MAX)
                ]
                for _ in tasks:
                    await started.acquire()
                assert await asyncio.create_task(calculate_as("modest", "short")) == "done"
                for task in tasks:
                    task.cancel()
                    await ended.acquire()

    on_measures(work)
