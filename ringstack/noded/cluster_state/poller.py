"""A loop of the node daemon that uses the database and outlasts its outages."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from core.errors import RingstackError
from core.installation import Installation
from ringstack.noded.cluster_state import transactions
from ringstack.noded.cluster_state.transactions import T, Transaction

log = logging.getLogger("ringstack.noded")

EVERY_S = 1.0
TIMEOUT_S = 5.0


class Poller:
    """A database handle and a periodic step. `purpose` is a verb phrase for the log."""

    def __init__(self, installation: Installation, purpose: str) -> None:
        self._purpose = purpose
        self._database = transactions.open_database(installation)

    async def read(self, transaction: Transaction[T]) -> T:
        """Run queries that need no common snapshot, or raise Unavailable."""
        return await transactions.run(
            self._database, transaction, write=False, timeout_s=TIMEOUT_S, snapshot=False
        )

    async def write(self, transaction: Transaction[T]) -> T:
        """Run a write transaction, or raise Unavailable."""
        return await transactions.run(self._database, transaction, write=True, timeout_s=TIMEOUT_S)

    async def run_forever(self, step: Callable[[], Awaitable[None]]) -> None:
        """Repeat `step` until cancelled, and log each failure when it begins and ends."""
        failure = ""
        try:
            while True:
                try:
                    await step()
                except (RingstackError, OSError) as error:
                    if failure != str(error):
                        log.warning("cannot %s: %s", self._purpose, error)
                    failure = str(error)
                else:
                    if failure:
                        log.info("can %s again", self._purpose)
                    failure = ""
                await asyncio.sleep(EVERY_S)
        finally:
            await self._database.close()
