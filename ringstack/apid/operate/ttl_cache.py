"""A short-lived cache that shares one slow lookup among many callers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

WAIT_S = 0.5
STALE_S = 60.0

T = TypeVar("T")


class TtlCache(Generic[T]):
    """A cached result of `fetch`, refreshed when it is older than `ttl_s`.

    Exceptions from a refresh propagate to the waiting callers. If a refresh is slow, callers get
    the previous value where possible, and the refresh continues for later callers.
    """

    def __init__(self, fetch: Callable[[], Awaitable[T]], ttl_s: float) -> None:
        self._fetch = fetch
        self._ttl_s = ttl_s
        # The start time of the fetch, and its result.
        self._cached: tuple[float, T] | None = None
        self._fetching: asyncio.Task[T] | None = None
        self._tasks: set[asyncio.Task[T]] = set()

    async def get(self) -> T:
        """Return the cached value, refreshing it first if it is older than `ttl_s`.

        If the refresh takes longer than `WAIT_S`, return the old value instead, provided that it is
        at most `STALE_S` seconds old.
        """
        cached, now_s = self._cached, asyncio.get_running_loop().time()
        if cached is not None and cached[0] >= now_s - self._ttl_s:
            return cached[1]
        if self._fetching is None or self._fetching.done():
            self._fetching = asyncio.create_task(self._refresh())
            self._tasks.add(self._fetching)
            self._fetching.add_done_callback(self._on_done)
        fetching = self._fetching
        if cached is not None and cached[0] >= now_s - STALE_S:
            await asyncio.wait({fetching}, timeout=WAIT_S)
            if not fetching.done():
                return cached[1]
        return await asyncio.shield(fetching)

    def invalidate(self) -> None:
        """Invalidate the cache, so that later callers get a fetch started after this call."""
        self._cached = self._fetching = None

    async def _refresh(self) -> T:
        began_s = asyncio.get_running_loop().time()
        value = await self._fetch()
        if self._fetching is asyncio.current_task():
            self._cached = began_s, value
        return value

    def _on_done(self, task: asyncio.Task[T]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # Mark the exception as retrieved; any waiters have received it.
