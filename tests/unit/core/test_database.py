"""Databases: writers take turns without holding up anybody else, and a cancelled one leaves nothing half done."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest
import sqlalchemy as sa

from blockd.migrations import SCHEMA
from core.errors import Full, Unavailable
from core.sql import rows
from core.sql.clock import Clock
from core.sql.database import SERVER_US, Changes, Connection, Database, changed, migrate
from sim.block.crash import in_virtual_time
from sim.env import SimEnv
from tests.support.databases import opened
from tests.support.postgres import PostgresServer

METADATA = sa.MetaData()
PAIRS = sa.Table("pairs", METADATA, sa.Column("id", sa.String(8), primary_key=True))


async def with_table(directory: Path) -> Database:
    database = opened(directory)
    async with database.write() as db:
        await db.run_sync(METADATA.create_all)
    return database


async def add_pair(database: Database, number: int) -> None:
    async with database.write() as db:
        await rows.insert(db, PAIRS, {"id": f"{number}a"})
        await asyncio.sleep(0)
        await rows.insert(db, PAIRS, {"id": f"{number}b"})


async def ask(database: Database, *statements: str) -> None:
    async with database.write() as db:
        for statement in statements:
            await db.exec_driver_sql(statement)


async def count(database: Database) -> int:
    async with database.read() as db:
        return await rows.count(db, PAIRS)


def test_who_waits_for_another_process_to_write_holds_up_nobody(tmp_path: Path) -> None:
    """The other writer here is in the same loop: it could not go on if waiting stopped the loop."""

    async def work() -> None:
        one = await with_table(tmp_path)
        other = opened(tmp_path)
        async with one.write() as db:
            waiting = asyncio.create_task(add_pair(other, 1))
            await asyncio.sleep(0.05)
            assert await count(one) == 0
            await rows.insert(db, PAIRS, {"id": "first"})
            assert not waiting.done()
        await waiting
        assert await count(one) == 3
        await one.close()
        await other.close()

    asyncio.run(work())


def test_a_cancelled_writer_has_written_all_or_nothing(tmp_path: Path) -> None:
    """Wherever it is stopped; and its connection serves whoever comes next."""

    async def work() -> None:
        database = await with_table(tmp_path)
        for steps in range(60):
            writing = asyncio.create_task(add_pair(database, steps))
            for _ in range(steps):
                await asyncio.sleep(0)
            writing.cancel()
            await asyncio.wait([writing])
            assert await count(database) % 2 == 0
        await add_pair(database, 100)
        with pytest.raises(sa.exc.IntegrityError):
            await add_pair(database, 100)
        assert await count(database) % 2 == 0
        await database.close()

    asyncio.run(work())


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_two_processes_that_start_at_once_make_the_tables_once(
    kind: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """Both find an empty database; whoever is second finds the tables when his turn comes."""
    url = f"sqlite+aiosqlite:///{tmp_path}/cloud.db"
    if kind == "postgresql":
        url = request.getfixturevalue("postgres").new_database()

    async def work() -> None:
        both = [Database(url) for _ in range(2)]
        await asyncio.gather(*(migrate(one, SCHEMA) for one in both))
        for one in both:
            await one.close()

    asyncio.run(work())


def test_the_time_is_the_servers_and_silent_writers_are_ended(postgres: PostgresServer) -> None:
    """A node's clock may be a minute ahead: all nodes compare one. Whoever lost his cable in a write holds up others for seconds only."""

    async def work() -> None:
        database = Database(postgres.new_database())
        async with database.write() as db:
            server_us = (await db.execute(sa.text(f"SELECT {SERVER_US}"))).scalar_one()
            told = await db.execute(sa.text("SHOW idle_in_transaction_session_timeout"))
            assert told.scalar_one() == "8s"
        ahead_us = int(server_us) + 60_000_000
        assert abs(database.now_us(ahead_us) - int(server_us)) < 5_000_000
        await database.close()

    asyncio.run(work())


def test_a_clock_that_is_put_right_ends_no_lease_at_once() -> None:
    """Steps of some minutes are made up slowly, and time never goes back; what was never right is taken at once."""

    async def work(env: SimEnv) -> None:
        del env
        clock, start_us = Clock(), 10**15
        assert clock.follow(start_us) == start_us
        for step_us in (40_000_000, -40_000_000):
            clock, last_us = Clock(), start_us
            clock.follow(start_us)
            for second in range(1, 121):
                await asyncio.sleep(1)
                now_us = clock.follow(start_us + step_us + second * 1_000_000)
                assert 0 < now_us - last_us <= 1_500_000
                last_us = now_us
            assert last_us == start_us + step_us + 120_000_000
        assert clock.follow(start_us * 2) == start_us * 2

    in_virtual_time(work, 1)


def test_a_database_that_is_away_is_unavailable_and_a_wrong_statement_is_wrong(
    tmp_path: Path, postgres: PostgresServer
) -> None:
    """Its connection may end in the middle; the next transaction has another."""

    async def work(database: Database, end: str) -> None:
        for transaction in (database.read, database.write):
            with pytest.raises(Unavailable):
                async with transaction() as db:
                    await db.execute(sa.text(end))
            with pytest.raises(sa.exc.DBAPIError):
                async with transaction() as db:
                    await db.execute(sa.text("SELECT nothing FROM nowhere"))
            async with transaction() as db:
                assert (await db.execute(sa.text("SELECT 1"))).scalar() == 1
        await database.close()

    asyncio.run(
        work(Database(postgres.new_database()), "SELECT pg_terminate_backend(pg_backend_pid())")
    )
    away = Database(f"sqlite+aiosqlite:///{tmp_path}/nowhere/cloud.db")
    with pytest.raises(Unavailable):
        asyncio.run(work(away, "SELECT 1"))


def test_a_full_disk_is_not_the_fault_of_whoever_asks(tmp_path: Path) -> None:
    """He may try again once there is room (507); a statement that is wrong is an error of our own, and stays one."""

    async def work() -> None:
        database = await with_table(tmp_path)
        with pytest.raises(Full, match="remove something"):
            await ask(database, "PRAGMA max_page_count = 1", "CREATE TABLE more (id TEXT)")
        with pytest.raises(sa.exc.OperationalError):
            await ask(database, "SELECT * FROM nowhere")
        await database.close()

    asyncio.run(work())


def test_connections_that_the_server_has_ended_are_unavailable_once(
    postgres: PostgresServer,
) -> None:
    """It was restarted: who asks with an old connection is told to come again, the next one gets a new connection."""

    async def work() -> None:
        url = postgres.new_database()
        database, operator = Database(url), Database(url)
        await ask(database, "SELECT 1")
        others = "datname = current_database() AND pid <> pg_backend_pid()"
        end = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}"
        await ask(operator, end)
        with pytest.raises(Unavailable):
            await ask(database, "SELECT 1")
        await ask(database, "SELECT 1")
        await database.close()
        await operator.close()

    asyncio.run(work())


def test_a_task_that_was_begun_in_a_transaction_and_outlives_it_has_its_own(tmp_path: Path) -> None:
    """What others do meanwhile is in neither, and what it writes is kept."""

    async def work() -> None:
        database = await with_table(tmp_path)
        async with database.together() as db:
            late = asyncio.create_task(add_pair(database, 2))
            await add_pair(database, 1)
            assert await rows.count(db, PAIRS) == 2
        await late
        assert await count(database) == 4
        await database.close()

    asyncio.run(work())


async def add_told(database: Database) -> None:
    async with database.write() as db:
        await rows.insert(db, PAIRS, {"id": "1"})
        changed(db, "pair", "1")


async def fill(db: Connection, changes: Changes) -> None:
    """Try something that may fail, on a disk that has become full."""
    del changes
    pages = (await db.exec_driver_sql("PRAGMA page_count")).scalar_one()
    await db.exec_driver_sql(f"PRAGMA max_page_count={pages}")
    with contextlib.suppress(sa.exc.DBAPIError):
        async with db.begin_nested():
            await db.exec_driver_sql("INSERT INTO pairs VALUES (hex(zeroblob(1000000)))")


async def fail(db: Connection, changes: Changes) -> None:
    """Keep half an account."""
    await rows.insert(db, PAIRS, {"id": "half"})
    raise ValueError(changes)


def test_a_full_disk_under_an_account_is_told_to_the_writer(tmp_path: Path) -> None:
    """SQLite then takes back the whole transaction, and would commit nothing without a word."""

    async def work() -> None:
        database = await with_table(tmp_path)
        database.accounts.append(fill)
        with pytest.raises(Unavailable):
            await add_told(database)
        assert await count(database) == 0
        await database.close()

    asyncio.run(work())


def test_an_account_that_fails_keeps_no_writer_from_his_work(tmp_path: Path) -> None:
    async def work() -> None:
        database = await with_table(tmp_path)
        database.accounts.append(fail)
        await add_told(database)
        assert await count(database) == 1
        await database.close()

    asyncio.run(work())


# of so many numbers, those for which a condition holds
COUNTING = (
    "SELECT x FROM (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {})"
    " SELECT x FROM c) WHERE {}"
)


@pytest.mark.parametrize(
    ("wanted", "found"), [("x = 1e6", 1), ("x < 4 OR x = 1e6", 4), ("x % 500 = 0", 2000)]
)
def test_a_long_question_holds_up_nobody_and_takes_back_nothing(
    tmp_path: Path, wanted: str, found: int
) -> None:
    """Whether it is long until its first row or between two of them."""

    async def work() -> None:
        database = await with_table(tmp_path)
        async with database.write() as db:
            await rows.insert(db, PAIRS, {"id": "before"})
            turns: list[None] = []
            asyncio.get_running_loop().call_soon(turns.append, None)
            assert len((await db.exec_driver_sql(COUNTING.format(10**6, wanted))).all()) == found
            assert turns
        assert await count(database) == 1
        await database.close()

    asyncio.run(work())


def test_a_question_ends_when_who_asked_it_is_cancelled(tmp_path: Path) -> None:
    async def work() -> None:
        database = await with_table(tmp_path)
        with pytest.raises(TimeoutError):
            async with database.read() as db, asyncio.timeout(0):
                await db.exec_driver_sql(COUNTING.format(-1, "x = 0"))
        assert await count(database) == 0
        await database.close()

    asyncio.run(work())


def test_no_number_is_written_that_could_not_be_read(tmp_path: Path) -> None:
    values = sa.Table("held", sa.MetaData(), sa.Column("value", sa.JSON))

    async def work() -> None:
        database = opened(tmp_path)
        async with database.write() as db:
            await db.run_sync(values.create)
            with pytest.raises(sa.exc.StatementError):
                await rows.insert(db, values, {"value": [float("nan")]})
            assert await rows.count(db, values) == 0
        await database.close()

    asyncio.run(work())
