"""The round trips of PostgreSQL transactions, and the isolation of chained transactions."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Awaitable, Callable
from typing import Any

import asyncpg
import pytest
import sqlalchemy as sa

from core.errors import NotFound
from core.sql import postgresql, postgresql_pool
from core.sql.database import Database
from tests.support.servers.postgres import PostgresServer

COUNT = "SELECT count(*) FROM numbers"
INSERT = "INSERT INTO numbers VALUES (1)"
OTHER_SESSIONS = "pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"


@pytest.fixture(autouse=True)
def without_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgresql, "CLOCK_MAX_AGE_S", 3600)
    monkeypatch.setattr(postgresql_pool, "CHAINED_S", 3600)
    monkeypatch.setattr(postgresql_pool, "ROLLBACK_WAIT_S", 3600)


def run(server: PostgresServer, scenario: Callable[[Database, Database], Awaitable[None]]) -> None:
    """Run a scenario with two processes' handles to a database with an empty table."""

    async def main(database: Database, other: Database) -> None:
        try:
            await write(other, "CREATE TABLE numbers (number integer)")
            async with asyncio.timeout(60):
                await scenario(database, other)
        finally:
            await database.close()
            await other.close()

    url = server.new_database()
    asyncio.run(main(Database(url), Database(url)))


async def read(database: Database, sql: str = COUNT, *, snapshot: bool = True) -> Any:
    async with database.read(snapshot=snapshot) as db:
        return (await db.exec_driver_sql(sql)).scalar()


async def poll(database: Database) -> None:
    await read(database, snapshot=False)


async def write(database: Database, sql: str = INSERT) -> None:
    async with database.write() as db:
        await db.exec_driver_sql(sql)


async def fail_read(database: Database) -> None:
    with pytest.raises(sa.exc.DBAPIError):
        await read(database, "SELECT 1 / 0")


async def fail_poll(database: Database) -> None:
    with pytest.raises(sa.exc.DBAPIError):
        async with database.read(snapshot=False) as db:
            await db.exec_driver_sql(f"{COUNT} WHERE number > $1", (2**40,))


async def fail_write(database: Database) -> None:
    with contextlib.suppress(NotFound):
        async with database.write() as db:
            await db.exec_driver_sql(INSERT)
            raise NotFound("Missing")


async def cancel_write(database: Database) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None) as timeout, database.write() as db, db.begin_nested():
            timeout.reschedule(0)
            await db.exec_driver_sql("SELECT pg_sleep(20)")


@pytest.mark.parametrize(("transaction", "expected"), [(poll, 1), (read, 2), (write, 3)])
def test_round_trips_of_a_repeated_transaction(
    postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch, transaction: Any, expected: int
) -> None:
    requests: list[str] = []

    def count_calls(name: str) -> None:
        send = getattr(asyncpg.protocol.Protocol, name)

        def count_and_send(*arguments: object, **options: object) -> object:
            requests.append(name)
            return send(*arguments, **options)

        monkeypatch.setattr(asyncpg.protocol.Protocol, name, count_and_send)

    for name in ("query", "prepare", "bind_execute", "bind_execute_many", "close_statement"):
        count_calls(name)

    async def scenario(database: Database, _: Database) -> None:
        await transaction(database)
        requests.clear()
        for _round in range(10):
            await transaction(database)
        assert len(requests) == 10 * expected

    run(postgres, scenario)


@pytest.mark.parametrize(
    "previous", [poll, read, write, fail_read, fail_poll, fail_write, cancel_write]
)
def test_read_has_one_new_snapshot_after_any_transaction(
    postgres: PostgresServer, previous: Any
) -> None:
    async def scenario(database: Database, other: Database) -> None:
        await previous(database)
        await write(other, "LOCK TABLE numbers")  # The chained transaction holds no lock.
        await write(other)
        async with database.read() as db:
            for _ in range(2):
                assert (await db.exec_driver_sql(COUNT)).scalar() == 1 + (previous is write)
                await write(other)

    run(postgres, scenario)


def test_unused_transaction_ends(postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgresql_pool, "CHAINED_S", 0)

    async def scenario(database: Database, other: Database) -> None:
        pid = await read(database, "SELECT pg_backend_pid()")
        while await read(other, f"SELECT state <> 'idle' FROM {OTHER_SESSIONS} AND pid = {pid}"):
            pass
        assert await read(database, "SELECT pg_backend_pid()") == pid

    run(postgres, scenario)


def test_statement_is_prepared_again_after_a_schema_change(postgres: PostgresServer) -> None:
    async def scenario(database: Database, other: Database) -> None:
        await write(database)
        await read(database, "SELECT number FROM numbers")
        await write(other, "ALTER TABLE numbers ALTER number TYPE text")
        with contextlib.suppress(sa.exc.DBAPIError):
            await read(database, "SELECT number FROM numbers")
        assert await read(database, "SELECT number FROM numbers") == "1"

    run(postgres, scenario)


def test_aborted_transaction_is_not_acknowledged(postgres: PostgresServer) -> None:
    async def swallow_error(database: Database) -> None:
        async with database.write() as db:
            await db.exec_driver_sql(INSERT)
            with contextlib.suppress(sa.exc.DBAPIError):
                await db.exec_driver_sql("SELECT 1 / 0")

    async def scenario(database: Database, _: Database) -> None:
        with pytest.raises(sa.exc.DBAPIError, match="aborted"):
            await swallow_error(database)
        await write(database)
        assert await read(database) == 1

    run(postgres, scenario)


def test_silent_session_does_not_fail_the_next_read(
    postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(database: Database, _: Database) -> None:
        monkeypatch.setattr(postgresql_pool, "ROLLBACK_WAIT_S", 0)
        async with database.read() as db:
            pid = (await db.exec_driver_sql("SELECT pg_backend_pid()")).scalar()
            os.kill(pid, signal.SIGSTOP)
        try:
            assert await read(database) == 0
        finally:
            os.kill(pid, signal.SIGCONT)

    run(postgres, scenario)
