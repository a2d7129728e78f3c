"""The background loop that advances job runs and stops idle applications."""

from __future__ import annotations

import asyncio
import contextlib
import logging

import sqlalchemy as sa

from core.errors import RingstackError
from core.sql import rows
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import UNFINISHED, application, job_run

log = logging.getLogger("ringstack.spark")

IDLE_INTERVAL_S = 15.0
BUSY_INTERVAL_S = 2.0
PAUSE_S = 0.2  # Limits the rate of passes that guests can cause with their reports.
PAUSE_FACTOR = 3  # A pass without progress is followed by a pause this many times as long.
INTERRUPTION_US = 120_000_000


class Loop:
    """The reconcile passes of one API process."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._last_pass_us = self._watched_since_us = 0
        self.has_runs = False

    async def run_pass(self) -> bool:
        """Perform at most one step of each run, and return True if there was one."""
        service, now_us = self._service, self._service.now_us()
        is_unfinished = job_run.c.phase.in_(UNFINISHED)
        is_idle = (
            application.c.state == "STARTED",
            application.c.stop_due_us.between(1, now_us),
            application.c.id.not_in(sa.select(job_run.c.application_id).where(is_unfinished)),
        )
        async with service.database.read() as db:
            query = sa.select(job_run.c.id).where(is_unfinished).order_by(job_run.c.created_us)
            run_ids = await rows.fetch_values(db, query)
            idle_count = await rows.count(db, application, *is_idle)
        if now_us - self._last_pass_us > INTERRUPTION_US:
            self._watched_since_us = now_us
        self._last_pass_us, self.has_runs = now_us, bool(run_ids)
        if idle_count:
            async with service.database.write() as db:
                await rows.update_where(
                    db, application, {"state": "STOPPED", "updated_us": now_us}, *is_idle
                )
        progress = [await self._advance(run_id) for run_id in run_ids]
        return any(progress)

    async def _advance(self, run_id: str) -> bool:
        # Imported late, so that a cloud without job runs does not load the S3 handlers.
        from ringstack.services.spark.reconciler import advance

        try:
            return await advance(self._service, run_id, self._watched_since_us)
        except (RingstackError, sa.exc.OperationalError) as error:
            log.warning("a step of job run %s failed and will be retried: %s", run_id, error)
        except Exception:  # One run must not block the others.
            log.exception("a step of job run %s failed and will be retried", run_id)
        return False


async def run_forever(service: Service) -> None:
    """Run reconcile passes until cancelled."""
    loop, clock = Loop(service), asyncio.get_running_loop().time
    service.guests.on_report(lambda _: service.wake() if loop.has_runs else None)
    while True:
        service.woken.clear()
        start_s = clock()
        try:
            if await loop.run_pass():
                continue
        except (RingstackError, sa.exc.SQLAlchemyError) as error:
            log.warning("the pass over job runs failed and will be retried: %s", error)
        await asyncio.sleep(min(PAUSE_S + PAUSE_FACTOR * (clock() - start_s), BUSY_INTERVAL_S))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(BUSY_INTERVAL_S if loop.has_runs else IDLE_INTERVAL_S):
                await service.woken.wait()
