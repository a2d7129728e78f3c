"""The deadline of a write transaction, for which all other writers wait.

A transaction is charged its own CPU time and its slow statements, and not the elapsed time. A busy
machine or other projects' requests therefore do not make it fail. See docs/internals/fairness.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextvars import ContextVar

from core.errors import Refused, RingstackError, Unavailable
from core.fair_lock import REQUESTER
from core.fair_scheduler import Meter

log = logging.getLogger("ringstack.database")

CONTENDED_S = 1.4  # The limit while another project waits for the writer.
UNCONTENDED_S = 5.0  # Heartbeats and job leases need the writer too.
ELAPSED_S = 30.0
CHECK_EVERY_S = 0.02
TOO_LONG = "TransactionTooLong"

_IS_LIMITED: ContextVar[bool] = ContextVar("is_limited", default=False)


@contextlib.contextmanager
def limited(*, applies: bool = True) -> Iterator[None]:
    """Give the write transactions that begin in a `with` block a deadline, if it `applies`."""
    previous = _IS_LIMITED.get()
    _IS_LIMITED.set(previous or applies)
    try:
        yield
    finally:
        _IS_LIMITED.set(previous)


class Deadline:
    """The deadline of one transaction. Without a meter or outside `limited`, it never expires.

    Args:
        meter: The meter of the transaction's task.
        is_contended: Returns True if another project waits for the writer.
    """

    def __init__(self, meter: Meter | None, is_contended: Callable[[], Awaitable[bool]]) -> None:
        self._meter = meter
        self._is_contended = is_contended
        self._timeout = asyncio.timeout(None)
        self._watchdog: asyncio.Task[None] | None = None
        self._start_cpu_s = 0.0
        self.has_delayed_others = False
        self.error: RingstackError | None = None

    def cpu_s(self) -> float:
        """Return the task's CPU time since the start of `running`."""
        meter = self._meter
        return 0.0 if meter is None else meter.cpu_s + meter.step_s() - self._start_cpu_s

    @contextlib.asynccontextmanager
    async def enforced(self) -> AsyncIterator[None]:
        """Cancel the block when the deadline expires, and then raise `error`.

        Unlike an exception from a statement, a cancellation interrupts a slow statement, and no
        handler mistakes it for the failure of one item.
        """
        try:
            async with self._timeout:
                yield
        except Exception:  # The driver may also report the interrupted statement.
            if self.error is None:
                raise
            raise self.error from None

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Charge the time of a block inside `enforced`, which must not include the commit."""
        self._start_cpu_s = self.cpu_s()
        if self._meter is None or not _IS_LIMITED.get():
            yield
            return
        loop = asyncio.get_running_loop()
        watch = self._meter, self._meter.slow_waits_s(), loop.time() + ELAPSED_S

        def start_watchdog() -> None:
            self._watchdog = asyncio.create_task(self._watch(*watch))

        timer = loop.call_later(CONTENDED_S, start_watchdog)
        try:
            yield
        finally:
            timer.cancel()
            if self._watchdog is not None:
                self._watchdog.cancel()
        if self.error is not None:  # The block ended before the cancellation arrived.
            self._timeout.reschedule(None)
            raise self.error

    async def _watch(self, meter: Meter, earlier_waits_s: float, end_s: float) -> None:
        loop = asyncio.get_running_loop()
        while True:
            cpu_s = self.cpu_s()
            used_s = cpu_s + meter.slow_waits_s() - earlier_waits_s
            if (
                used_s > UNCONTENDED_S
                or loop.time() > end_s
                or (used_s > CONTENDED_S and await self._is_contended())
            ):
                break
            await asyncio.sleep(CHECK_EVERY_S)
        log.warning("a transaction of %s is rolled back after %.1f s", REQUESTER.get(), used_s)
        self.error = _too_long() if cpu_s > CONTENDED_S else _too_slow()
        self._timeout.reschedule(loop.time())


def _too_long() -> Refused:
    return Refused(
        TOO_LONG,
        "The change was rolled back, because it would delay other projects for too long. "
        "Split it into smaller requests.",
    )


def _too_slow() -> Unavailable:
    return Unavailable(
        TOO_LONG,
        "The change was rolled back, because the database took too long. "
        "Try again later, or split it into smaller requests.",
    )
