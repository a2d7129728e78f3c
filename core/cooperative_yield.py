"""Cooperative yielding for long computations on the shared event loop.

All requests run in one thread. Code that processes many rows yields after a chosen number of them,
so that each slice takes at most a few milliseconds.

Only one such slice runs per loop iteration, and slices rotate among projects. A task must not hold
a database connection while it yields, because connections are scarce.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import TypeVar
from weakref import WeakKeyDictionary

from core.fair_lock import FairLock
from core.fair_scheduler import pause_if_due

T = TypeVar("T")

_LOCKS: WeakKeyDictionary[asyncio.AbstractEventLoop, FairLock] = WeakKeyDictionary()


async def yield_to_others() -> None:
    """Yield to the event loop, queueing fairly with other long computations."""
    lock = _LOCKS.setdefault(asyncio.get_running_loop(), FairLock())
    async with lock:
        await asyncio.sleep(0)


async def iterate_cooperatively(items: Iterable[T], batch_size: int) -> AsyncIterator[T]:
    """Iterate over `items`, yielding to other tasks after every `batch_size` or slow items."""
    for number, item in enumerate(items, 1):
        yield item
        if number % batch_size == 0:
            await yield_to_others()
        else:
            await pause_if_due()
