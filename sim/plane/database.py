"""SQLite for simulated processes, without threads and with virtual-time waits.

A process can be killed before or after any commit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from core.sql.connection import T
from core.sql.sqlite import SqliteConnection

Commit = Callable[[Callable[[], Any]], Awaitable[Any]]


class Connection(SqliteConnection):
    """Database connection of one simulated process.

    Each commit runs through the `commit` callback, which lets the simulator delay the commit or
    kill the process.
    """

    def __init__(self, path: str, commit: Commit, random: Callable[[], float]) -> None:
        super().__init__(path, durable=False)
        self._commit = commit
        self._random = random

    def stop(self) -> None:
        """Close the database file, rolling back uncommitted changes."""
        self.usable = False
        self._raw.close()

    async def close(self) -> None:
        self.stop()

    async def commit(self) -> None:
        self.check_open()
        await self._commit(partial(self.control, "COMMIT"))

    async def _in_thread(self, call: Callable[[], T]) -> T:
        return call()

    def _is_late(self) -> bool:
        return False  # CPU time would make the run depend on the machine.

    def _lock_retry_s(self) -> float:
        return 0.001 + 0.02 * self._random()
