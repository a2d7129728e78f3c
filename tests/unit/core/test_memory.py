"""Tests that an idle process returns freed memory to the system."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from core.runtime.malloc_tuning import POLL_PERIOD_S, trim_heap_when_idle
from tests.support.virtual_time import World, run

PAGE_BYTES = 4096


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES


def test_free_memory_below_a_live_block_is_released() -> None:
    """By default, the allocator releases only memory at the end of the heap."""

    async def work(world: World) -> int:
        blocks = [bytes([1]) * 100_000 for _ in range(400)]
        last = blocks.pop()
        blocks.clear()
        before = resident_bytes()
        trim_task = world.loop.create_task(trim_heap_when_idle())
        await asyncio.sleep(3 * POLL_PERIOD_S)
        trim_task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await trim_task
        assert last
        return before - resident_bytes()

    assert run(work) > 20_000_000
