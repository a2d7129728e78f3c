"""Lock with one queue per requester, served round-robin.

A thousand requests from one project wait for each other, but another project's next request waits
for only one of them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextvars import ContextVar

# The requester on whose behalf the task runs.
REQUESTER: ContextVar[str] = ContextVar("asker", default="")


class FairLock:
    """Fair semaphore that admits up to `slots` holders at a time."""

    def __init__(self, slots: int = 1) -> None:
        self._free = slots
        # Ordered by turn, next requester first.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(REQUESTER.get(), deque()).append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():  # The lock had already been granted.
                self._release()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._release()

    def _release(self) -> None:
        while self._waiting:
            requester = next(iter(self._waiting))
            waiters = self._waiting.pop(requester)
            waiter = waiters.popleft()
            if waiters:
                self._waiting[requester] = waiters
            if not waiter.done():
                waiter.set_result(None)
                return
        self._free += 1
