"""The PostgreSQL backend under a server, a network and other clients that fail."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import pytest
import sqlalchemy as sa

from core.errors import NotFound, Unavailable
from core.real import RealEnv
from core.sql import postgresql
from core.sql.database import Database
from core.sql.outage import HEARTBEAT_TIMEOUT_US
from core.sql.postgresql_pool import RESPONSE_S
from ringstack.apid.database_watch import record_downtime
from tests.support.servers.postgres import PostgresServer
from tests.support.servers.tcp_relay import Relay

pytestmark = [pytest.mark.slow, pytest.mark.long]

QUEUED = 200
SLACK_S = 4.0  # For a busy test machine.
STANDBY_WAITS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class Harness:
    """Two processes' handles to one database. Only `relayed` goes through the relay."""

    def __init__(self, url: str, relay: Relay) -> None:
        self.relay = relay
        self.direct, self.relayed = Database(url), Database(relay.url)

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            try:
                await write(self.direct, "CREATE TABLE numbers (number bigint)")
                await asyncio.gather(*(read(self.relayed) for _ in range(10)))  # Fill the pool.
                await scenario()
            finally:
                await self.relayed.close()
                await self.direct.close()

        asyncio.run(main())


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    """A server for this module alone, because tests change its configuration."""
    server = PostgresServer()
    yield server
    server.stop()


@pytest.fixture
def harness(server: PostgresServer) -> Iterator[Harness]:
    url = server.new_database()
    with Relay(url) as relay:
        yield Harness(url, relay)


async def read(database: Database, sql: str = "SELECT count(*) FROM numbers") -> object:
    async with database.read() as db:
        return (await db.execute(sa.text(sql))).scalar()


async def write(database: Database, sql: str = "INSERT INTO numbers VALUES (1)") -> None:
    async with database.write() as db:
        await db.execute(sa.text(sql))


async def until(query: Callable[[], Awaitable[object]]) -> None:
    """Poll until `query` returns a true value without raising Unavailable."""
    async with asyncio.timeout(30):
        while True:
            with contextlib.suppress(Unavailable):
                if await query():
                    return
            await asyncio.sleep(0.05)


@contextlib.contextmanager
def within(seconds: float) -> Iterator[None]:
    start_s = time.monotonic()
    yield
    assert time.monotonic() - start_s < seconds + SLACK_S


async def assert_all_unavailable(*calls: Awaitable[object]) -> None:
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert {type(result) for result in results} == {Unavailable}


@contextlib.asynccontextmanager
async def without_standby(database: Database) -> AsyncIterator[None]:
    """Make commits wait for a synchronous standby that does not exist."""

    async def require(names: str) -> None:
        async with database.read() as db:
            await db.exec_driver_sql("SELECT 1")
            await db.exec_driver_sql("COMMIT")  # ALTER SYSTEM cannot run in a transaction.
            await db.exec_driver_sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
            await db.exec_driver_sql("SELECT pg_reload_conf()")
        query = f"SELECT current_setting('synchronous_standby_names') = '{names}'"
        await until(lambda: read(database, query))

    await require("missing")
    try:
        yield
    finally:
        await require("")


def test_first_transactions_after_a_failover_succeed(harness: Harness) -> None:
    async def scenario() -> None:
        harness.relay.drop()
        with within(1):
            await assert_all_unavailable(
                *(call(harness.relayed) for call in (read, write) for _ in range(QUEUED))
            )
        harness.relay.heal()
        await write(harness.relayed)
        assert await asyncio.gather(*(read(harness.relayed) for _ in range(20))) == [1] * 20

    harness.run(scenario)


def test_queued_transactions_fail_together_if_the_server_is_silent(harness: Harness) -> None:
    async def scenario() -> None:
        harness.relay.stall()
        with within(postgresql.SUSPECT_S + RESPONSE_S + 1):
            await assert_all_unavailable(
                *(call(harness.relayed) for call in (read, write) for _ in range(QUEUED))
            )
        with within(1):
            await assert_all_unavailable(read(harness.relayed), write(harness.relayed))
        harness.relay.heal()
        with within(RESPONSE_S):
            await until(lambda: read(harness.relayed, "SELECT 1"))
        # No silent connection remains in the pool.
        assert await asyncio.gather(*(read(harness.relayed) for _ in range(20))) == [0] * 20

    harness.run(scenario)


def test_slow_statement_and_client_errors_are_not_outages(harness: Harness) -> None:
    async def refuse() -> None:
        async with harness.relayed.read() as db:
            await db.execute(sa.text("SELECT pg_sleep(0.1)"))
            raise NotFound("Missing")

    async def scenario() -> None:
        await read(harness.relayed, f"SELECT pg_sleep({postgresql.SUSPECT_S + 2})")
        results = await asyncio.gather(*(refuse() for _ in range(30)), return_exceptions=True)
        assert {type(result) for result in results} == {NotFound}

    harness.run(scenario)


@pytest.mark.parametrize("moment", ["between statements", "inside a statement"])
def test_frozen_lock_holder_is_evicted(harness: Harness, moment: str) -> None:
    """Inside a statement, no timeout of the server applies: it waits for the next message."""
    has_lock = asyncio.Event()

    async def hold_lock() -> None:
        async with harness.relayed.write() as db:
            await db.execute(sa.text("INSERT INTO numbers VALUES (7)"))
            has_lock.set()
            if moment == "between statements":
                harness.relay.stall()
            else:
                harness.relay.stall_after(b"frozen")
            await db.execute(sa.text("SELECT 'frozen'"))

    async def scenario() -> None:
        holder = asyncio.create_task(hold_lock())
        await has_lock.wait()
        with within(postgresql.STALLED_HOLDER_S + 1):
            await write(harness.direct)
        harness.relay.drop()
        await assert_all_unavailable(holder)
        assert await read(harness.direct, "SELECT sum(number) FROM numbers") == 1

    harness.run(scenario)


def test_transfer_pauses_until_a_failing_transaction_ends(harness: Harness) -> None:
    async def scenario() -> None:
        await harness.direct.yield_to_writer()
        with contextlib.suppress(NotFound):
            async with harness.direct.write() as db:
                transfer = asyncio.create_task(harness.direct.yield_to_writer())
                await db.execute(sa.text("SELECT 1"))
                assert not transfer.done()
                raise NotFound("Missing")
        assert transfer.done()

    harness.run(scenario)


def test_commit_whose_wait_for_a_standby_is_cancelled_is_not_acknowledged(harness: Harness) -> None:
    async def scenario() -> None:
        async with without_standby(harness.direct):
            writer = asyncio.create_task(write(harness.relayed))
            cancel = f"SELECT pg_cancel_backend(pid) FROM ({STANDBY_WAITS}) AS waiting"
            await until(lambda: read(harness.direct, cancel))
            await assert_all_unavailable(writer)
            assert await read(harness.direct) == 1, "PostgreSQL itself has committed"

    harness.run(scenario)


@pytest.mark.parametrize("end", ["cancellation", "timeout"])
def test_abandoned_commit_stays_invisible_until_a_standby_has_it(
    harness: Harness, end: str
) -> None:
    async def scenario() -> None:
        async with without_standby(harness.direct):
            writer = asyncio.create_task(write(harness.relayed))
            await until(lambda: read(harness.direct, STANDBY_WAITS))
            if end == "cancellation":
                writer.cancel()
            with within(postgresql.COMMIT_S + 1):
                await assert_all_unavailable(
                    *([writer] if end == "timeout" else []),
                    *(
                        write(database)
                        for database in (harness.direct, harness.relayed)
                        for _ in range(QUEUED)
                    ),
                )
            assert await read(harness.relayed) == 0
        await until(lambda: read(harness.relayed))

    harness.run(scenario)


def test_new_process_allows_for_an_outage_that_it_did_not_see(harness: Harness) -> None:
    """One host has reported since the failover, one has not yet, and one died long before."""

    async def scenario() -> None:
        env = RealEnv()
        now_us = harness.direct.now_us(0)
        reported, pending, dead = now_us, now_us - 30_000_000, now_us - 300_000_000
        await write(
            harness.direct, f"INSERT INTO numbers VALUES ({reported}), ({pending}), ({dead})"
        )
        column = sa.table("numbers", sa.column("number", sa.BigInteger)).c.number
        await record_downtime(harness.relayed, env, [column])
        age_us = harness.relayed.outages.heartbeat_age_us
        now_us = harness.relayed.now_us(0)
        assert age_us(pending, now_us) < HEARTBEAT_TIMEOUT_US < age_us(dead, now_us)

    harness.run(scenario)


def test_repeated_bursts_of_reads_open_no_new_connections(harness: Harness) -> None:
    async def burst() -> set[object]:
        barrier = asyncio.Barrier(postgresql.READERS_MAX)

        async def backend_pid() -> object:
            async with harness.direct.read() as db:
                await barrier.wait()
                return (await db.execute(sa.text("SELECT pg_backend_pid()"))).scalar()

        return set(await asyncio.gather(*(backend_pid() for _ in range(barrier.parties))))

    async def scenario() -> None:
        assert await burst() == await burst()

    harness.run(scenario)
