"""Bounded concurrent execution of one coroutine function over many items."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")


async def map_concurrently(
    items: Iterable[T], function: Callable[[T], Awaitable[R]], *, concurrency: int
) -> list[R]:
    """Call the function on every item, `concurrency` at a time, and return results in order.

    The first failure is raised.
    """
    semaphore = asyncio.Semaphore(concurrency)

    async def run_limited(item: T) -> R:
        async with semaphore:
            return await function(item)

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(run_limited(item)) for item in items]
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return [task.result() for task in tasks]


async def run_concurrently(jobs: AsyncIterator[Coroutine[None, None, None]], limit: int) -> None:
    """Run the coroutines of a stream, `limit` at a time. The first failure is raised."""
    slots = asyncio.Semaphore(limit - 1)
    try:
        async with asyncio.TaskGroup() as group:
            async for job in jobs:
                group.create_task(job).add_done_callback(lambda _: slots.release())
                await slots.acquire()
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
