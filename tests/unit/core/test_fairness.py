"""Sharing of the event loop and of the database writer, with a CPU clock that the tests advance."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from core import fair_scheduler
from core.errors import Refused, Unavailable
from core.fair_lock import REQUESTER, SERVICE_PROJECT_ID, FairLock
from core.sql import database as database_module
from core.sql import deadline, rows
from core.sql.database import Connection, Database
from tests.support.databases import ALL, open_database

METADATA = sa.MetaData()
NOTES = sa.Table("notes", METADATA, sa.Column("id", sa.String(16), primary_key=True))
UNCONTENDED_S = 1000.0
ENDLESS = (
    "SELECT count(*) FROM (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT 1 FROM n) "
    "SELECT i FROM n) AS endless"
)


class Harness:
    """A database, and a scheduler whose CPU clock is `cpu_s`."""

    def __init__(self, directory: Path, url: str) -> None:
        self.open = lambda: open_database(directory, url)
        self.database = self.open()
        self.cpu_s = 0.0
        self.is_writing = asyncio.Event()

    def run(self, test: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            fair_scheduler.enable(lambda: self.cpu_s)
            async with self.database.write() as db:
                await db.run_sync(METADATA.create_all)
            try:
                await test()
            finally:
                await self.database.close()

        asyncio.run(main())

    def start(self, project: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        async def request() -> Any:
            REQUESTER.set(project)
            return await fair_scheduler.run_fairly(work, project)

        return asyncio.create_task(request())

    async def add(self, name: str, database: Database | None = None) -> None:
        async with (database or self.database).write() as db:
            await rows.insert(db, NOTES, {"id": name})

    async def hold(self, cpu_s: float, then: Callable[[Connection], Awaitable[object]]) -> None:
        async with self.database.shared_transaction() as db:
            await self.add("long")
            self.cpu_s += cpu_s
            self.is_writing.set()
            async with self.database.write():
                await then(db)

    async def notes(self) -> list[str]:
        async with self.database.read() as db:
            return sorted(await rows.fetch_values(db, sa.select(NOTES.c.id)))


@pytest.fixture(params=ALL)
def harness(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Harness:
    monkeypatch.setattr(deadline, "CONTENDED_S", 0.001)
    monkeypatch.setattr(deadline, "CHECK_EVERY_S", 0.001)
    monkeypatch.setattr(deadline, "UNCONTENDED_S", UNCONTENDED_S)
    is_sqlite = request.param == "sqlite"
    return Harness(
        tmp_path, "" if is_sqlite else request.getfixturevalue("postgres").new_database()
    )


async def query_forever(db: Connection) -> None:
    while True:
        await db.exec_driver_sql("SELECT 1")


def test_long_transaction_is_rolled_back_when_another_project_waits(harness: Harness) -> None:
    async def test() -> None:
        long = harness.start("a", harness.hold(1, query_forever))
        await harness.is_writing.wait()
        await harness.start("b", harness.add("short"))
        with pytest.raises(Refused, match="Split it into smaller requests"):
            await long
        assert await harness.notes() == ["short"]

    harness.run(test)


@pytest.mark.parametrize("harness", ["postgresql"], indirect=True)
def test_waiter_in_another_process_counts(harness: Harness) -> None:
    async def test() -> None:
        other = harness.open()
        long = harness.start("a", harness.hold(1, query_forever))
        await harness.is_writing.wait()
        await harness.start("b", harness.add("short", other))
        with pytest.raises(Refused):
            await long
        await other.close()

    harness.run(test)


def test_slow_statement_is_interrupted(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        long = harness.start("a", harness.hold(0, lambda db: db.exec_driver_sql(ENDLESS)))
        await harness.is_writing.wait()
        monkeypatch.setattr(fair_scheduler, "SLOW_WAIT_S", 0.05)
        await harness.start("b", harness.add("short"))
        with pytest.raises(Unavailable, match="took too long"):
            await long
        assert await harness.notes() == ["short"]

    harness.run(test)


def test_own_project_and_daemons_wait_for_a_long_transaction(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers, is_contended = asyncio.Queue[bool](), harness.database._is_contended

    async def record() -> bool:
        answers.put_nowait(answer := await is_contended())
        return answer

    async def await_checks(_: Connection) -> None:
        for _ in range(3):
            await answers.get()

    async def test() -> None:
        monkeypatch.setattr(harness.database, "_is_contended", record)
        long = harness.start("a", harness.hold(1, await_checks))
        await harness.is_writing.wait()
        waiters = [
            harness.start(name, harness.add(name[:1])) for name in ("a", "", SERVICE_PROJECT_ID)
        ]
        await asyncio.gather(long, *waiters)
        assert await harness.notes() == ["", "a", "long", "r"]

    harness.run(test)


def test_transaction_has_a_deadline_without_waiters(harness: Harness) -> None:
    async def test() -> None:
        with pytest.raises(Refused):
            await harness.start("a", harness.hold(UNCONTENDED_S + 1, query_forever))
        assert await harness.notes() == []

    harness.run(test)


def test_other_tasks_time_is_not_charged(harness: Harness) -> None:
    async def compute() -> None:
        harness.cpu_s += 2 * UNCONTENDED_S

    async def wait_for_neighbour(db: Connection) -> None:
        await harness.start("b", compute())
        meter = fair_scheduler.current_meter()
        assert meter is not None
        assert meter.cpu_s + meter.step_s() == 1
        await db.exec_driver_sql("SELECT 1")

    async def test() -> None:
        await harness.start("a", harness.hold(1, wait_for_neighbour))
        assert await harness.notes() == ["long"]

    harness.run(test)


def test_flood_of_long_transactions_leaves_time_for_a_series_of_short_ones(
    harness: Harness,
) -> None:
    """Round-robin alone would put one long transaction before each short one."""
    order: list[str] = []

    async def long() -> None:
        async with harness.database.write():
            harness.is_writing.set()
            while not harness.database._others_wait():
                await asyncio.sleep(0)
            harness.cpu_s += 600
            order.append("long")

    async def short() -> None:
        for number in range(5):
            await harness.add(str(number))
            order.append("short")

    async def test() -> None:
        flood = [harness.start("a", long()) for _ in range(10)]
        await harness.is_writing.wait()
        await harness.start("b", short())
        assert order == ["long"] + ["short"] * 5
        for task in flood:
            task.cancel()
        await asyncio.gather(*flood, return_exceptions=True)

    harness.run(test)


def test_one_project_cannot_take_all_connections(harness: Harness) -> None:
    """A nested read needs no further turn, or the project would deadlock."""
    release, started = asyncio.Event(), asyncio.Queue[None]()

    async def slow_read() -> None:
        async with harness.database.read():
            started.put_nowait(None)
            await release.wait()
            await harness.notes()

    async def test() -> None:
        flood = [harness.start("a", slow_read()) for _ in range(30)]
        for _ in range(database_module.PROJECT_READERS_MAX):
            await started.get()
        await harness.start("b", harness.add("short"))
        assert await harness.start("b", harness.notes()) == ["short"]
        assert started.empty()
        release.set()
        await asyncio.gather(*flood)

    harness.run(test)


@pytest.mark.parametrize("harness", ["sqlite"], indirect=True)
def test_flood_of_slow_steps_delays_a_request_by_one_step(harness: Harness) -> None:
    async def compute(steps: int, step_s: float) -> None:
        for _ in range(steps):
            harness.cpu_s += step_s
            await asyncio.sleep(0)

    async def test() -> None:
        flood = [harness.start("a", compute(5, 0.05)) for _ in range(20)]
        await asyncio.sleep(0)
        start_s = harness.cpu_s
        await harness.start("b", compute(20, 0))
        assert harness.cpu_s - start_s < 0.06
        flood.pop().cancel()
        await asyncio.gather(*flood)

    harness.run(test)


@pytest.mark.parametrize("harness", ["sqlite"], indirect=True)
def test_holder_of_a_shared_lock_is_not_delayed(harness: Harness) -> None:
    lock, steps = FairLock(), list[int]()

    async def hold() -> None:
        async with lock:
            for number in range(5):
                harness.cpu_s += 0.05
                steps.append(number)
                await asyncio.sleep(0)

    async def test() -> None:
        holder = harness.start("a", hold())
        for _ in range(5):
            await asyncio.sleep(0)
        assert len(steps) == 5
        await holder

    harness.run(test)
