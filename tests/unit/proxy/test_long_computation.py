"""Long computations of the proxy run in a thread, and accounts take turns."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

from core.real import RealEnv
from proxy.long_computation import compute


def test_only_a_long_call_leaves_the_event_loop() -> None:
    for is_long in (False, True):
        thread = asyncio.run(compute(RealEnv(), "a", threading.current_thread, is_long=is_long))
        assert (thread is not threading.current_thread()) == is_long


def test_account_does_not_wait_for_the_backlog_of_another() -> None:
    order: list[str] = []
    all_queued = threading.Event()

    def record(name: str) -> None:
        all_queued.wait()
        order.append(name)

    async def run() -> None:
        env = RealEnv(workers=8)
        calls = asyncio.gather(
            *(compute(env, name, partial(record, name), is_long=True) for name in "aaaaab")
        )
        asyncio.get_running_loop().call_soon(all_queued.set)
        await calls

    asyncio.run(run())
    assert "".join(order) == "aabaaa"
