"""Tests that jobs run once even if workers are slow, frozen or disconnected."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple, TypedDict

import pytest
import sqlalchemy as sa

from core.api.app import uuid_text
from core.errors import Refused, Unavailable
from core.jobs.attempt import AttemptLost, confirm
from core.jobs.queue import Job, JobQueue, NoParameters, Requester, job_table
from core.jobs.worker import HOLD_S, Finish, JobHandler, Worker
from core.json_types import JsonObject
from core.sql import rows, sqlite
from core.sql.database import Connection, Database
from core.sql.table import Id, define_table
from tests.support.databases import FakeClockDatabase, open_database
from tests.support.services.identity_harness import FakeClockEnv

METADATA = sa.MetaData()


class ThingRow(TypedDict):
    id: Id
    state: str


RESOURCES = define_table("things", METADATA, ThingRow)
QUEUE = JobQueue(job_table("work", METADATA, NoParameters))


class Host(NamedTuple):
    """The service state of one process."""

    env: FakeClockEnv
    database: Database
    node: str
    woken: asyncio.Event

    def now_us(self) -> int:
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        return uuid_text(self.env)

    def wake(self) -> None:
        self.woken.set()


class Cloud:
    """Two processes on one database. Each job's first attempt pauses until `go` is set."""

    def __init__(self, directory: Path) -> None:
        self.database = open_database(directory)
        self.env = FakeClockEnv()
        self.go = asyncio.Event()
        self.begun: list[int] = []
        self.failures: list[str] = []
        self.lost = 0

    def worker(self, node: str) -> Worker[Host]:
        host = Host(self.env, self.database, node, asyncio.Event())
        return Worker(host, QUEUE, {"make": JobHandler(self.create, self.on_failure)})

    async def create(self, host: Host, job: JsonObject) -> Finish:
        attempt = job["attempts"]
        self.begun.append(attempt)
        if attempt == 1:
            await self.go.wait()
        try:
            async with host.database.write() as db:
                await self.set(db, job["subject_id"], f"half made by {attempt}")
        except AttemptLost:
            self.lost += 1
            raise

        async def finish(db: Connection) -> None:
            await self.set(db, job["subject_id"], f"made by {attempt}")

        return finish

    async def on_failure(self, host: Host, db: Connection, job: JsonObject, reason: str) -> None:
        del host, db, job
        self.failures.append(reason)

    async def set(self, db: Connection, subject_id: str, state: str) -> None:
        await rows.update(db, RESOURCES, subject_id, {"state": state})

    async def state(self) -> str:
        async with self.database.read() as db:
            row = await rows.by_id(db, RESOURCES, "thing")
        assert row is not None
        return str(row["state"])

    async def enqueue(self) -> None:
        """Create the tables, one subject row and a job for it."""
        async with self.database.write() as db:
            await db.run_sync(METADATA.create_all)
            await rows.insert(db, RESOURCES, {"id": "thing", "state": "new"})
            job = Job("job", "make", "thing", Requester("p", "u"), self.env.wall_us())
            await QUEUE.add(db, job)

    async def until_begun(self, count: int = 1) -> None:
        while len(self.begun) < count:
            await asyncio.sleep(0.001)


def on_cloud(directory: Path, work: Callable[[Cloud], Awaitable[None]]) -> None:
    async def run() -> None:
        cloud = Cloud(directory)
        await cloud.enqueue()
        async with asyncio.timeout(60):
            await work(cloud)
        await cloud.database.close()

    asyncio.run(run())


def test_only_a_due_job_counts_as_waiting(tmp_path: Path) -> None:
    async def work(cloud: Cloud) -> None:
        async with cloud.database.write() as db:
            job = await rows.by_id(db, QUEUE.table, "job")
            assert job is not None
            now_us = job["created_us"]
            assert await QUEUE.longest_wait_us(db, now_us + 7) == 7
            assert await JobQueue(QUEUE.table, slow=["make"]).longest_wait_us(db, now_us + 7) == 0
            await QUEUE.claim(db, "owner", now_us, 4)
            assert await QUEUE.longest_wait_us(db, now_us + 7) == 0

    on_cloud(tmp_path, work)


def test_frozen_worker_cannot_overwrite_a_newer_attempt(tmp_path: Path) -> None:
    """Every write checks ownership of the job, and a lost attempt reports no failure."""

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker("node1").run_until_idle())
        await cloud.until_begun()
        cloud.env.advance(25)
        await cloud.worker("node2").run_until_idle()
        assert await cloud.state() == "made by 2"
        cloud.go.set()
        await first
        assert (cloud.begun, cloud.lost, cloud.failures) == ([1, 2], 1, [])
        assert await cloud.state() == "made by 2"

    on_cloud(tmp_path, work)


def test_starting_node_takes_over_only_its_own_jobs(tmp_path: Path) -> None:
    """An underscore in a node name must not act as a SQL wildcard."""

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker("n-1").run_until_idle())
        await cloud.until_begun()
        await cloud.worker("n_1").release_stale()
        await cloud.worker("n_1").run_until_idle()
        assert cloud.begun == [1]
        cloud.go.set()
        await first
        assert await cloud.state() == "made by 1"

    on_cloud(tmp_path, work)


def test_downtime_does_not_count_against_a_jobs_deadline(tmp_path: Path) -> None:
    """A machine that was off for an hour resumes its job.

    The deadline counts only time when a worker could run.
    """

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker("node1").run_until_idle())
        await cloud.until_begun()
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        cloud.env.advance(3600)
        restarted = cloud.worker("node1")
        await restarted.release_stale()
        await restarted.run_until_idle()
        assert await cloud.state() == "made by 2"
        assert cloud.failures == []

    on_cloud(tmp_path, work)


def test_clock_jump_does_not_make_a_worker_repeat_its_job(tmp_path: Path) -> None:
    """The lease appears expired, but the worker is still running the job."""

    async def work(cloud: Cloud) -> None:
        worker = cloud.worker("node1")
        first = asyncio.create_task(worker.run_until_idle())
        await cloud.until_begun()
        cloud.env.advance(40)
        await worker.run_until_idle()
        cloud.go.set()
        await first
        assert cloud.begun == [1]
        assert await cloud.state() == "made by 1"

    on_cloud(tmp_path, work)


def test_attempt_ends_before_its_lease_can_expire(tmp_path: Path) -> None:
    """Without renewal, the attempt ends by the process's own clock.

    Another attempt can then take the job.
    """

    async def work(cloud: Cloud) -> None:
        worker = cloud.worker("node1")
        async with cloud.database.write() as db:
            (row,) = await QUEUE.claim(db, "node1/me", cloud.env.wall_us(), 16)
        began_s = asyncio.get_running_loop().time() - HOLD_S + 0.05
        with pytest.raises(AttemptLost):
            async with worker.hold(row, began_s):
                await cloud.go.wait()
        cloud.env.advance(25)
        await worker.run_until_idle()
        assert await cloud.state() == "made by 2"

    on_cloud(tmp_path, work)


def test_worker_survives_a_database_outage(tmp_path: Path) -> None:
    """Neither polling nor the running job may end the worker during a database restart."""

    async def work(cloud: Cloud) -> None:
        database_down, refused = False, asyncio.Semaphore(0)

        def connect(path: str) -> sqlite.SqliteConnection:
            if database_down:
                refused.release()
                raise ConnectionRefusedError
            return sqlite.SqliteConnection(path)

        await cloud.database.close()
        cloud.database = FakeClockDatabase(cloud.database.url, connect)
        host = Host(cloud.env, cloud.database, "node1", asyncio.Event())
        worker = Worker(host, QUEUE, {"make": JobHandler(cloud.create, cloud.on_failure)})
        worker_task = asyncio.create_task(worker.run_forever())
        await cloud.until_begun()
        database_down = True
        await cloud.database.close()
        cloud.go.set()
        for _ in range(5):
            await refused.acquire()
            host.wake()
        database_down = False
        cloud.env.advance(40)
        host.wake()
        await cloud.until_begun(2)
        while await cloud.state() != "made by 2":
            await asyncio.sleep(0.001)
        worker_task.cancel()
        await asyncio.gather(worker_task, return_exceptions=True)

    on_cloud(tmp_path, work)


def test_deleting_a_job_row_ends_its_running_attempt(tmp_path: Path) -> None:
    """The attempt can then neither write nor continue externally.

    Cancelling a job therefore needs no waiting.
    """

    async def work(cloud: Cloud) -> None:
        worker = cloud.worker("node1")
        async with cloud.database.write() as db:
            (row,) = await QUEUE.claim(db, "node1/me", cloud.env.wall_us(), 16)

        async def go_on() -> None:
            async with worker.hold(row, asyncio.get_running_loop().time()):
                await confirm()
                async with cloud.database.write() as db:
                    await QUEUE.end_for(db, "thing", "make")
                await confirm()

        with pytest.raises(AttemptLost):
            await go_on()
        await worker.run_until_idle()
        assert cloud.begun == []

    on_cloud(tmp_path, work)


def test_rejected_job_fails_once(tmp_path: Path) -> None:
    """The failure handler receives the reason, and the job row is deleted."""

    async def work(cloud: Cloud) -> None:
        async def refuse(host: Host, job: JsonObject) -> Finish:
            del host, job
            raise Refused("No", "not here")

        host = Host(cloud.env, cloud.database, "node1", asyncio.Event())
        worker = Worker(host, QUEUE, {"make": JobHandler(refuse, cloud.on_failure)})
        await worker.run_until_idle()
        await worker.run_until_idle()
        assert cloud.failures == ["not here"]

    on_cloud(tmp_path, work)


def test_job_without_a_failure_handler_is_retried_indefinitely(tmp_path: Path) -> None:
    """Such a job is only postponed on failure, and has completed a day later."""

    async def work(cloud: Cloud) -> None:
        attempts: list[bool] = []

        async def make(host: Host, job: JsonObject) -> Finish:
            attempts.append(len(attempts) > 12)
            if not attempts[-1]:
                raise Unavailable("Away", "storage is away")
            return lambda db: cloud.set(db, job["subject_id"], "made")

        host = Host(cloud.env, cloud.database, "node1", asyncio.Event())
        worker = Worker(host, QUEUE, {"make": JobHandler(make)})
        for _ in range(24 * 4):
            await worker.run_until_idle()
            cloud.env.advance(900)
        assert attempts[-1]
        assert await cloud.state() == "made"

    on_cloud(tmp_path, work)


def test_exclusive_job_waits_for_earlier_jobs_on_its_subject(tmp_path: Path) -> None:
    """It waits until they end or its own deadline passes. Other jobs run concurrently."""

    async def work(cloud: Cloud) -> None:
        queue = JobQueue(QUEUE.table, ["move"])

        async def claimed() -> list[str]:
            async with cloud.database.write() as db:
                return [row["id"] for row in await queue.claim(db, "me", cloud.env.wall_us(), 16)]

        async with cloud.database.write() as db:
            for name, kind, subject_id in (
                ("plug", "plug", "thing"),
                ("move", "move", "thing"),
                ("late", "plug", "thing"),
                ("other", "move", "another"),
            ):
                cloud.env.advance(1)
                job = Job(name, kind, subject_id, Requester("p", "u"), cloud.env.wall_us())
                await queue.add(db, job)
        assert sorted(await claimed()) == ["job", "late", "other", "plug"]
        async with cloud.database.write() as db:
            await queue.end(db, "job")
            await queue.end(db, "plug")
        assert await claimed() == ["move"]

    on_cloud(tmp_path, work)


def test_slow_jobs_do_not_delay_quick_jobs(tmp_path: Path) -> None:
    """This holds even if the same project is running its maximum number of backups.

    Slow jobs that start late still get their full deadline.
    """

    async def work(cloud: Cloud) -> None:
        queue = JobQueue(QUEUE.table, slow=["back up"])
        async with cloud.database.write() as db:
            await queue.end(db, "job")
            for number, kind in enumerate([*["back up"] * 20, "make"]):
                cloud.env.advance(1)
                requester = Requester(f"p{number % 2}", "u")
                job = Job(str(number), kind, f"thing {number}", requester, cloud.env.wall_us())
                await queue.add(db, job)
            claimed = await queue.claim(db, "me", cloud.env.wall_us(), 16)
        kinds = [row["kind"] for row in claimed]
        assert (kinds.count("back up"), kinds.count("make")) == (6, 1)
        assert {row["project_id"] for row in claimed} == {"p0", "p1"}
        cloud.env.advance(86_400)
        async with cloud.database.write() as db:
            for row in claimed:
                await queue.end(db, row["id"])
            later = await queue.claim(db, "me", cloud.env.wall_us(), 16)
        assert min(row["deadline_us"] for row in later) > cloud.env.wall_us()

    on_cloud(tmp_path, work)


def test_unknown_job_kinds_are_left_for_newer_workers(tmp_path: Path) -> None:
    """A worker without a handler must not delay a worker that has one."""

    async def work(cloud: Cloud) -> None:
        cloud.go.set()
        async with cloud.database.write() as db:
            job = Job("newer", "invented", "thing", Requester("p", "u"), cloud.env.wall_us())
            await QUEUE.add(db, job)
        await cloud.worker("node1").run_until_idle()
        async with cloud.database.read() as db:
            (row,) = await rows.fetch_all(db, sa.select(QUEUE.table))
        assert (row["id"], row["attempts"], row["owner"]) == ("newer", 0, None)

    on_cloud(tmp_path, work)


def test_node_with_a_long_name_takes_over_only_its_own_jobs(tmp_path: Path) -> None:
    """A node name can be as long as the owner column."""
    node, other_node = "n" * 63 + "1", "n" * 63 + "2"

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker(node).run_until_idle())
        await cloud.until_begun()
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        for name, attempts in ((other_node, [1]), (node, [1, 2])):
            worker = cloud.worker(name)
            await worker.release_stale()
            await worker.run_until_idle()
            assert cloud.begun == attempts

    on_cloud(tmp_path, work)


def test_lease_renewal_overtakes_queued_background_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("core.jobs.worker.RENEW_EVERY_S", 0)
    order = []

    async def renew(*_: object) -> set[str]:
        order.append("renewal")
        return {"job"}

    async def work(cloud: Cloud) -> None:
        async def write() -> None:
            async with cloud.database.write():
                order.append("other")

        worker = cloud.worker("a")
        [job], _ = await worker._claim()
        writes = [asyncio.create_task(write()) for _ in range(20)]
        renewing = asyncio.create_task(worker._renew_forever())
        async with worker.hold(job, asyncio.get_running_loop().time()):
            async with cloud.database.write():
                for _ in range(10):  # The other tasks join the queue for the lock.
                    await asyncio.sleep(0)
            await asyncio.gather(*writes)
        renewing.cancel()
        await asyncio.gather(renewing, return_exceptions=True)
        assert "renewal" in order[:2]

    monkeypatch.setattr(QUEUE, "renew", renew)
    on_cloud(tmp_path, work)


def test_wait_for_the_write_lock_does_not_shorten_a_lease(tmp_path: Path) -> None:
    async def work(cloud: Cloud) -> None:
        worker = cloud.worker("a")
        for claim_or_renew in (worker._poll, worker._renew):
            async with cloud.database.write():
                waiting = asyncio.create_task(claim_or_renew())
                while not cloud.database._writing.waiting_requesters():
                    await asyncio.sleep(0)
                released_s = asyncio.get_running_loop().time()
            await waiting
            await cloud.until_begun()
            assert worker._leased["job"].lease.when() >= released_s + HOLD_S
        cloud.go.set()
        await asyncio.gather(*worker._tasks)

    on_cloud(tmp_path, work)
