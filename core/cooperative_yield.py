"""Long work in an event loop that everybody shares: it is done in slices, between which others go on.

All requests are answered in one thread. Whoever goes through many rows there says after how many of them others may have their turn,
so that a slice takes a few milliseconds at most. However many do so at once, there is one such slice in each round of the loop, and
the slices go round among projects. Who gives way holds no connection to the database: there are few of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import TypeVar
from weakref import WeakKeyDictionary

from core.sql.fair_lock import FairLock

T = TypeVar("T")

_LINES: WeakKeyDictionary[asyncio.AbstractEventLoop, FairLock] = WeakKeyDictionary()


async def give_way() -> None:
    """Let others go on, and wait in line with those who do long work as well."""
    line = _LINES.setdefault(asyncio.get_running_loop(), FairLock())
    async with line:
        await asyncio.sleep(0)


async def in_turns(items: Iterable[T], at_once: int) -> AsyncIterator[T]:
    """The same items; after each `at_once` of them others go on."""
    for number, item in enumerate(items, 1):
        yield item
        if number % at_once == 0:
            await give_way()
