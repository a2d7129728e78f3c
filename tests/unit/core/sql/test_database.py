"""Tests of database transactions: non-blocking writer serialisation and cancellation."""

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
from core.sql.database import Changes, Connection, Database, changed
from core.sql.postgresql import SERVER_US
from core.sql.schema_upgrade import migrate
from sim.block.crash import in_virtual_time
from sim.env import SimEnv
from tests.support.databases import open_database
from tests.support.servers.postgres import PostgresServer

METADATA = sa.MetaData()
PAIRS = sa.Table("pairs", METADATA, sa.Column("id", sa.String(8), primary_key=True))


async def open_with_table(directory: Path) -> Database:
    database = open_database(directory)
    async with database.write() as db:
        await db.run_sync(METADATA.create_all)
    return database


async def add_pair(database: Database, number: int) -> None:
    async with database.write() as db:
        await rows.insert(db, PAIRS, {"id": f"{number}a"})
        await asyncio.sleep(0)
        await rows.insert(db, PAIRS, {"id": f"{number}b"})


async def execute(database: Database, *statements: str) -> None:
    async with database.write() as db:
        for statement in statements:
            await db.exec_driver_sql(statement)


async def count(database: Database) -> int:
    async with database.read() as db:
        return await rows.count(db, PAIRS)


def test_waiting_for_another_writer_does_not_block_the_loop(tmp_path: Path) -> None:
    """The other writer runs in the same event loop, so a blocking wait would deadlock."""

    async def work() -> None:
        first = await open_with_table(tmp_path)
        other = open_database(tmp_path)
        async with first.write() as db:
            waiting = asyncio.create_task(add_pair(other, 1))
            await asyncio.sleep(0.05)
            assert await count(first) == 0
            await rows.insert(db, PAIRS, {"id": "first"})
            assert not waiting.done()
        await waiting
        assert await count(first) == 3
        await first.close()
        await other.close()

    asyncio.run(work())


def test_cancelled_writer_commits_all_or_nothing(tmp_path: Path) -> None:
    """This holds at every cancellation point, and the connection stays usable afterwards."""

    async def work() -> None:
        database = await open_with_table(tmp_path)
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
def test_concurrent_migrations_create_the_tables_once(
    kind: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """Both processes see an empty database. The second finds the tables when it gets the lock."""
    url = f"sqlite:///{tmp_path}/cloud.db"
    if kind == "postgresql":
        url = request.getfixturevalue("postgres").new_database()

    async def work() -> None:
        both = [Database(url) for _ in range(2)]
        await asyncio.gather(*(migrate(database, SCHEMA) for database in both))
        for database in both:
            await database.close()

    asyncio.run(work())


def test_postgres_supplies_the_time_and_ends_idle_transactions(postgres: PostgresServer) -> None:
    """All nodes use the server's clock, even if their own is a minute ahead.

    A writer that loses its connection blocks others only for seconds.
    """

    async def work() -> None:
        database = Database(postgres.new_database())
        async with database.write() as db:
            server_us = (await db.execute(sa.text(f"SELECT {SERVER_US}"))).scalar_one()
            setting = await db.execute(sa.text("SHOW idle_in_transaction_session_timeout"))
            assert setting.scalar_one() == "8s"
        ahead_us = int(server_us) + 60_000_000
        assert abs(database.now_us(ahead_us) - int(server_us)) < 5_000_000
        await database.close()

    asyncio.run(work())


def test_clock_correction_does_not_expire_leases_immediately() -> None:
    """Steps of up to a few minutes are applied gradually, and time never goes backwards.

    A grossly wrong clock is corrected immediately.
    """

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


def test_outage_raises_unavailable_but_bad_sql_does_not(
    tmp_path: Path, postgres: PostgresServer
) -> None:
    """A connection may end during a transaction, and the next transaction gets a new one."""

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
    unreachable = Database(f"sqlite:///{tmp_path}/nowhere/cloud.db")
    with pytest.raises(Unavailable):
        asyncio.run(work(unreachable, "SELECT 1"))


def test_full_disk_raises_full(tmp_path: Path) -> None:
    """The client may retry once space is free (507).

    An invalid statement remains an internal error.
    """

    async def work() -> None:
        database = await open_with_table(tmp_path)
        with pytest.raises(Full, match="free some space"):
            await execute(database, "PRAGMA max_page_count = 1", "CREATE TABLE more (id TEXT)")
        with pytest.raises(sa.exc.OperationalError):
            await execute(database, "SELECT * FROM nowhere")
        await database.close()

    asyncio.run(work())


def test_connection_that_ended_in_the_pool_is_replaced(postgres: PostgresServer) -> None:
    """After a server restart, the first call already gets a new connection."""

    async def work() -> None:
        url = postgres.new_database()
        database, operator = Database(url), Database(url)
        await execute(database, "SELECT 1")
        others = "datname = current_database() AND pid <> pg_backend_pid()"
        terminate_and_wait = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity"
        await execute(operator, f"{terminate_and_wait} WHERE {others}")
        await execute(database, "SELECT 1")
        await database.close()
        await operator.close()

    asyncio.run(work())


def test_task_outliving_a_transaction_gets_its_own_transaction(tmp_path: Path) -> None:
    """The task does not join the outer transaction, and its writes are kept."""

    async def work() -> None:
        database = await open_with_table(tmp_path)
        async with database.shared_transaction() as db:
            late = asyncio.create_task(add_pair(database, 2))
            await add_pair(database, 1)
            assert await rows.count(db, PAIRS) == 2
        await late
        assert await count(database) == 4
        await database.close()

    asyncio.run(work())


async def add_with_change(database: Database) -> None:
    async with database.write() as db:
        await rows.insert(db, PAIRS, {"id": "1"})
        changed(db, "pair", "1")


async def disk_filling_hook(db: Connection, changes: Changes) -> None:
    """Simulate a hook that fills the disk and suppresses the resulting error."""
    del changes
    pages = (await db.exec_driver_sql("PRAGMA page_count")).scalar_one()
    await db.exec_driver_sql(f"PRAGMA max_page_count={pages}")
    with contextlib.suppress(sa.exc.DBAPIError):
        async with db.begin_nested():
            await db.exec_driver_sql("INSERT INTO pairs VALUES (hex(zeroblob(1000000)))")


async def failing_hook(db: Connection, changes: Changes) -> None:
    """Simulate a hook that fails after a partial write."""
    await rows.insert(db, PAIRS, {"id": "half"})
    raise ValueError(changes)


def test_full_disk_in_an_accounting_hook_fails_the_write(tmp_path: Path) -> None:
    """SQLite rolls back the whole transaction.

    The commit would otherwise silently store nothing.
    """

    async def work() -> None:
        database = await open_with_table(tmp_path)
        database.accounting_hooks.append(disk_filling_hook)
        with pytest.raises(Unavailable):
            await add_with_change(database)
        assert await count(database) == 0
        await database.close()

    asyncio.run(work())


def test_failing_accounting_hook_does_not_fail_the_write(tmp_path: Path) -> None:
    async def work() -> None:
        database = await open_with_table(tmp_path)
        database.accounting_hooks.append(failing_hook)
        await add_with_change(database)
        assert await count(database) == 1
        await database.close()

    asyncio.run(work())


# Selects the numbers up to a limit that satisfy a condition.
COUNTING_QUERY = (
    "SELECT x FROM (WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {})"
    " SELECT x FROM c) WHERE {}"
)


@pytest.mark.parametrize(
    ("wanted", "found"), [("x = 1e6", 1), ("x < 4 OR x = 1e6", 4), ("x % 500 = 0", 2000)]
)
def test_long_query_neither_blocks_the_loop_nor_rolls_back(
    tmp_path: Path, wanted: str, found: int
) -> None:
    """The delay may come before the first row or between two rows."""

    async def work() -> None:
        database = await open_with_table(tmp_path)
        async with database.write() as db:
            await rows.insert(db, PAIRS, {"id": "before"})
            loop_iterations: list[None] = []
            asyncio.get_running_loop().call_soon(loop_iterations.append, None)
            assert (
                len((await db.exec_driver_sql(COUNTING_QUERY.format(10**6, wanted))).all()) == found
            )
            assert loop_iterations
        assert await count(database) == 1
        await database.close()

    asyncio.run(work())


def test_cancelling_the_caller_interrupts_the_query(tmp_path: Path) -> None:
    async def work() -> None:
        database = await open_with_table(tmp_path)
        with pytest.raises(TimeoutError):
            async with database.read() as db, asyncio.timeout(0):
                await db.exec_driver_sql(COUNTING_QUERY.format(-1, "x = 0"))
        assert await count(database) == 0
        await database.close()

    asyncio.run(work())


def test_nan_is_rejected_in_json_columns(tmp_path: Path) -> None:
    values = sa.Table("held", sa.MetaData(), sa.Column("value", sa.JSON))

    async def work() -> None:
        database = open_database(tmp_path)
        async with database.write() as db:
            await db.run_sync(values.create)
            with pytest.raises(sa.exc.StatementError):
                await rows.insert(db, values, {"value": [float("nan")]})
            assert await rows.count(db, values) == 0
        await database.close()

    asyncio.run(work())
