"""Appending to a log, with a few entries in flight and in-order commits.

An entry is committed when it and every earlier entry are stored on this branch. If another
attachment's END already occupies an entry's name, the branch is closed, and all pending entries are
permanently fenced.

Store failures are retried, and waiters receive an error after a timeout. Any unexpected error ends
the log, and the next attachment resumes from the stored entries.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from core.errors import (
    Bug,
    Full,
    NotFound,
    PreconditionFailed,
    RingstackError,
    Unavailable,
    copy_error,
)
from core.limits import INLINE_BYTES_MAX
from store.log_objects import DATA_MARK, Objects
from volume.contract import Fenced, WriteCallback
from volume.format.branch import BranchRow, entry_name
from volume.format.entry import END, Entry
from volume.recovery import Recovery

log = logging.getLogger("ringstack.volume")

RETRY_S = 0.05
RETRY_MAX_S = 2.0
CATCH_UP_DELAY_S = 0.01


class Payload(Protocol):
    """Content that will become a log entry."""

    def load(self, branch: str, sequence: int) -> tuple[Entry, bytes]:
        """Return the entry and the full object body for the assigned sequence number."""
        ...


class Ticket:
    """A queued log entry. `number` is its sequence number once it is committed."""

    def __init__(self, payload: Payload) -> None:
        self.payload = payload
        self.entry: Entry | None = None
        # The full object, kept until it is stored. Small bodies are kept afterwards too.
        self.body = b""
        self.stored = False
        self.pause_s = RETRY_S  # Delay before the next retry.
        self.number = 0
        self.waiting: list[asyncio.Future[None]] = []
        self._callback: WriteCallback | None = None

    def commit(self, number: int) -> None:
        """Mark the entry as committed and wake its waiters."""
        self.number = number
        self.notify(durable=True)
        _wake(self.waiting)

    def set_callback(self, callback: WriteCallback) -> None:
        """Register a callback for commit or failure. A later flush reports the error."""
        self._callback = callback

    def notify(self, *, durable: bool) -> None:
        """Call the registered callback, at most once."""
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(durable)


def _wake(waiting: list[asyncio.Future[None]], error: RingstackError | None = None) -> None:
    """Wake all waiters, with `error` if one is given."""
    for future in waiting:
        if future.done():
            continue
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(copy_error(error))
    waiting.clear()


class Log:
    """Appender to one branch of a log.

    `committed` is called for every entry, in order, just after its waiters are woken.
    """

    def __init__(
        self,
        objects: Objects,
        recovery: Recovery,
        row: BranchRow,
        *,
        window: int,
        committed: Callable[[Ticket], None],
        failed: Callable[[RingstackError], None],
    ) -> None:
        self._objects = objects
        self._recovery = recovery
        self._row = row
        self._next = row.first
        self._window = window
        self._on_committed = committed
        self._on_failed = failed
        self._queue: deque[Ticket] = deque()
        self._in_flight: deque[Ticket] = deque()
        # Committed entries not yet passed to the `committed` callback.
        self._unreported: deque[Ticket] = deque()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._capacity_waiters: list[asyncio.Future[None]] = []
        self._catch_up_timer: asyncio.TimerHandle | None = None
        self.paused = False
        self.awaited = False  # Whether a caller is waiting for the `committed` callback.
        self.failure: RingstackError | None = None
        self.last_error: RingstackError | None = None

    @property
    def busy(self) -> bool:
        """Whether any entry is in flight or queued."""
        return bool(self._queue or self._in_flight)

    @property
    def backlogged(self) -> bool:
        """Whether entries are waiting to be sent, so that a new entry would also wait."""
        return bool(self._queue)

    @property
    def has_free_slot(self) -> bool:
        """Whether a new entry would be sent immediately."""
        return not self._queue and len(self._in_flight) < self._window and not self.paused

    def send(self, payload: Payload) -> Ticket:
        """Queue a payload as the next entry. Raise Fenced if the log is fenced."""
        self.check()
        ticket = Ticket(payload)
        self._queue.append(ticket)
        self.pump()
        return ticket

    def check(self) -> None:
        """Raise the error that ended this log, if any."""
        if self.failure is not None:
            raise copy_error(self.failure)

    def pump(self) -> None:
        """Send queued entries until the limit on entries in flight is reached, unless paused."""
        while self._queue and len(self._in_flight) < self._window and not self.paused:
            ticket, sequence = self._queue[0], self._next
            try:
                ticket.entry, ticket.body = ticket.payload.load(self._row.branch, sequence)
            except Exception as error:
                self._fail_unexpectedly(sequence, error)
                return
            self._queue.popleft()
            self._next += 1
            self._in_flight.append(ticket)
            self._send(ticket)
        if not self._queue:
            _wake(self._capacity_waiters)

    async def wait_for_capacity(self, timeout_s: float) -> None:
        """Wait until the queue is empty. May raise Fenced, Full or Unavailable."""
        while self._queue:
            self.check()
            await self._wait_on(self._capacity_waiters, timeout_s)
        self.check()

    async def wait_durable(self, ticket: Ticket, timeout_s: float) -> int:
        """Wait until an entry is committed and return its number.

        The possible errors are Fenced, Full and Unavailable.
        """
        if not ticket.number:
            self.check()
            await self._wait_on(ticket.waiting, timeout_s)
        return ticket.number

    async def wait_applied(self, ticket: Ticket, timeout_s: float) -> int:
        """Wait until an entry is committed and applied to the map; return its number."""
        number = await self.wait_durable(ticket, timeout_s)
        self.catch_up()
        return number

    async def _wait_on(self, waiting: list[asyncio.Future[None]], timeout_s: float) -> None:
        """Join the waiter list and wait to be woken, for at most `timeout_s`."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        waiting.append(future)
        timer = loop.call_later(timeout_s, self._on_timeout, future)
        try:
            await future
        finally:
            timer.cancel()

    def _on_timeout(self, future: asyncio.Future[None]) -> None:
        _wake([future], self.delay_error())

    def delay_error(self) -> RingstackError:
        """Return the error that explains why an entry is not stored yet."""
        if self.last_error is not None:
            return copy_error(self.last_error)
        return Unavailable("NotDurable", "the volume log is stalled")

    def _send(self, ticket: Ticket) -> None:
        """Start storing an entry."""
        assert ticket.entry is not None
        name = entry_name(self._row, ticket.entry.sequence)
        stored = partial(self._on_stored, ticket)
        adding = self._objects.add(self._row.volume, name, ticket.body, DATA_MARK, stored)
        task = asyncio.get_running_loop().create_task(adding)
        self._tasks.add(task)
        task.add_done_callback(partial(self._on_add_done, ticket))
        if self._unreported:
            asyncio.get_running_loop().call_soon(self.catch_up)

    def _on_add_done(self, ticket: Ticket, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        error = task.exception()
        if error is None:
            self._on_stored(ticket)
        elif self.failure is None:
            retry_task = asyncio.get_running_loop().create_task(self._handle_failure(ticket, error))
            self._tasks.add(retry_task)
            retry_task.add_done_callback(self._tasks.discard)

    def _on_stored(self, ticket: Ticket) -> None:
        if ticket.stored:
            return
        self.last_error = None
        ticket.stored = True
        if len(ticket.body) > INLINE_BYTES_MAX:
            ticket.body = b""
        self._advance()

    async def _handle_failure(self, ticket: Ticket, error: BaseException) -> None:
        """Handle a failed store call: retry if it is transient, otherwise end the log."""
        assert ticket.entry is not None
        if isinstance(error, Unavailable):
            self._record_error(error)
            await asyncio.sleep(ticket.pause_s)
            ticket.pause_s = min(RETRY_MAX_S, 2 * ticket.pause_s)
            if self.failure is None:
                self._send(ticket)
            return
        try:
            if isinstance(error, PreconditionFailed) and await self._is_earlier_attempt(
                ticket.entry
            ):
                self._on_stored(ticket)
            elif isinstance(error, PreconditionFailed | NotFound):
                self.fail(Fenced(self._row.volume))
            else:
                raise error
        except RingstackError as failure:
            self.fail(failure)
        except Exception as unexpected:
            self._fail_unexpectedly(ticket.entry.sequence, unexpected)

    def _fail_unexpectedly(self, sequence: int, error: Exception) -> None:
        """End the log after an unexpected error, as a gap would lose all later entries."""
        log.error(
            "could not store entry %d of volume %s", sequence, self._row.volume, exc_info=error
        )
        self.fail(Bug("BrokenLog", "the attachment has failed; attach the volume again"))

    async def _is_earlier_attempt(self, entry: Entry) -> bool:
        """Return True if the existing object was stored by this log's earlier attempt."""
        while True:
            try:
                existing = await self._recovery.entry(self._row, entry.sequence)
            except NotFound:
                return False
            except Unavailable:
                await asyncio.sleep(RETRY_S)
                continue
            return existing is not None and existing.kind != END

    def _record_error(self, error: RingstackError) -> None:
        """Record a store error, and report a failure to the callbacks of all pending entries.

        Waiting callers fail immediately only for Full. Other errors may be transient, so the
        callers keep waiting.
        """
        self.last_error = error
        for ticket in (*self._in_flight, *self._queue):
            ticket.notify(durable=False)
        if isinstance(error, Full):
            for waiting in (
                *(ticket.waiting for ticket in self._in_flight),
                self._capacity_waiters,
            ):
                _wake(waiting, error)

    def _advance(self) -> None:
        while self._in_flight and self._in_flight[0].stored:
            ticket = self._in_flight.popleft()
            assert ticket.entry is not None
            ticket.commit(ticket.entry.sequence)
            self._unreported.append(ticket)
        if self._unreported:
            self._catch_up_soon()
        self.pump()

    def _catch_up_soon(self) -> None:
        """Schedule `catch_up`, which passes committed entries to the `committed` callback.

        It runs without delay if entries are pending or a caller is waiting for the log. In all
        other cases it runs after `CATCH_UP_DELAY_S`.
        """
        loop = asyncio.get_running_loop()
        if self.awaited or self.busy:
            loop.call_soon(self.catch_up)
        elif self._catch_up_timer is None:
            self._catch_up_timer = loop.call_later(CATCH_UP_DELAY_S, self._on_catch_up_timer)

    def _on_catch_up_timer(self) -> None:
        self._catch_up_timer = None
        self.catch_up()

    def catch_up(self) -> None:
        """Call the `committed` callback for each committed entry not yet reported to it.

        This work is deferred so that it does not delay the replies to clients.
        """
        while self._unreported:
            self._on_committed(self._unreported.popleft())

    def fail(self, error: RingstackError) -> None:
        """End the log permanently and fail all pending entries with `error`."""
        if self.failure is not None:
            return
        self.failure = error
        for ticket in [*self._in_flight, *self._queue]:
            ticket.notify(durable=False)
            _wake(ticket.waiting, error)
        _wake(self._capacity_waiters, error)
        self._queue.clear()
        self._in_flight.clear()
        self._on_failed(error)

    async def drain(self) -> None:
        """Wait until no entry is in flight, ignoring queued ones."""
        while self._in_flight and self.failure is None:
            await asyncio.wait(self._tasks)
        self.catch_up()

    def abandon(self) -> None:
        """Fence the log and cancel all its tasks."""
        self.fail(Fenced(self._row.volume))
        self._unreported.clear()
        if self._catch_up_timer is not None:
            self._catch_up_timer.cancel()
        for task in self._tasks:
            task.cancel()
