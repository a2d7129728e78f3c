"""How often each project asks the APIs of this process: one point a minute in which it has, so their `sum` is the requests of a time.

All count whose caller is known, whatever the answer. What one service asks of another does not.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter

import sqlalchemy as sa

from core.auth.service_token import SERVICE
from core.errors import RingstackError
from meterd.collection.meters import API_REQUEST
from meterd.collection.pollsters import AT_ONCE, caller_thing
from meterd.collection.resource_registry import ResourceRegistry, ResourceSample
from meterd.collection.settings import SettingsFile
from meterd.service import Service

log = logging.getLogger("ringstack.metering")

EVERY_S = 60.0
LAST_S = 1.0


class Requests:
    """Of one process."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = SettingsFile(service.choices)
        self._register = ResourceRegistry(service, self._settings)
        self._counted = Counter[str]()
        self._left: list[
            ResourceSample
        ] = []  # written again at the same instant, so that it counts once

    def count(self, project_id: str) -> None:
        """One more; a caller without a project is nobody's."""
        if project_id and project_id != SERVICE.project_id:
            self._counted[project_id] += 1

    async def keep(self) -> None:
        """Write down what was counted. Raises Unavailable and Full: then it is kept the next time."""
        await self._write()
        counted, self._counted, now_us = self._counted, Counter(), self._service.now_us()
        if API_REQUEST in self._settings.now().traffic:
            self._left = [
                ResourceSample(
                    caller_thing(project_id, now_us), now_us, {API_REQUEST: float(count)}
                )
                for project_id, count in counted.items()
            ]
            await self._write()

    async def _write(self) -> None:
        while self._left:
            await self._register.write(self._left[:AT_ONCE])
            del self._left[:AT_ONCE]

    async def keep_last(self) -> None:
        """The process ends in order; what cannot be written at once is lost."""
        try:
            async with asyncio.timeout(LAST_S):
                await self.keep()
        except (RingstackError, sa.exc.SQLAlchemyError, TimeoutError) as error:
            log.warning("the last requests are not written down: %s", error)

    async def run_for_ever(self) -> None:
        """Again and again, until cancelled."""
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                await self.keep()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("requests are written down later: %s", error)
            except Exception:  # the other services run in this process
                self._left = []
                log.exception("requests are not written down now")
