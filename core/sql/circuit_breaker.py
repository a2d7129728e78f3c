"""Circuit breaker that fails transactions quickly while a database server is unavailable.

Without it, each queued request would wait for its own timeout, one after the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from core.sql.connection import ServerUnavailable

PROBE_WAIT_S = 1.0


class CircuitBreaker:
    """The availability of one kind of transaction.

    `probe` tries such a transaction, and raises ServerUnavailable within a bounded time if it
    fails. At most one probe runs at a time.
    """

    def __init__(self, probe: Callable[[], Awaitable[None]]) -> None:
        self._probe = probe
        self._task: asyncio.Task[None] | None = None
        self._failure = ""

    def trip(self, reason: str) -> None:
        """Reject transactions until a probe succeeds."""
        self._failure = reason

    def reset(self) -> None:
        """Accept transactions again."""
        self._failure = ""

    def check(self) -> None:
        """Raise ServerUnavailable if the breaker has tripped."""
        if self._failure:
            raise ServerUnavailable(self._failure)

    async def wait_for_recovery(self) -> None:
        """If the breaker has tripped, wait up to `PROBE_WAIT_S` seconds for a probe."""
        if self._failure:
            await asyncio.wait([self.start_probe()], timeout=PROBE_WAIT_S)

    def start_probe(self) -> asyncio.Task[None]:
        """Return the running probe, or start one. Its result trips or resets the breaker."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run_probe())
        return self._task

    async def close(self) -> None:
        """Cancel a running probe."""
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    async def _run_probe(self) -> None:
        try:
            await self._probe()
        except ServerUnavailable as error:
            self.trip(str(error))
        else:
            self.reset()
