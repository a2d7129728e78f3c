"""Counting of API requests, their errors and their total duration per project in this process.

One point is written for each minute with requests, so `sum` gives the total for a period. Every
authenticated request counts, regardless of its status. Calls between services do not.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict

import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.errors import RingstackError
from ringstack.services.telemetry.collection import resource_registry
from ringstack.services.telemetry.collection.meters import API_DURATION, API_ERRORS, API_REQUEST
from ringstack.services.telemetry.collection.pollsters import BATCH_SIZE, caller_resource
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of

log = logging.getLogger("ringstack.metering")

FLUSH_INTERVAL_S = 60.0
SHUTDOWN_TIMEOUT_S = 1.0


def _no_requests() -> dict[str, float]:
    return dict.fromkeys((API_REQUEST, API_ERRORS, API_DURATION), 0.0)


class RequestCounter:
    """Request counter of one process."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._registry = resource_registry.ResourceRegistry(service)
        self._totals: dict[str, dict[str, float]] = defaultdict(_no_requests)  # By project.
        # Unwritten samples, retried with the same timestamp so that they count once.
        self._unwritten: list[resource_registry.ResourceSample] = []

    def count(self, project_id: str, status: int, duration_s: float) -> None:
        """Count one request, unless it has no project or comes from a service."""
        if project_id and project_id != SERVICE.project_id:
            totals = self._totals[project_id]
            totals[API_REQUEST] += 1
            totals[API_ERRORS] += status >= 400
            totals[API_DURATION] += duration_s

    async def store(self) -> None:
        """Store each project's totals as a sample, and reset them.

        If the write raises Unavailable or Full, the samples are kept and the next call retries
        them.
        """
        await self._write()
        counted, self._totals = self._totals, defaultdict(_no_requests)
        now_us, enabled_meters = self._service.now_us(), settings_of(self._service).traffic
        self._unwritten = [
            resource_registry.ResourceSample(caller_resource(project, now_us), now_us, values)
            for project, totals in counted.items()
            if (values := {name: totals[name] for name in totals if name in enabled_meters})
        ]
        await self._write()

    async def _write(self) -> None:
        while self._unwritten:
            await self._registry.write(self._unwritten[:BATCH_SIZE])
            del self._unwritten[:BATCH_SIZE]

    async def flush_on_shutdown(self) -> None:
        """Write the counts at shutdown, dropping any not written within `SHUTDOWN_TIMEOUT_S`."""
        try:
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                await self.store()
        except (RingstackError, sa.exc.SQLAlchemyError, TimeoutError) as error:
            log.warning("failed to store the final request counts: %s", error)

    async def run_forever(self) -> None:
        """Write the counts every minute until cancelled."""
        while True:
            await asyncio.sleep(FLUSH_INTERVAL_S)
            try:
                await self.store()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("failed to store request counts, will retry: %s", error)
            except Exception:  # Do not crash: the other services share this process.
                self._unwritten = []
                log.exception("failed to store request counts")
