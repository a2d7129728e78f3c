"""The end of a log: entries on their way, a few at a time, committed in order.

Promises: an entry counts as committed when it and every entry before it are in the store under this branch. A name that
is taken by somebody else's END means that a later attachment has closed the branch: everything waiting is then fenced,
for good. Trouble of the store is waited out; whoever waits for an entry meanwhile is told after a while. Anything unexpected ends the
log: its next attachment begins with what is stored.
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
from volume.branch import Row, entry_name
from volume.contract import Fenced, Told
from volume.entry import END, Entry
from volume.objects import DATA_MARK, Objects
from volume.recovery import Recovery

log = logging.getLogger("ringstack.volume")

RETRY_S = 0.05
RETRY_MAX_S = 2.0
MOMENT_S = 0.01


class Payload(Protocol):
    """What wants to become an entry."""

    def load(self, branch: str, sequence: int) -> tuple[Entry, bytes]:
        """The entry and the whole object, once its number is known."""
        ...


class Ticket:
    """A place in the queue. `number` is that of its entry, once it is committed."""

    def __init__(self, cargo: Payload) -> None:
        self.cargo = cargo
        self.entry: Entry | None = None
        self.body = b""  # the whole object, until it is stored; of a small one also after that
        self.stored = False
        self.pause_s = RETRY_S  # before the next try
        self.number = 0
        self.waiting: list[asyncio.Future[None]] = []
        self._told: Told | None = None

    def commit(self, number: int) -> None:
        """Let those go on who wait for it."""
        self.number = number
        self.answer(durable=True)
        _wake(self.waiting)

    def tell(self, told: Told) -> None:
        """Call this once it is committed, or in trouble: of that a flush will learn."""
        self._told = told

    def answer(self, *, durable: bool) -> None:
        """Call what is to be told."""
        told, self._told = self._told, None
        if told is not None:
            told(durable)


def _wake(waiting: list[asyncio.Future[None]], error: RingstackError | None = None) -> None:
    """Let everybody go on, or tell him why not."""
    for future in waiting:
        if future.done():
            continue
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(copy_error(error))
    waiting.clear()


class Log:
    """Appends to one branch. `committed` is called for every entry, in order, right after those who wait were told."""

    def __init__(
        self,
        objects: Objects,
        recovery: Recovery,
        row: Row,
        *,
        window: int,
        committed: Callable[[Ticket], None],
        failed: Callable[[RingstackError], None],
        broken: frozenset[str] = frozenset(),
    ) -> None:
        self._objects = objects
        self._recovery = recovery
        self._row = row
        self._next = row.first
        self._window = window
        self._committed = committed
        self._failed = failed
        self._broken = broken
        self._queue: deque[Ticket] = deque()
        self._flying: deque[Ticket] = deque()
        self._told: deque[Ticket] = deque()  # committed, and `committed` does not know yet
        self._tasks: set[asyncio.Task[Any]] = set()
        self._room: list[asyncio.Future[None]] = []
        self._moment: asyncio.TimerHandle | None = None
        self.paused = False
        self.awaited = False  # somebody waits for `committed` to be called
        self.failure: RingstackError | None = None
        self.trouble: RingstackError | None = None

    @property
    def busy(self) -> bool:
        """Something is on its way or waits."""
        return bool(self._queue or self._flying)

    @property
    def crowded(self) -> bool:
        """Entries wait for the window, and so has everybody else to."""
        return bool(self._queue)

    @property
    def idle_slot(self) -> bool:
        """An entry given now would go at once."""
        return not self._queue and len(self._flying) < self._window and not self.paused

    def send(self, cargo: Payload) -> Ticket:
        """Queue what shall be the next entry. Raises Fenced."""
        self.check()
        ticket = Ticket(cargo)
        self._queue.append(ticket)
        self.pump()
        return ticket

    def check(self) -> None:
        """Raises what ended this log."""
        if self.failure is not None:
            raise copy_error(self.failure)

    def pump(self) -> None:
        """Send what the window allows."""
        while self._queue and len(self._flying) < self._window and not self.paused:
            ticket, sequence = self._queue[0], self._next
            try:
                ticket.entry, ticket.body = ticket.cargo.load(self._row.branch, sequence)
            except Exception as error:
                self._break(sequence, error)
                return
            self._queue.popleft()
            self._next += 1
            self._flying.append(ticket)
            self._send(ticket)
            if "early-flush" in self._broken:
                ticket.commit(sequence)
        if not self._queue:
            _wake(self._room)

    async def room(self, timeout_s: float) -> None:
        """Until nothing waits for the window. Raises Fenced, Full, Unavailable."""
        while self._queue:
            self.check()
            await self._within(self._room, timeout_s)
        self.check()

    async def durable(self, ticket: Ticket, timeout_s: float) -> int:
        """Until an entry is committed; its number. Raises Fenced, Full, Unavailable."""
        if not ticket.number:
            self.check()
            await self._within(ticket.waiting, timeout_s)
        return ticket.number

    async def wait(self, ticket: Ticket, timeout_s: float) -> int:
        """The same, and until the map has it."""
        number = await self.durable(ticket, timeout_s)
        self.catch_up()
        return number

    async def _within(self, waiting: list[asyncio.Future[None]], timeout_s: float) -> None:
        """Until they are woken."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        waiting.append(future)
        timer = loop.call_later(timeout_s, self._too_late, future)
        try:
            await future
        finally:
            timer.cancel()

    def _too_late(self, future: asyncio.Future[None]) -> None:
        _wake([future], self.why_late())

    def why_late(self) -> RingstackError:
        """What keeps an entry from being stored."""
        if self.trouble is not None:
            return copy_error(self.trouble)
        return Unavailable("NotDurable", "the log does not advance")

    def _send(self, ticket: Ticket) -> None:
        """Begin to put an entry into the store."""
        assert ticket.entry is not None
        name = entry_name(self._row, ticket.entry.sequence)
        stored = partial(self._stored, ticket)
        adding = self._objects.add(self._row.volume, name, ticket.body, DATA_MARK, stored)
        task = asyncio.get_running_loop().create_task(adding)
        self._tasks.add(task)
        task.add_done_callback(partial(self._added, ticket))
        if self._told:
            asyncio.get_running_loop().call_soon(self.catch_up)

    def _added(self, ticket: Ticket, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        error = task.exception()
        if error is None:
            self._stored(ticket)
        elif self.failure is None:
            overcoming = asyncio.get_running_loop().create_task(self._overcome(ticket, error))
            self._tasks.add(overcoming)
            overcoming.add_done_callback(self._tasks.discard)

    def _stored(self, ticket: Ticket) -> None:
        if ticket.stored:
            return
        self.trouble = None
        ticket.stored = True
        if len(ticket.body) > INLINE_BYTES_MAX:
            ticket.body = b""
        self._advance()

    async def _overcome(self, ticket: Ticket, error: BaseException) -> None:
        """An entry could not be stored: trouble is waited out, anything else ends the log."""
        assert ticket.entry is not None
        if isinstance(error, Unavailable):
            self._note(error)
            await asyncio.sleep(ticket.pause_s)
            ticket.pause_s = min(RETRY_MAX_S, 2 * ticket.pause_s)
            if self.failure is None:
                self._send(ticket)
            return
        try:
            if isinstance(error, PreconditionFailed) and await self._ours(ticket.entry):
                self._stored(ticket)
            elif isinstance(error, PreconditionFailed | NotFound):
                self.fail(Fenced(self._row.volume))
            else:
                raise error
        except RingstackError as failure:
            self.fail(failure)
        except Exception as unexpected:
            self._break(ticket.entry.sequence, unexpected)

    def _break(self, sequence: int, error: Exception) -> None:
        """End because of an error that nobody has thought of: an entry that is missing would take all after it along."""
        log.error("no entry %d of volume %s", sequence, self._row.volume, exc_info=error)
        self.fail(Bug("BrokenLog", "the attachment has failed, and has to begin again"))

    async def _ours(self, entry: Entry) -> bool:
        """The object that is there is what an earlier try of ours put."""
        while True:
            try:
                found = await self._recovery.entry(self._row, entry.sequence)
            except NotFound:
                return False
            except Unavailable:
                await asyncio.sleep(RETRY_S)
                continue
            return found is not None and found.kind != END

    def _note(self, error: RingstackError) -> None:
        """Whoever waits learns at once that there is no room; other trouble may pass in time."""
        self.trouble = error
        for ticket in (*self._flying, *self._queue):
            ticket.answer(durable=False)
        if isinstance(error, Full):
            for waiting in (*(ticket.waiting for ticket in self._flying), self._room):
                _wake(waiting, error)

    def _advance(self) -> None:
        while self._flying and self._flying[0].stored:
            ticket = self._flying.popleft()
            assert ticket.entry is not None
            ticket.commit(ticket.entry.sequence)
            self._told.append(ticket)
        if self._told:
            self._catch_up_soon()
        self.pump()

    def _catch_up_soon(self) -> None:
        """Behind what is on its way, or while the next entry is; if none comes, after a moment."""
        loop = asyncio.get_running_loop()
        if self.awaited or self.busy:
            loop.call_soon(self.catch_up)
        elif self._moment is None:
            self._moment = loop.call_later(MOMENT_S, self._moment_is_over)

    def _moment_is_over(self) -> None:
        self._moment = None
        self.catch_up()

    def catch_up(self) -> None:
        """Tell `committed` of what is; an answer that waited for it is on its way by now."""
        while self._told:
            self._committed(self._told.popleft())

    def fail(self, error: RingstackError) -> None:
        """Nothing of this log is written any more."""
        if self.failure is not None:
            return
        self.failure = error
        for ticket in [*self._flying, *self._queue]:
            ticket.answer(durable=False)
            _wake(ticket.waiting, error)
        _wake(self._room, error)
        self._queue.clear()
        self._flying.clear()
        self._failed(error)

    async def settle(self) -> None:
        """Until nothing is on its way any more, whatever waits in the queue."""
        while self._flying and self.failure is None:
            await asyncio.wait(self._tasks)
        self.catch_up()

    def abandon(self) -> None:
        """Stop everything."""
        self.fail(Fenced(self._row.volume))
        self._told.clear()
        if self._moment is not None:
            self._moment.cancel()
        for task in self._tasks:
            task.cancel()
