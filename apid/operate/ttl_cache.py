"""What takes a moment to find out and many want to know: looked up once for all who ask within a few seconds."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

PATIENCE_S = 0.5
STALE_S = 60.0

T = TypeVar("T")


class TtlCache(Generic[T]):
    """The last answer of `look`, asked again when it is older than `fresh_s`. What it raises is raised for who has asked.

    A look that takes long, because something hangs, holds nobody up who can be given the last answer: it is there for the next.
    """

    def __init__(self, look: Callable[[], Awaitable[T]], fresh_s: float) -> None:
        self._look = look
        self._fresh_s = fresh_s
        self._found: tuple[float, T] | None = None  # and when the look began
        self._looking: asyncio.Task[T] | None = None
        self._tasks: set[asyncio.Task[T]] = set()

    async def get(self) -> T:
        """The answer: new, or at most `STALE_S` old."""
        found, now_s = self._found, asyncio.get_running_loop().time()
        if found is not None and found[0] >= now_s - self._fresh_s:
            return found[1]
        if self._looking is None or self._looking.done():
            self._looking = asyncio.create_task(self._look_now())
            self._tasks.add(self._looking)
            self._looking.add_done_callback(self._ended)
        looking = self._looking
        if found is not None and found[0] >= now_s - STALE_S:
            await asyncio.wait({looking}, timeout=PATIENCE_S)
            if not looking.done():
                return found[1]
        return await asyncio.shield(looking)

    def forget(self) -> None:
        """Something was changed: who asks from now on gets a look that begins after it."""
        self._found = self._looking = None

    async def _look_now(self) -> T:
        began_s = asyncio.get_running_loop().time()
        found = await self._look()
        if self._looking is asyncio.current_task():
            self._found = began_s, found
        return found

    def _ended(self, task: asyncio.Task[T]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # whoever waited was told
