"""Lock with one queue per requester, served round-robin.

A thousand requests from one project wait for each other, but another project's next request waits
for only one of them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import KeysView
from contextvars import ContextVar

SERVICE_PROJECT_ID = "ringstack-service"  # The project of the cloud's own services and daemons.
# Renewals have their own queue, so that a lease does not expire behind other background work.
LEASE_RENEWAL = "lease renewal"
CLOUD_REQUESTERS = frozenset({"", SERVICE_PROJECT_ID, LEASE_RENEWAL})
# The requester on whose behalf the task runs.
REQUESTER: ContextVar[str] = ContextVar("asker", default="")
# The number of fair locks that the task holds or waits for.
LOCKS_HELD: ContextVar[int] = ContextVar("locks_held", default=0)


def is_tenant(requester: str | None = None) -> bool:
    """Return True unless a requester, by default this task's, is the cloud itself."""
    return (REQUESTER.get() if requester is None else requester) not in CLOUD_REQUESTERS


class FairLock:
    """Fair semaphore that admits up to `slots` holders at a time."""

    def __init__(self, slots: int = 1) -> None:
        self._free = slots
        # Ordered by turn, next requester first.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    def waiting_requesters(self) -> KeysView[str]:
        """Return the requesters that wait for the lock."""
        return self._waiting.keys()

    async def __aenter__(self) -> None:
        LOCKS_HELD.set(LOCKS_HELD.get() + 1)
        if self._free:
            self._free -= 1
            return
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(REQUESTER.get(), deque()).append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            LOCKS_HELD.set(LOCKS_HELD.get() - 1)
            if not waiter.cancelled():  # The lock had already been granted.
                self._release()
            raise

    async def __aexit__(self, *_: object) -> None:
        LOCKS_HELD.set(LOCKS_HELD.get() - 1)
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
