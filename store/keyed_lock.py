"""Per-key lock with first-come, first-served order."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Hashable


class KeyedLock:
    """Mutual exclusion by key, with no cost for keys that are not held."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, deque[asyncio.Future[None]]] = {}

    def hold(self, key: Hashable, timeout_s: float) -> KeyGuard:
        """Return an async context manager that holds the key.

        Entering it raises TimeoutError if the key is not acquired in time.
        """
        return KeyGuard(self, key, timeout_s)

    async def acquire(self, key: Hashable, timeout_s: float) -> None:
        """Acquire the key. Release it with `release`."""
        queue = self._queues.get(key)
        if queue is None:
            self._queues[key] = deque()
        else:
            await self._wait(queue, timeout_s)

    async def _wait(self, queue: deque[asyncio.Future[None]], timeout_s: float) -> None:
        ticket: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        queue.append(ticket)
        try:
            async with asyncio.timeout(timeout_s):
                await ticket
        except BaseException:
            if ticket.done() and not ticket.cancelled():
                self.release(
                    next(key for key, other_queue in self._queues.items() if other_queue is queue)
                )
            raise

    def release(self, key: Hashable) -> None:
        """Release the key to the next waiter."""
        queue = self._queues[key]
        while queue:
            ticket = queue.popleft()
            if not ticket.done():
                ticket.set_result(None)
                return
        del self._queues[key]


class KeyGuard:
    """Context manager for one hold of a key.

    It is a class for speed, because every register mutation uses it.
    """

    __slots__ = ("_key", "_lock", "_timeout_s")

    def __init__(self, lock: KeyedLock, key: Hashable, timeout_s: float) -> None:
        self._lock = lock
        self._key = key
        self._timeout_s = timeout_s

    async def __aenter__(self) -> None:
        await self._lock.acquire(self._key, self._timeout_s)

    async def __aexit__(self, *_: object) -> None:
        self._lock.release(self._key)
