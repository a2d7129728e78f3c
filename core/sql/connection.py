"""The database connection that services use, which `sqlite` and `postgresql` implement."""

from __future__ import annotations

import abc
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, Protocol, TypeVar, TypeVarTuple

import sqlalchemy as sa

from core.errors import Unavailable

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
# Values for the `sa.bindparam` placeholders of a statement, or the columns of an INSERT or UPDATE.
Parameters = Mapping[str, object]
DATABASE_AWAY = "DatabaseAway"  # The code of `database_unavailable`.


def database_unavailable() -> Unavailable:
    """Return the error for a database that may work again later."""
    message = "The database is temporarily unavailable. Please try again later."
    return Unavailable(DATABASE_AWAY, message)


class ServerUnavailable(Exception):
    """A backend has no working connection. `Database` reports this as `database_unavailable`."""


class Result(Generic[*Ts]):
    """All rows that a statement returned, or the number of rows that it changed."""

    __slots__ = ("names", "rowcount", "rows")

    def __init__(self, names: tuple[str, ...], rows: list[tuple[*Ts]], rowcount: int) -> None:
        self.names = names  # The column names.
        self.rows = rows
        self.rowcount = rowcount

    def __iter__(self) -> Iterator[tuple[*Ts]]:
        return iter(self.rows)

    def all(self) -> list[tuple[*Ts]]:
        return self.rows

    def first(self) -> tuple[*Ts] | None:
        return self.rows[0] if self.rows else None

    def one(self) -> tuple[*Ts]:
        """Return the row of a statement that always returns exactly one, such as a count."""
        [row] = self.rows
        return row

    def scalars(self: Result[T, *tuple[Any, ...]]) -> list[T]:
        """Return the first column of each row."""
        return [row[0] for row in self.rows]

    def scalar(self: Result[T, *tuple[Any, ...]]) -> T | None:
        """Return the first column of the first row, or None if there is no row."""
        return self.rows[0][0] if self.rows else None

    def scalar_one(self: Result[T, *tuple[Any, ...]]) -> T:
        """Return the first column of the only row."""
        return self.one()[0]


class Connection(abc.ABC):
    """A connection inside a transaction, for use by one task at a time.

    A failed statement raises the matching subclass of `sqlalchemy.exc.StatementError`.
    """

    def __init__(self) -> None:
        self.info: dict[str, Any] = {}  # State of the current write transaction.

    @abc.abstractmethod
    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        """Run a statement, once for each item if `values` is a list.

        `core.sql.rows` has typed helpers for the common statements.
        """

    @abc.abstractmethod
    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        """Run SQL text in the backend's own dialect."""

    @abc.abstractmethod
    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        """Call `function` with a synchronous SQLAlchemy connection, for example to run DDL."""

    @abc.abstractmethod
    def begin_nested(self) -> AbstractAsyncContextManager[object]:
        """Open a savepoint, which is rolled back if the block raises an exception."""

    @abc.abstractmethod
    def check_open(self) -> None:
        """Raise Unavailable if the database has rolled back the whole transaction."""


class Backend(Protocol):
    """A pool of connections to one database. `Database` documents the three transactions."""

    def read(self, *, snapshot: bool = True) -> AbstractAsyncContextManager[Connection]: ...

    async def wait_for_recovery(self) -> None:
        """Wait briefly if writes have been failing, before the caller queues for the write lock."""
        ...

    def write(self) -> AbstractAsyncContextManager[Connection]: ...

    async def has_waiting_tenant(self) -> bool:
        """Return True if a tenant's transaction in another process waits for the write lock."""
        ...

    def alter(self) -> AbstractAsyncContextManager[Connection]: ...

    async def close(self) -> None:
        """Close the idle connections. A later transaction opens a new one."""
        ...
