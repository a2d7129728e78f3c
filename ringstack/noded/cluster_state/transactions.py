"""Transactions on the cluster state, with a deadline and with errors for the operator."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeVar

import sqlalchemy as sa

from core.errors import Full, Unavailable
from core.installation import Installation, database_url
from core.sql.database import Connection, Database

T = TypeVar("T")
# Receives a connection, and the database's time in microseconds since 1970 UTC.
Transaction = Callable[[Connection, int], Awaitable[T]]

TIMEOUT_S = 10.0  # Longer than a frozen client can hold the write lock.
UNDEFINED_TABLE = "42P01"
ADVICE = (
    "Changes to nodes, the ring and keys need the database, which needs a majority of the "
    "controller nodes: see `ringstack ha status`"
)


def open_database(installation: Installation) -> Database:
    """Return a handle to the node's database, which connects on first use."""
    return Database(database_url(installation, installation.config()))


def no_cluster_state() -> Unavailable:
    """Return the error for a database that was restored from before the activation."""
    return Unavailable(
        "NoClusterState",
        "high availability is enabled, but the database has no cluster state: if it is empty, run "
        "`ringstack backup restore --database-only`, or else `ringstack ha enable` on the primary "
        "node",
    )


def rejected_statement(error: sa.exc.DBAPIError) -> Unavailable:
    """Return the error for an unexpected SQL failure, which must not end the node daemon."""
    reason = str(error.orig).partition("\n")[0]  # Further lines can quote the values of a row.
    return Unavailable("DatabaseError", f"the database rejected a statement: {reason}")


async def run(
    database: Database,
    transaction: Transaction[T],
    *,
    write: bool,
    timeout_s: float = TIMEOUT_S,
    snapshot: bool = True,
) -> T:
    """Run a function in a read or write transaction, and return its result.

    `Database.read` describes `snapshot`.

    Raises:
        Unavailable: The database failed or has no cluster state. The message states whether a
            write may have been committed.
    """
    is_committing = False
    connecting = database.write() if write else database.read(snapshot=snapshot)
    try:
        async with asyncio.timeout(timeout_s), connecting as db:
            result = await transaction(db, database.now_us(time.time_ns() // 1000))
            is_committing = write
    except sa.exc.DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) == UNDEFINED_TABLE:
            raise no_cluster_state() from None
        raise rejected_statement(error) from error
    except (TimeoutError, Unavailable) as error:
        if isinstance(error, Full) or getattr(error, "code", "") == "NoClusterState":
            raise
        outcome = (
            "the database did not confirm the change, which may still take effect"
            if is_committing
            else "this node cannot reach the database, so nothing was changed"
        )
        raise Unavailable("NoDatabase", f"{outcome}. {ADVICE}") from error
    return result


class Session:
    """Blocking access to the database, for a command or a worker thread."""

    def __init__(self, runner: asyncio.Runner, database: Database) -> None:
        self._runner = runner
        self._database = database

    def read(self, transaction: Transaction[T]) -> T:
        """Run a read transaction; see `run`."""
        return self._runner.run(run(self._database, transaction, write=False))

    def write(self, transaction: Transaction[T]) -> T:
        """Run a write transaction; see `run`."""
        return self._runner.run(run(self._database, transaction, write=True))


@contextlib.contextmanager
def open_session(installation: Installation) -> Iterator[Session]:
    """Yield a session with its own event loop. The calling thread must not run one."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        database = open_database(installation)
        try:
            yield Session(runner, database)
        finally:
            runner.run(database.close())
