"""The metrics of the database and of the job queues.

A background loop queries the values, so that a scrape never waits for the database.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterator

from core.errors import Unavailable
from core.observability import metric_catalog as catalog
from core.observability.metric_catalog import Sample
from core.service.context import ServiceContext

EVERY_S = 10.0
STALE_S = 30.0  # The age of the last result at which the database counts as down.


class JobMetrics:
    """The latest backlog of each job queue of the API process."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._samples: list[Sample] = []
        self._refreshed_s = -math.inf

    def collect(self) -> Iterator[Sample]:
        """Yield the state of the database, current backlogs and the services' own metrics."""
        is_current = asyncio.get_running_loop().time() - self._refreshed_s < STALE_S
        yield catalog.DATABASE_UP.sample(is_current)
        if is_current:
            yield from self._samples
        for collect in self._context.collectors:
            yield from collect()

    async def refresh(self) -> None:
        """Query the backlogs, raising Unavailable if the database fails."""
        database, samples = self._context.database, []
        # A write transaction also reveals a write lock that is stuck while reads still work.
        async with database.write() as db:
            now_us = database.now_us(self._context.env.wall_us())
            for queue in self._context.job_queues:
                count, wait_us = await queue.pending(db), await queue.longest_wait_us(db, now_us)
                samples.append(catalog.JOBS.sample(count, queue.table.name))
                samples.append(catalog.JOB_WAIT.sample(wait_us / 1e6, queue.table.name))
        self._samples, self._refreshed_s = samples, asyncio.get_running_loop().time()

    async def refresh_forever(self) -> None:
        """Call `refresh` every `EVERY_S` seconds, until cancelled."""
        while True:
            with contextlib.suppress(Unavailable):  # The database has logged the error.
                await self.refresh()
            await asyncio.sleep(EVERY_S)
