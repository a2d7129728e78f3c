"""The rows of the shared items in the database of a cloud with high availability."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import sqlalchemy as sa

from core.errors import Unavailable
from core.installation import Installation
from core.sql.database import Database
from ringstack.noded.cluster_state import transactions
from ringstack.noded.cluster_state.settings import items, local_copy
from ringstack.noded.cluster_state.settings.merge import Entry
from ringstack.noded.cluster_state.settings.rows import Rows
from ringstack.noded.cluster_state.settings.state import locked
from ringstack.noded.cluster_state.settings.synchronizer import Synchronizer

INTERVAL_S = 1.0
DATABASE_TIMEOUT_S = 10.0


@contextlib.asynccontextmanager
async def _time_limit() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(DATABASE_TIMEOUT_S):
            yield
    except TimeoutError:
        raise Unavailable("NoDatabase", "the database did not respond in time") from None
    except sa.exc.DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) != transactions.UNDEFINED_TABLE:
            raise transactions.rejected_statement(error) from error
        raise Unavailable("NoDatabase", "the database is empty: restore a backup") from None


async def seed(installation: Installation, database: Database) -> None:
    """Replace the rows with this node's values. An invalid file is omitted, and reported later.

    Call this on the primary node, before any node follows the rows.

    Raises:
        Unavailable: The database is unreachable.
        OSError: The node's record cannot be written.
    """
    table = Rows(installation.secrets().cluster_key)
    scope = local_copy.scope_of(installation, has_database=True)
    with locked(installation):
        values, files = local_copy.first_values(installation, scope)
        async with _time_limit(), database.write() as db:
            rows = await table.read(db)
            changes = {
                name: values.get(name)
                for name in {*values, *rows}
                if name not in rows or values.get(name) != rows[name].value
            }
            rows |= await table.write(db, changes, rows)
        local_copy.store_seeded(installation, scope, files, rows)


class DatabaseRows:
    """The `synchronizer.RowStore` of a cloud with high availability."""

    has_database = True

    def __init__(self, installation: Installation, database: Database) -> None:
        self._installation = installation
        self._database = database
        self._table = Rows(installation.secrets().cluster_key)
        self._confirmed_rows: dict[str, Entry] = {}

    async def read(self) -> dict[str, Entry]:
        """Return the rows, or raise Unavailable if a failover could still discard them."""
        async with _time_limit(), self._database.read(snapshot=False) as db:
            rows = await self._table.read(db)
        if rows != self._confirmed_rows:
            async with _time_limit(), self._database.write() as db:
                rows = await self._table.read_confirmed(db)
            self._confirmed_rows = dict(rows)
        return rows

    async def write(self, values: items.Values, base: dict[str, Entry]) -> dict[str, Entry]:
        async with _time_limit(), self._database.write() as db:
            return await self._table.write(db, values, base)

    async def seed(self) -> None:
        await seed(self._installation, self._database)


@contextlib.asynccontextmanager
async def _open_database(installation: Installation) -> AsyncIterator[Database]:
    database = transactions.open_database(installation)
    try:
        yield database
    finally:
        await database.close()


async def synchronize_forever(installation: Installation) -> None:
    """Keep the node's copy and the rows equal, until cancelled."""
    async with _open_database(installation) as database:
        synchronizer = Synchronizer(installation, DatabaseRows(installation, database))
        while True:
            await synchronizer.run_once()
            await asyncio.sleep(INTERVAL_S)


async def check_database(installation: Installation) -> None:
    """Raise Unavailable unless this node can open a write transaction."""
    async with _open_database(installation) as database, _time_limit(), database.write():
        pass
