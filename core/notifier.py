"""In-process change notifications for long polls.

A long poll first reads the change counter, `Notifier.mark`, and then checks its state. It waits
until the counter passes that value or a timeout expires, and checks the state again.

A wake-up carries no data, so a spurious one is harmless. A change in another process sends no
wake-up, so the long poll sees it only after the timeout.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

from core.observability.trace import TRACE


class Notifier:
    """A change counter that tasks can wait on."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._mark = 0

    @property
    def mark(self) -> int:
        """The number of changes so far; read it before checking the state."""
        return self._mark

    def wake(self) -> None:
        """Record a change and wake all waiters."""
        self._mark += 1
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, timeout_s: float, mark: int | None = None) -> bool:
        """Wait for the next change, or any change since `mark`; return False on timeout."""
        if mark is not None and mark != self._mark:
            return True
        began_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
        except TimeoutError:
            return False
        finally:
            # Time spent in a long poll does not count as request latency.
            if (trace := TRACE.get()) is not None:
                trace.long_poll_s += asyncio.get_running_loop().time() - began_s
        return True


class NotifierRegistry:
    """Independent notifiers by name, each dropped when it is no longer referenced."""

    def __init__(self) -> None:
        self._notifiers = WeakValueDictionary[str, Notifier]()

    def of(self, name: str) -> Notifier:
        """Return the notifier for a name, creating it if needed."""
        return self._notifiers.setdefault(name, Notifier())

    def wake(self, name: str | None) -> None:
        """Wake the waiters of a named notifier; None is ignored."""
        notifier = self._notifiers.get(name or "")
        if notifier is not None:
            notifier.wake()
