"""Bounded concurrent execution of one coroutine function over many items."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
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
