"""Waking those who wait for something new, within one process.

A long poll remembers the mark, looks, and waits here until something has changed since that mark, or its time is over; then it
looks for itself. A wake-up tells nothing but to look, so one too many does no harm, and one from another process that
never comes costs no more than the wait.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

from core.observability.trace import TRACE


class Notifier:
    """Something that changes."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._mark = 0

    @property
    def mark(self) -> int:
        """How often it has changed: to be read before looking."""
        return self._mark

    def wake(self) -> None:
        """It has changed: everybody who waits looks again."""
        self._mark += 1
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, timeout_s: float, mark: int | None = None) -> bool:
        """Until the next change, or the first one after a mark; False when none came in time."""
        if mark is not None and mark != self._mark:
            return True
        began_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
        except TimeoutError:
            return False
        finally:
            if (trace := TRACE.get()) is not None:  # who asked to hear of news was not kept waiting
                trace.rested_s += asyncio.get_running_loop().time() - began_s
        return True


class Feeds:
    """Things that change each by itself, by name. One that nobody has in hand is forgotten."""

    def __init__(self) -> None:
        self._feeds = WeakValueDictionary[str, Notifier]()

    def of(self, name: str) -> Notifier:
        """One of them."""
        return self._feeds.setdefault(name, Notifier())

    def wake(self, name: str | None) -> None:
        """It has changed; None is no thing."""
        feed = self._feeds.get(name or "")
        if feed is not None:
            feed.wake()
