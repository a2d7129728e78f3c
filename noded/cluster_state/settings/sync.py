"""Synchronization of a node's copy of the shared items with their rows."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterator

import sqlalchemy as sa

from core.errors import Conflict, Refused, RingstackError, Unavailable, describe
from core.installation import Installation
from core.rpc.mtls import Trust
from core.sql.database import Database
from noded.cluster_state.settings import items, local_copy
from noded.cluster_state.settings.local_copy import Files, Step
from noded.cluster_state.settings.merge import Action, Entry
from noded.cluster_state.settings.rows import Rows
from noded.cluster_state.settings.state import (
    State,
    Status,
    active_state,
    locked,
    read_state,
    write_status,
)
from noded.cluster_state.settings.validation import check_file
from noded.cluster_state.transactions import UNDEFINED_TABLE, open_database, rejected_statement

log = logging.getLogger("ringstack.noded")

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
        if getattr(error.orig, "sqlstate", None) != UNDEFINED_TABLE:
            raise rejected_statement(error) from error
        raise Unavailable("NoDatabase", "the database is empty: restore a backup") from None


async def seed(installation: Installation, database: Database) -> None:
    """Replace the rows with this node's values. An invalid file is omitted, and reported later.

    Call this on the primary node, before any node follows the rows.

    Raises:
        Unavailable: The database is unreachable.
        OSError: The node's record cannot be written.
    """
    table = Rows(installation.secrets().cluster_key)
    with locked(installation):
        values, files = local_copy.applied_values(installation), local_copy.scan(installation)
        for name, content in files.contents.items():
            with contextlib.suppress(Refused):
                check_file(name, content)
                values[name] = content
        async with _time_limit(), database.write() as db:
            rows = await table.read(db)
            changes = {
                name: values.get(name)
                for name in {*values, *rows}
                if values.get(name) != rows.get(name, Entry()).value
            }
            rows |= await table.write(db, changes, rows)
        state = active_state(installation) or local_copy.new_state(installation)
        state.base = rows
        local_copy.store(installation, state, files)


class Synchronizer:
    """The synchronization of one node. Only one process of a node may run it."""

    def __init__(self, installation: Installation, database: Database) -> None:
        self._installation = installation
        self._database = database
        self._table = Rows(installation.secrets().cluster_key)
        self._confirmed_rows: dict[str, Entry] = {}
        self._previous_files: Files | None = None
        self._verdicts: dict[str, tuple[bytes, str]] = {}  # The last checked content of each file.
        self._status = Status()

    async def run_forever(self) -> None:
        """Synchronize every `INTERVAL_S` seconds, until cancelled."""
        while True:
            await self.run_once()
            await asyncio.sleep(INTERVAL_S)

    async def run_once(self) -> None:
        """Synchronize once, and record the result for `ringstack doctor`."""
        try:
            status = Status(problems=tuple(await self._synchronize()))
        except Conflict:  # A command holds the lock, or another node has just changed a row.
            return
        except (RingstackError, OSError) as error:
            status = Status(describe(error), self._pending(), self._status.problems)
        for message in {status.error, *status.problems} - {"", self._status.error}:
            if message not in self._status.problems:
                log.warning("shared settings: %s", message)
        self._status = status
        try:
            write_status(self._installation, status)
        except OSError as error:
            log.warning("cannot record the status of the shared settings: %s", error)

    def _pending(self) -> tuple[str, ...]:
        with contextlib.suppress(RingstackError, OSError):  # The caller reports the same error.
            if (state := read_state(self._installation)) is not None:
                files = local_copy.scan(self._installation)
                steps = local_copy.compare(self._installation, state, files, state.base)
                return tuple(step.name for step in steps if step.action is Action.PUBLISH)
        return ()

    async def _read_rows(self) -> dict[str, Entry]:
        """Return the rows, or raise Unavailable if a failover could still discard them."""
        async with _time_limit(), self._database.read() as db:
            rows = await self._table.read(db)
        if rows != self._confirmed_rows:
            async with _time_limit(), self._database.write() as db:
                rows = await self._table.read_confirmed(db)
            self._confirmed_rows = dict(rows)
        return rows

    async def _synchronize(self) -> list[str]:
        installation = self._installation
        rows = await self._read_rows()
        if not rows:  # A seeded database has at least the password. No rows are not a deletion.
            if Trust(installation.identity).membership().keeper != installation.config().node:
                raise Unavailable("NotSeeded", "the primary node has not stored them yet")
            await seed(installation, self._database)
            return []
        with locked(installation, timeout_s=0):
            state, files = read_state(installation), local_copy.scan(installation)
            previous, self._previous_files = self._previous_files, files
            steps = local_copy.compare(installation, state, files, rows)
            problems = list(self._problems(files, rows, steps))
            # Two equal scans exclude a half-written file, and a directory that is being emptied.
            if state is not None and files != previous:
                return problems
            edits = [s for s in steps if s.action is Action.PUBLISH and not self._fault(s)]
            if state is not None and edits:
                rows |= await self._publish(state, edits, files, rows)
                current = local_copy.scan(installation)
                if current.contents != files.contents or not _is_intact(current, state):
                    return problems
                files, steps = current, local_copy.compare(installation, state, current, rows)
            state = state or local_copy.new_state(installation)
            return problems + local_copy.apply(installation, state, files, steps)

    def _fault(self, step: Step) -> str:
        """Return the reason why an edited file is invalid, or ""."""
        if step.local is None or not items.is_file(step.name):
            return ""
        content, fault = self._verdicts.get(step.name, (None, ""))
        if content != step.local:
            try:
                check_file(step.name, step.local)
                fault = ""
            except Refused as error:
                fault = " ".join(error.message.split())
            self._verdicts[step.name] = step.local, fault
        return fault

    def _problems(self, files: Files, rows: dict[str, Entry], steps: list[Step]) -> Iterator[str]:
        for name, reason in files.unusable.items():
            yield f"{name} is not synchronized with the other nodes: {reason}"
        for name in sorted(rows):
            if not items.is_known(name):
                yield f"this release does not know the shared item {name!r}: upgrade this node"
        for step in steps:
            if step.action is Action.PUBLISH and (fault := self._fault(step)):
                yield f"{step.name} is invalid, so the other nodes keep their version: {fault}"

    async def _publish(
        self, state: State, edits: list[Step], files: Files, rows: dict[str, Entry]
    ) -> dict[str, Entry]:
        is_policy_intact = _is_intact(files, state)
        async with _time_limit(), self._database.write() as db:
            entries = await self._table.write(db, {step.name: step.local for step in edits}, rows)
        state.base |= entries
        for name in entries:
            state.proposals.pop(name, None)
        local_copy.store(self._installation, state, files if is_policy_intact else None)
        log.info("published %s to all nodes", ", ".join(map(items.label, entries)))
        self._previous_files = files._replace(marker=local_copy.marker_for(state.base))
        return entries


def _is_intact(files: Files, state: State) -> bool:
    return files.marker == local_copy.marker_for(state.base)


@contextlib.asynccontextmanager
async def _open_database(installation: Installation) -> AsyncIterator[Database]:
    database = open_database(installation)
    try:
        yield database
    finally:
        await database.close()


async def synchronize_forever(installation: Installation) -> None:
    """Keep the node's copy and the rows equal, until cancelled."""
    async with _open_database(installation) as database:
        await Synchronizer(installation, database).run_forever()


async def check_database(installation: Installation) -> None:
    """Raise Unavailable unless this node can open a write transaction."""
    async with _open_database(installation) as database, _time_limit(), database.write():
        pass
