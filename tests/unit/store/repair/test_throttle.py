"""Tests for throttling background work: full speed when idle, slower with clients."""

from __future__ import annotations

import asyncio

from core.limits import MIB
from store.repair.throttle import BUSY_BYTES_S_MIN, BUSY_CALLS_S, IDLE_AFTER_S, LAG_S, Throttle
from tests.support.virtual_time import World, run


async def measure_duration_s(throttle: Throttle, byte_count: int, workers: int = 4) -> float:
    loop = asyncio.get_running_loop()
    started_s = loop.time()

    async def work() -> None:
        for _ in range(16):
            await throttle.spend(byte_count // 16 // workers)

    await asyncio.gather(*(work() for _ in range(workers)))
    return loop.time() - started_s


def test_all_workers_share_one_rate_limit() -> None:

    async def main(world: World) -> None:
        del world
        for workers in (1, 8):
            throttle = Throttle(10 * MIB)
            elapsed_s = await measure_duration_s(throttle, 40 * MIB, workers)
            assert 3.5 < elapsed_s < 5.5

    run(main)


def test_busy_rate_adapts_to_timer_lateness() -> None:
    """The rate halves while the CPU is scarce, down to a minimum.

    It then recovers to the busy rate, but not above.
    """
    throttle = Throttle(1000 * MIB, 10 * MIB)
    throttle.record_client_calls(1, 0, 0.0)
    throttle.record_client_calls(1, 1000, 1.0)

    def rate_after_lag(late_s: float) -> float:
        for tick in range(400):
            throttle.record_lag(late_s, tick * 0.05)
        return throttle.rate_bytes_s(1.0)

    assert rate_after_lag(0.0) == 10 * MIB
    assert rate_after_lag(10 * LAG_S) == BUSY_BYTES_S_MIN
    assert rate_after_lag(0.0) == 10 * MIB
    assert Throttle(MIB // 8, MIB // 8).rate_bytes_s(0.0) == MIB // 8


def test_work_slows_while_clients_are_busy_and_then_recovers() -> None:
    """Client call counts trigger the change, and an operator's limit caps both rates."""

    async def main(world: World) -> None:
        del world
        loop = asyncio.get_running_loop()
        throttle = Throttle(1000 * MIB, 10 * MIB)
        throttle.record_client_calls(1, 100, loop.time())
        await asyncio.sleep(1)
        throttle.record_client_calls(1, 100 + int(BUSY_CALLS_S) - 1, loop.time())
        assert throttle.rate_bytes_s(loop.time()) == 1000 * MIB
        await asyncio.sleep(1)
        throttle.record_client_calls(1, 100 + 3 * int(BUSY_CALLS_S), loop.time())
        assert 1 * MIB < throttle.rate_bytes_s(loop.time()) <= 10 * MIB
        await asyncio.sleep(IDLE_AFTER_S + 0.1)
        assert throttle.rate_bytes_s(loop.time()) == 1000 * MIB
        throttle.limit_bytes_s = 5 * MIB
        assert throttle.rate_bytes_s(loop.time()) == 5 * MIB

    run(main)
