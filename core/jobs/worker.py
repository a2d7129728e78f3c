"""Does what was promised with 202: claims rows of work, performs them side by side, retries, gives up at the deadline.

A job's `perform` does everything outside SQL (again and again if need be: the library's verbs may be repeated) and
returns the change of rows that ends it, which commits together with the removal of the work's row. After a crash the
rows are still there, so another process goes on; nothing stays in an `-ing` status. An attempt whose lease could not be renewed ends
before anybody else may begin the next one, by this process's own clock; see `core.jobs.attempt` for one that was frozen.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Generic, NamedTuple, Protocol, TypeVar

import sqlalchemy as sa

from core.env import Env
from core.errors import Refused, RingstackError, Unavailable
from core.jobs.attempt import Attempt, AttemptLost, current
from core.jobs.queue import LEASE_US, SECOND_US, Job, JobQueue
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.fair_lock import ASKER
from core.sql.rows import Row

log = logging.getLogger("ringstack.worker")

LOOK_EVERY_S = 2.0
RENEW_EVERY_S = 5.0
HOLD_S = LEASE_US / SECOND_US - 4.0  # how long one goes on without renewing: less than others wait
LEAVE_S = 1.0
SIDE_BY_SIDE = 16  # half of it for one project
PAUSE_S_MAX = 30
TIDY_EVERY_US = 3600 * SECOND_US


class JobHost(Protocol):
    """The service that a worker works for."""

    @property
    def env(self) -> Env:
        """Chance, and in the simulator which rules are left out."""
        ...

    @property
    def database(self) -> Database:
        """Where its work is written."""
        ...

    @property
    def node(self) -> str:
        """The machine's name."""
        ...

    @property
    def woken(self) -> asyncio.Event:
        """Set when there is work."""
        ...

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the database's clock."""
        ...

    def new_id(self) -> str:
        """A fresh UUID."""
        ...

    def wake(self) -> None:
        """There is work."""
        ...


S = TypeVar("S", bound=JobHost)
Finish = Callable[[Connection], Awaitable[None]]
Tidy = Callable[[Connection, int], Awaitable[object]]


class Reschedule(Exception):
    """Raised by a handler whose work goes on elsewhere: the job is free for others meanwhile, holds no place, and nothing has failed."""

    def __init__(self, after_s: float) -> None:
        super().__init__()
        self.after_s = after_s


class JobHandler(NamedTuple, Generic[S]):
    """One kind of work, and what it leaves behind when it cannot be done. Without `on_failure` it is tried for as long as it takes."""

    perform: Callable[[S, Row], Awaitable[Finish]]
    on_failure: Callable[[S, Connection, Row, str], Awaitable[None]] | None = None


class _Held(NamedTuple):
    """A row that this process holds, and when it lets go unless it is renewed."""

    row: Row
    lease: asyncio.Timeout


def pause_s(attempts: int) -> int:
    """How long to wait before trying again: 1, 2, 4 … seconds."""
    return min(PAUSE_S_MAX, 1 << min(attempts - 1, 10))


class Worker(Generic[S]):
    """One process's share of the work. `tidy` forgets what is old, once an hour."""

    def __init__(
        self,
        service: S,
        queue: JobQueue,
        handlers: Mapping[str, JobHandler[S]],
        *,
        tidy: Tidy | None = None,
        side_by_side: int = SIDE_BY_SIDE,
    ) -> None:
        self._service = service
        self._queue = queue
        self._handlers = handlers
        self._forget = tidy
        self._side_by_side = side_by_side
        self._owner = f"{service.node}/{service.new_id()}"[:64]
        self._tasks: set[asyncio.Task[None]] = set()
        self._at_work: dict[str, str] = {}  # parties of the jobs that are being done, by id
        self._held: dict[str, _Held] = {}
        self._tidied_us = 0

    async def run_for_ever(self) -> None:
        """Take over what an earlier process left, then work until cancelled."""
        has_taken_over = False
        renewing = asyncio.create_task(self._renew_for_ever())
        try:
            while True:
                try:
                    if not has_taken_over:
                        await self.take_over()
                        has_taken_over = True
                    await self._look()
                    await self.tidy()
                except (Unavailable, sa.exc.SQLAlchemyError) as error:
                    log.warning("work waits for the database: %s", error)
                await self._sleep()
        finally:
            tasks = (renewing, *self._tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._at_work.clear()  # some may not have begun

    async def take_over(self) -> None:
        """What an earlier process of this node was at is free at once."""
        async with self._service.database.write() as db:
            await self._queue.take_over(db, self._service.node, self._service.now_us())

    async def _sleep(self) -> None:
        try:
            async with asyncio.timeout(
                LOOK_EVERY_S
            ):  # (`wait_for` of 3.11 may lose a cancellation)
                await self._service.woken.wait()
        except TimeoutError:
            return
        self._service.woken.clear()

    async def tidy(self) -> None:
        """Forget what is old, now and then."""
        now_us = self._service.now_us()
        if self._forget is None or now_us - self._tidied_us < TIDY_EVERY_US:
            return
        self._tidied_us = now_us
        async with self._service.database.write() as db:
            await self._forget(db, now_us)

    async def _look(self) -> None:
        if len(self._at_work) >= self._side_by_side or not await self._anything():
            return
        began_s = asyncio.get_running_loop().time()
        for row in await self._claim():
            task = asyncio.create_task(self._do(row, began_s))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _claim(self) -> list[Row]:
        async with self._service.database.write() as db:
            now_us, places = self._service.now_us(), self._side_by_side
            claimed = await self._queue.claim(
                db, self._owner, now_us, places, self._at_work, self._handlers
            )
        self._at_work |= {row["id"]: self._queue.party_of(row) for row in claimed}
        return claimed

    async def _anything(self) -> bool:
        async with self._service.database.read() as db:
            now_us = self._service.now_us()
            return await self._queue.ready(db, now_us, self._at_work, self._handlers) > 0

    async def _renew_for_ever(self) -> None:
        while True:
            await asyncio.sleep(RENEW_EVERY_S)
            if not self._held:
                continue
            try:
                await self._renew()
            except (Unavailable, sa.exc.SQLAlchemyError) as error:
                log.warning("work could not be renewed: %s", error)

    async def _renew(self) -> None:
        began_s, held = asyncio.get_running_loop().time(), dict(self._held)
        claimed = [one.row for one in held.values()]
        async with self._service.database.write() as db:
            kept = await self._queue.renew(db, claimed, self._service.now_us())
        for name, one in held.items():
            if self._held.get(name) is one and not one.lease.expired():
                # whoever has just ended his own job is on his way out
                over_s = asyncio.get_running_loop().time() + LEAVE_S
                one.lease.reschedule(began_s + HOLD_S if name in kept else over_s)

    async def begin(self, db: Connection, job: Job) -> Row:
        """Add a job whose first attempt is the caller's: he goes on inside `hold`. When he dies, the handler finds attempt 2."""
        return await self._queue.add(db, job, self._owner)

    @contextlib.asynccontextmanager
    async def hold(self, row: Row, began_s: float) -> AsyncIterator[None]:
        """Be the attempt that claimed a row, at `began_s` of the loop's time, while the block runs: its lease is renewed.

        Raises AttemptLost when it has been lost or could not be renewed.
        """
        lease = asyncio.timeout_at(began_s + HOLD_S)
        held = _Held(row, lease)
        try:
            async with lease:
                self._held[row["id"]] = held
                attempt = Attempt(self._service.database, self._queue, row)
                fenced = not self._service.env.quirk("attempt-not-fenced")
                with current(attempt) if fenced else contextlib.nullcontext():
                    yield
        except TimeoutError:
            if not lease.expired():
                raise
            raise AttemptLost("it has ended, or its lease could not be renewed") from None
        finally:
            if self._held.get(row["id"]) is held:
                del self._held[row["id"]]

    async def _do(self, row: Row, began_s: float) -> None:
        ASKER.set(row["project_id"])
        try:
            await self.perform(row, began_s)
        except Exception:
            log.exception("%s of %s failed", row["kind"], row["subject_id"])
        finally:
            self._service.wake()

    async def perform(self, row: Row, began_s: float) -> None:
        """One attempt at one row that this worker has claimed."""
        try:
            async with self.hold(row, began_s):
                await self._attempt(self._handlers[row["kind"]], row)
        except AttemptLost as error:
            log.warning("%s of %s is left to others: %s", row["kind"], row["subject_id"], error)
        finally:
            self._at_work.pop(row["id"], None)

    async def _attempt(self, handler: JobHandler[S], row: Row) -> None:
        try:
            finish = await self._in_time(handler, row)
        except Reschedule as again:
            until_us = self._service.now_us() + int(again.after_s * SECOND_US)
            async with self._service.database.write() as db:
                await self._queue.release(db, row["id"], until_us)
        except Refused as error:
            await self._fail(handler, row, error.message)
        except (RingstackError, OSError, TimeoutError) as error:
            await self._again(handler, row, str(error) or "it took too long")
        except AttemptLost:
            raise
        except Exception as error:
            log.exception("%s of %s", row["kind"], row["subject_id"])
            await self._again(handler, row, f"an unexpected error ({type(error).__name__})")
        else:
            async with self._service.database.write() as db:
                await finish(db)
                await self._queue.end(db, row["id"])

    async def _in_time(self, handler: JobHandler[S], row: Row) -> Finish:
        left_s = (row["deadline_us"] - self._service.now_us()) / SECOND_US
        if left_s <= 0 and row["attempts"] > 1:
            raise TimeoutError
        async with asyncio.timeout(max(left_s, 1.0)):
            return await handler.perform(self._service, row)

    async def _again(self, handler: JobHandler[S], row: Row, reason: str) -> None:
        now_us = self._service.now_us()
        until_us = now_us + pause_s(row["attempts"]) * SECOND_US
        if until_us >= row["deadline_us"]:
            await self._fail(handler, row, reason)
            return
        log.info("%s of %s is tried again: %s", row["kind"], row["subject_id"], reason)
        async with self._service.database.write() as db:
            await self._queue.release(db, row["id"], until_us)

    async def _fail(self, handler: JobHandler[S], row: Row, reason: str) -> None:
        end = "put off" if handler.on_failure is None else "given up"
        log.warning("%s of %s is %s: %s", row["kind"], row["subject_id"], end, reason)
        async with self._service.database.write() as db:
            if handler.on_failure is None:
                await self._queue.put_off(db, row["id"], self._service.now_us())
                return
            # with what this attempt has written down of what it made
            now = await rows.by_id(db, self._queue.table, row["id"]) or row
            await handler.on_failure(self._service, db, now, reason)
            await self._queue.end(db, row["id"])

    async def run_until_idle(self, rounds: int = 200) -> None:
        """Do everything that is ready, until nothing is: for tests, beside or instead of `run_for_ever`."""
        for _ in range(rounds):
            began_s = asyncio.get_running_loop().time()
            claimed = await self._claim()
            if not claimed:
                return
            for row in claimed:
                await self.perform(row, began_s)
