"""The job worker, which claims jobs, runs them concurrently and retries them.

A job is abandoned at its deadline.

A handler's `perform` does all work outside SQL and must be idempotent. It returns a callback whose
row changes commit together with the deletion of the job. Jobs survive a crash and another process
continues them, so no resource stays in a transitional status such as `creating`.

If an attempt cannot renew its lease, a local timer stops it before the lease expires and another
attempt may start. That timer does not help if the process is paused; `core.jobs.attempt` covers
that case.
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
from core.fair_lock import LEASE_RENEWAL, REQUESTER
from core.fair_scheduler import run_fairly
from core.jobs.attempt import Attempt, AttemptLost, current
from core.jobs.queue import LEASE_US, SECOND_US, Job, JobQueue, JobRow, P, owner_name
from core.observability.request_scope import RequestScope
from core.sql import rows
from core.sql.database import Connection, Database

log = logging.getLogger("ringstack.worker")

POLL_INTERVAL_S = 2.0
RENEW_EVERY_S = 5.0
# How long an attempt continues without renewal; shorter than the lease that other workers wait for.
HOLD_S = LEASE_US / SECOND_US - 4.0
EXIT_GRACE_S = 1.0
DEFAULT_CONCURRENCY = 16  # Concurrent jobs, at most half per project.
RETRY_DELAY_S_MAX = 30
PURGE_INTERVAL_US = 3600 * SECOND_US


class JobHost(Protocol):
    """The service that a worker runs jobs for."""

    @property
    def env(self) -> Env:
        """The environment, which supplies randomness and the simulator's deliberate bugs."""
        ...

    @property
    def database(self) -> Database:
        """The database that holds the job table."""
        ...

    @property
    def node(self) -> str:
        """The name of this machine."""
        ...

    @property
    def woken(self) -> asyncio.Event:
        """An event that is set when new jobs are available."""
        ...

    def now_us(self) -> int:
        """Return microseconds since the Unix epoch, by the database's clock."""
        ...

    def new_id(self) -> str:
        """Return a new random UUID."""
        ...

    def wake(self) -> None:
        """Signal that new jobs are available."""
        ...


S = TypeVar("S", bound=JobHost)
Finish = Callable[[Connection], Awaitable[None]]
Purge = Callable[[Connection, int], Awaitable[object]]


class Reschedule(Exception):
    """Raised by a handler to run its job again later, while work continues elsewhere.

    This is not a failure. The job is released and holds no worker slot meanwhile.
    """

    def __init__(self, after_s: float) -> None:
        super().__init__()
        self.after_s = after_s


class JobHandler(NamedTuple, Generic[S, P]):
    """The handler of one job kind, with an optional callback for final failure.

    Without `on_failure`, the job is retried indefinitely.
    """

    perform: Callable[[S, JobRow[P]], Awaitable[Finish]]
    on_failure: Callable[[S, Connection, JobRow[P], str], Awaitable[None]] | None = None


class _LeasedJob(NamedTuple, Generic[P]):
    """A job that this process holds, with a timeout that stops it unless the lease is renewed."""

    row: JobRow[P]
    lease: asyncio.Timeout


def retry_delay_s(attempts: int) -> int:
    """Return the retry delay in seconds: 1, 2, 4 and so on, up to `RETRY_DELAY_S_MAX`."""
    return min(RETRY_DELAY_S_MAX, 1 << min(attempts - 1, 10))


class Worker(Generic[S, P]):
    """The job worker of one process. The `purge` callback purges old data hourly."""

    def __init__(
        self,
        service: S,
        queue: JobQueue[P],
        handlers: Mapping[str, JobHandler[S, P]],
        *,
        purge: Purge | None = None,
        concurrency: int = DEFAULT_CONCURRENCY,
    ) -> None:
        self._service = service
        self._queue = queue
        self._handlers = handlers
        self._purge = purge
        self._concurrency = concurrency
        self._owner = owner_name(service.node, service.new_id())
        self._tasks: set[asyncio.Task[None]] = set()
        self._running: dict[str, str] = {}  # Share keys of the running jobs, by job ID.
        self._leased: dict[str, _LeasedJob[P]] = {}
        self._purged_us = 0

    @property
    def queue(self) -> JobQueue[P]:
        """The queue from which this worker claims jobs."""
        return self._queue

    async def run_forever(self) -> None:
        """Release the previous process's jobs, then run jobs until cancelled."""
        has_released_stale = False
        renewing = asyncio.create_task(self._renew_forever())
        try:
            while True:
                try:
                    if not has_released_stale:
                        await self.release_stale()
                        has_released_stale = True
                    await self._poll()
                    await self.purge_if_due()
                except (Unavailable, sa.exc.SQLAlchemyError) as error:
                    log.warning("jobs are waiting for the database: %s", error)
                await self._sleep()
        finally:
            tasks = (renewing, *self._tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._running.clear()  # Some tasks may have been cancelled before they started.

    async def release_stale(self) -> None:
        """Release the jobs that this node's previous process held."""
        async with self._service.database.write() as db:
            await self._queue.release_stale(db, self._service.node, self._service.now_us())

    async def _sleep(self) -> None:
        try:
            async with asyncio.timeout(
                POLL_INTERVAL_S
            ):  # Avoid `wait_for`, which can lose a cancellation in Python 3.11.
                await self._service.woken.wait()
        except TimeoutError:
            return
        self._service.woken.clear()

    async def purge_if_due(self) -> None:
        """Run the purge callback, at most once per hour."""
        now_us = self._service.now_us()
        if self._purge is None or now_us - self._purged_us < PURGE_INTERVAL_US:
            return
        self._purged_us = now_us
        async with self._service.database.write() as db:
            await self._purge(db, now_us)

    async def _poll(self) -> None:
        if len(self._running) >= self._concurrency or not await self._has_ready_jobs():
            return
        claimed, began_s = await self._claim()
        for row in claimed:
            task = asyncio.create_task(self._run_in_scope(row, began_s))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run_in_scope(self, row: JobRow[P], began_s: float) -> None:
        """Run a job, with the ID of the request that started it in its log lines."""
        with RequestScope({"id": row["request_id"]}):
            await run_fairly(self._run_job(row, began_s), row["kind"])

    async def _claim(self) -> tuple[list[JobRow[P]], float]:
        """Claim ready jobs. Return them, and the start of their leases in event loop time."""
        async with self._service.database.write() as db:
            began_s = asyncio.get_running_loop().time()
            now_us, slots = self._service.now_us(), self._concurrency
            claimed = await self._queue.claim(
                db, self._owner, now_us, slots, self._running, self._handlers
            )
        self._running |= {row["id"]: self._queue.share_key(row) for row in claimed}
        return claimed, began_s

    async def _has_ready_jobs(self) -> bool:
        async with self._service.database.read(snapshot=False) as db:
            now_us = self._service.now_us()
            return await self._queue.has_ready(db, now_us, self._running, self._handlers)

    async def _renew_forever(self) -> None:
        REQUESTER.set(LEASE_RENEWAL)
        loop = asyncio.get_running_loop()
        due_s = loop.time() + RENEW_EVERY_S
        while True:
            await asyncio.sleep(due_s - loop.time())
            due_s = loop.time() + RENEW_EVERY_S  # A slow renewal must not postpone the next one.
            if not self._leased:
                continue
            try:
                await self._renew()
            except (Unavailable, sa.exc.SQLAlchemyError) as error:
                log.warning("job leases could not be renewed: %s", error)

    async def _renew(self) -> None:
        async with self._service.database.write() as db:
            # The leases start now, after the wait for the write lock, which can take seconds.
            began_s, leased_jobs = asyncio.get_running_loop().time(), dict(self._leased)
            claimed = [leased_job.row for leased_job in leased_jobs.values()]
            renewed_ids = await self._queue.renew(db, claimed, self._service.now_us())
        for job_id, leased_job in leased_jobs.items():
            if self._leased.get(job_id) is leased_job and not leased_job.lease.expired():
                # An attempt that has just completed its own job gets a moment to exit.
                over_s = asyncio.get_running_loop().time() + EXIT_GRACE_S
                leased_job.lease.reschedule(began_s + HOLD_S if job_id in renewed_ids else over_s)

    async def begin(self, db: Connection, job: Job[P]) -> JobRow[P]:
        """Add a job that the caller starts itself, and return its row.

        The caller runs the first attempt inside `hold`. If the caller's process dies, a worker runs
        the job's handler as the second attempt.
        """
        return await self._queue.add(db, job, self._owner)

    @contextlib.asynccontextmanager
    async def hold(self, row: JobRow[P], began_s: float) -> AsyncIterator[None]:
        """Hold the job in `row` for the duration of a `with` block, as one attempt.

        The worker renews the lease meanwhile, and the block's database writes are fenced. `began_s`
        is the event loop's time at which the job was claimed.

        Raises:
            AttemptLost: The lease was lost or could not be renewed.
        """
        lease = asyncio.timeout_at(began_s + HOLD_S)
        leased_job = _LeasedJob(row, lease)
        try:
            async with lease:
                self._leased[row["id"]] = leased_job
                with current(Attempt(self._service.database, self._queue, row)):
                    yield
        except TimeoutError:
            if not lease.expired():
                raise
            raise AttemptLost("the job has ended, or its lease could not be renewed") from None
        finally:
            if self._leased.get(row["id"]) is leased_job:
                del self._leased[row["id"]]

    async def _run_job(self, row: JobRow[P], began_s: float) -> None:
        REQUESTER.set(row["project_id"])
        try:
            await self.perform(row, began_s)
        except Exception:
            log.exception("%s of %s failed", row["kind"], row["subject_id"])
        finally:
            self._service.wake()

    async def perform(self, row: JobRow[P], began_s: float) -> None:
        """Run one attempt at a job that this worker has claimed."""
        try:
            async with self.hold(row, began_s):
                await self._attempt(self._handlers[row["kind"]], row)
        except AttemptLost as error:
            log.warning(
                "%s of %s is left to another worker: %s", row["kind"], row["subject_id"], error
            )
        finally:
            self._running.pop(row["id"], None)

    async def _attempt(self, handler: JobHandler[S, P], row: JobRow[P]) -> None:
        try:
            finish = await self._with_deadline(handler, row)
        except Reschedule as again:
            until_us = self._service.now_us() + int(again.after_s * SECOND_US)
            async with self._service.database.write() as db:
                await self._queue.release(db, row["id"], until_us)
        except Refused as error:
            await self._fail(handler, row, error.message)
        except (RingstackError, OSError, TimeoutError) as error:
            await self._reschedule(handler, row, str(error) or "timed out")
        except AttemptLost:
            raise
        except Exception as error:
            log.exception("%s of %s", row["kind"], row["subject_id"])
            await self._reschedule(handler, row, f"an unexpected error ({type(error).__name__})")
        else:
            async with self._service.database.write() as db:
                await finish(db)
                await self._queue.end(db, row["id"])

    async def _with_deadline(self, handler: JobHandler[S, P], row: JobRow[P]) -> Finish:
        left_s = (row["deadline_us"] - self._service.now_us()) / SECOND_US
        if left_s <= 0 and row["attempts"] > 1:
            raise TimeoutError
        async with asyncio.timeout(max(left_s, 1.0)):
            return await handler.perform(self._service, row)

    async def _reschedule(self, handler: JobHandler[S, P], row: JobRow[P], reason: str) -> None:
        now_us = self._service.now_us()
        until_us = now_us + retry_delay_s(row["attempts"]) * SECOND_US
        if until_us >= row["deadline_us"]:
            await self._fail(handler, row, reason)
            return
        log.info("%s of %s will be retried: %s", row["kind"], row["subject_id"], reason)
        async with self._service.database.write() as db:
            await self._queue.release(db, row["id"], until_us)

    async def _fail(self, handler: JobHandler[S, P], row: JobRow[P], reason: str) -> None:
        outcome = "postponed" if handler.on_failure is None else "abandoned"
        log.warning("%s of %s is %s: %s", row["kind"], row["subject_id"], outcome, reason)
        async with self._service.database.write() as db:
            if handler.on_failure is None:
                await self._queue.postpone(db, row["id"], self._service.now_us())
                return
            # Reread the row to include the progress that this attempt recorded.
            current_row = await rows.by_id(db, self._queue.table, row["id"]) or row
            await handler.on_failure(self._service, db, current_row, reason)
            await self._queue.end(db, row["id"])

    async def run_until_idle(self, rounds: int = 200) -> None:
        """Run ready jobs until none is left, for tests, with or without `run_forever`."""
        for _ in range(rounds):
            claimed, began_s = await self._claim()
            if not claimed:
                return
            for row in claimed:
                await self.perform(row, began_s)
