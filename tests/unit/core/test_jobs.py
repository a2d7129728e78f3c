"""Jobs are done once, whoever was slow, frozen or cut off on the way."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import aiosqlite
import pytest
import sqlalchemy as sa

from core.api.app import uuid_text
from core.errors import Refused, Unavailable
from core.jobs.attempt import AttemptLost, confirm
from core.jobs.queue import Job, JobQueue, Requester, job_table
from core.jobs.worker import HOLD_S, Finish, JobHandler, Worker
from core.sql import rows, sqlite
from core.sql.columns import id_column, text_column
from core.sql.database import Connection, Database
from core.sql.rows import Row
from tests.support.databases import MovableDatabase, opened
from tests.support.identity_harness import FakeClockEnv

METADATA = sa.MetaData()
THINGS = sa.Table("things", METADATA, id_column(), text_column("state"))
QUEUE = JobQueue(job_table("work", METADATA))


class Host(NamedTuple):
    """The service of one process."""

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
    """Two processes on one database. The first attempt at each job waits in the middle until `go`."""

    def __init__(self, directory: Path) -> None:
        self.database = opened(directory)
        self.env = FakeClockEnv()
        self.go = asyncio.Event()
        self.begun: list[int] = []
        self.failures: list[str] = []
        self.lost = 0

    def worker(self, node: str) -> Worker[Host]:
        host = Host(self.env, self.database, node, asyncio.Event())
        return Worker(host, QUEUE, {"make": JobHandler(self.make, self.on_failure)})

    async def make(self, host: Host, job: Row) -> Finish:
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

    async def on_failure(self, host: Host, db: Connection, job: Row, reason: str) -> None:
        del host, db, job
        self.failures.append(reason)

    async def set(self, db: Connection, thing: str, state: str) -> None:
        await rows.update(db, THINGS, thing, {"state": state})

    async def state(self) -> str:
        async with self.database.read() as db:
            found = await rows.by_id(db, THINGS, "thing")
        assert found is not None
        return str(found["state"])

    async def ask(self) -> None:
        """One thing to be made."""
        async with self.database.write() as db:
            await db.run_sync(METADATA.create_all)
            await rows.insert(db, THINGS, {"id": "thing", "state": "new"})
            job = Job("job", "make", "thing", Requester("p", "u"), self.env.wall_us())
            await QUEUE.add(db, job)

    async def until_begun(self, count: int = 1) -> None:
        while len(self.begun) < count:
            await asyncio.sleep(0.001)


def on_cloud(directory: Path, work: Callable[[Cloud], Awaitable[None]]) -> None:
    async def run() -> None:
        cloud = Cloud(directory)
        await cloud.ask()
        async with asyncio.timeout(20):
            await work(cloud)
        await cloud.database.close()

    asyncio.run(run())


def test_who_was_frozen_writes_nothing_over_what_others_have_made(tmp_path: Path) -> None:
    """Not only the end of a job asks whether it is still its own: every write does, and no failure is told either."""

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


def test_a_node_that_begins_takes_over_its_own_jobs_alone(tmp_path: Path) -> None:
    """In a name `_` is a letter like others."""

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker("n-1").run_until_idle())
        await cloud.until_begun()
        await cloud.worker("n_1").take_over()
        await cloud.worker("n_1").run_until_idle()
        assert cloud.begun == [1]
        cloud.go.set()
        await first
        assert await cloud.state() == "made by 1"

    on_cloud(tmp_path, work)


def test_a_job_has_its_time_when_nobody_was_there_for_longer(tmp_path: Path) -> None:
    """A machine that was off for an hour goes on with what it was at; its deadline counts the time in which somebody could be."""

    async def work(cloud: Cloud) -> None:
        first = asyncio.create_task(cloud.worker("node1").run_until_idle())
        await cloud.until_begun()
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        cloud.env.advance(3600)
        again = cloud.worker("node1")
        await again.take_over()
        await again.run_until_idle()
        assert await cloud.state() == "made by 2"
        assert cloud.failures == []

    on_cloud(tmp_path, work)


def test_a_clock_that_jumps_makes_nobody_do_his_own_job_again(tmp_path: Path) -> None:
    """The lease of what a process is at may look over; it knows better."""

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


def test_an_attempt_ends_before_its_lease_may_have(tmp_path: Path) -> None:
    """By the process's own clock, when it could not be renewed; the job is left to whoever comes."""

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


def test_a_worker_goes_on_when_its_database_is_back(tmp_path: Path) -> None:
    """It was restarted, say: neither looking for jobs nor the job that was being done may end the worker."""

    async def work(cloud: Cloud) -> None:
        away, refused = False, asyncio.Semaphore(0)

        async def connect(url: str) -> aiosqlite.Connection:
            if away:
                refused.release()
                raise ConnectionRefusedError
            return await sqlite.connect(url)

        await cloud.database.close()
        cloud.database = MovableDatabase(cloud.database.url, connect)
        host = Host(cloud.env, cloud.database, "node1", asyncio.Event())
        worker = Worker(host, QUEUE, {"make": JobHandler(cloud.make, cloud.on_failure)})
        working = asyncio.create_task(worker.run_for_ever())
        await cloud.until_begun()
        away = True
        await cloud.database.engine.dispose()
        cloud.go.set()
        for _ in range(5):
            await refused.acquire()
            host.wake()
        away = False
        cloud.env.advance(40)
        host.wake()
        await cloud.until_begun(2)
        while await cloud.state() != "made by 2":
            await asyncio.sleep(0.001)
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)

    on_cloud(tmp_path, work)


def test_whoever_takes_a_job_away_ends_it(tmp_path: Path) -> None:
    """Deleting the row of a job that somebody is at is enough: he can neither write nor go on outside. So nobody waits for anybody."""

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


def test_what_is_refused_is_given_up_once(tmp_path: Path) -> None:
    """With its reason, and the row is gone."""

    async def work(cloud: Cloud) -> None:
        async def refuse(host: Host, job: Row) -> Finish:
            del host, job
            raise Refused("No", "not here")

        host = Host(cloud.env, cloud.database, "node1", asyncio.Event())
        worker = Worker(host, QUEUE, {"make": JobHandler(refuse, cloud.on_failure)})
        await worker.run_until_idle()
        await worker.run_until_idle()
        assert cloud.failures == ["not here"]

    on_cloud(tmp_path, work)


def test_what_has_to_be_done_is_tried_for_as_long_as_it_takes(tmp_path: Path) -> None:
    """A job that leaves nothing behind when it fails is only put off: a day later it is done."""

    async def work(cloud: Cloud) -> None:
        attempts: list[bool] = []

        async def make(host: Host, job: Row) -> Finish:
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


def test_what_is_alone_waits_for_what_was_begun_before(tmp_path: Path) -> None:
    """Until that has ended, or its own time is over; others go on beside each other."""

    async def work(cloud: Cloud) -> None:
        queue = JobQueue(QUEUE.table, ["move"])

        async def claimed() -> list[str]:
            async with cloud.database.write() as db:
                return [row["id"] for row in await queue.claim(db, "me", cloud.env.wall_us(), 16)]

        async with cloud.database.write() as db:
            for name, kind, thing in (
                ("plug", "plug", "thing"),
                ("move", "move", "thing"),
                ("late", "plug", "thing"),
                ("other", "move", "another"),
            ):
                cloud.env.advance(1)
                job = Job(name, kind, thing, Requester("p", "u"), cloud.env.wall_us())
                await queue.add(db, job)
        assert sorted(await claimed()) == ["job", "late", "other", "plug"]
        async with cloud.database.write() as db:
            await queue.end(db, "job")
            await queue.end(db, "plug")
        assert await claimed() == ["move"]

    on_cloud(tmp_path, work)


def test_what_is_slow_keeps_no_quick_job_waiting(tmp_path: Path) -> None:
    """Not even one of the same project, which has as many backups under way as there may be. Those whose turn comes late have their time."""

    async def work(cloud: Cloud) -> None:
        queue = JobQueue(QUEUE.table, slow=["back up"])
        async with cloud.database.write() as db:
            await queue.end(db, "job")
            for number, kind in enumerate([*["back up"] * 20, "make"]):
                cloud.env.advance(1)
                asker = Requester(f"p{number % 2}", "u")
                job = Job(str(number), kind, f"thing {number}", asker, cloud.env.wall_us())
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


def test_jobs_of_a_newer_release_are_left_to_its_processes(tmp_path: Path) -> None:
    """Whoever does not know what to do holds nobody up who does."""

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
