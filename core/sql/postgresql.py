"""The PostgreSQL backend, on SQLAlchemy's asyncio engine and asyncpg."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

from core.sql.clock import Clock
from core.sql.connection import Connection, Parameters, Result, T
from core.sql.sqlite_statements import JSON_OPTIONS

POOL_SIZE = 5
BATCH_ROWS = 200  # Rows decoded before other tasks may run.
ADVISORY_LOCK = 0x52_49_4E_47  # Arbitrary application-specific lock ID.
SERVER_US = "(extract(epoch from clock_timestamp()) * 1000000)::bigint"
CLOCK_MAX_AGE_S = 5.0
# These timeouts ensure that a disconnected or frozen client blocks other writers for only a few
# seconds.
SERVER_SETTINGS = {
    "idle_in_transaction_session_timeout": "8000",
    "tcp_keepalives_idle": "3",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}


class PostgresConnection(Connection):
    """One connection to a PostgreSQL server."""

    def __init__(self, connection: AsyncConnection) -> None:
        super().__init__()
        self._connection = connection

    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        return await _result(await self._connection.execute(statement, values))

    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        return await _result(await self._connection.exec_driver_sql(sql, tuple(values)))

    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        return await self._connection.run_sync(function, *arguments)

    def begin_nested(self) -> AbstractAsyncContextManager[object]:
        return self._connection.begin_nested()

    def check_open(self) -> None:
        """Do nothing, because PostgreSQL rejects further statements in a failed transaction."""


async def _result(result: sa.CursorResult[Any]) -> Result[*tuple[Any, ...]]:
    if not result.returns_rows:
        return Result((), [], result.rowcount)
    all_rows: list[Any] = []
    while batch := result.fetchmany(BATCH_ROWS):
        all_rows += map(tuple, batch)
        if len(batch) == BATCH_ROWS:
            await asyncio.sleep(0)
    # SQLAlchemy's names are a subclass of str, which msgspec rejects as a key.
    return Result(tuple(map(str, result.keys())), all_rows, result.rowcount)


class PostgresBackend:
    """A pool of connections to a PostgreSQL server, whose time `clock` follows."""

    def __init__(self, url: str, clock: Clock) -> None:
        self._clock = clock
        self._engine = create_async_engine(
            url,
            pool_size=POOL_SIZE,
            hide_parameters=True,  # Keep the parameters of failed statements out of the log.
            connect_args={"server_settings": SERVER_SETTINGS},
            **JSON_OPTIONS,
        )

    @contextlib.asynccontextmanager
    async def read(self) -> AsyncIterator[Connection]:
        async with self._engine.connect() as connection:
            await connection.execution_options(isolation_level="REPEATABLE READ")
            if self._clock.age_s() > CLOCK_MAX_AGE_S:
                await self._sync_clock(connection)
            yield PostgresConnection(connection)

    @contextlib.asynccontextmanager
    async def write(self) -> AsyncIterator[Connection]:
        async with self._engine.begin() as connection:
            await self._sync_clock(connection, f"pg_advisory_xact_lock({ADVISORY_LOCK})")
            yield PostgresConnection(connection)

    alter = write

    async def _sync_clock(self, connection: AsyncConnection, first: str = "1") -> None:
        """Evaluate the SQL expression `first`, then set the clock to the server's time."""
        result = await connection.execute(sa.text(f"SELECT {first}, {SERVER_US}"))
        self._clock.set(int(result.one()[1]))

    async def close(self) -> None:
        await self._engine.dispose()
