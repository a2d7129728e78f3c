"""Simulated queue daemons, which can be paused between any two steps of the log protocol."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, cast

from core.errors import RingstackError
from core.settings.queue import QueueSettings
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.storage.payload_cache import PayloadCache
from ringstack.services.queues.storage.project_log import ACCOUNT
from sim.cluster import ProxyNode
from store.log_objects import Objects, StoreObjects
from store.master_keys import FixedMasterKeys

PROJECT = "project"
MASTER_KEY = b"k" * 32
CACHE_BYTES = 16 * 1024  # So small that most payloads are read from the ring.
MAINTENANCE_INTERVAL_S = 0.4
CHECKPOINT_RATE = 0.5  # A short history would never reach the product's checkpoint thresholds.


class PausableObjects:
    """A wrapper of `Objects` that suspends all calls and their results during a pause."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._pause_before = ""
        self._running = asyncio.Event()
        self._running.set()

    def pause_before(self, method: str) -> None:
        """Pause at the next call of a method."""
        self._pause_before = method

    def resume(self) -> None:
        """End or cancel the pause."""
        self._pause_before = ""
        self._running.set()

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        """Return a method of the wrapped object that waits for the end of a pause."""

        async def call(*arguments: object) -> object:
            if method == self._pause_before:
                self._running.clear()
            await self._running.wait()
            result = await getattr(self._objects, method)(*arguments)
            await self._running.wait()
            return result

        return call


class DaemonNode(ProxyNode):
    """A store client that also runs a queue daemon. Every daemon acts as the project's owner."""

    service: QueueService
    objects: PausableObjects

    def _start(self) -> None:
        super()._start()
        assert self.store is not None
        self.objects = PausableObjects(StoreObjects(self.store, ACCOUNT))
        service = self.service = QueueService(
            self.env, cast("Objects", self.objects), FixedMasterKeys(MASTER_KEY), QueueSettings()
        )
        service.backend = service.backend._replace(cache=PayloadCache(CACHE_BYTES))
        asyncio.ensure_future(self._maintain_forever(service))  # noqa: RUF006

    async def _maintain_forever(self, service: QueueService) -> None:
        while True:
            await asyncio.sleep(MAINTENANCE_INTERVAL_S * 2 * self.env.random())
            with contextlib.suppress(RingstackError):  # The injected faults cause these errors.
                await service.maintain()
                compactor = service._compactors.get(PROJECT)
                if compactor is not None and self.env.random() < CHECKPOINT_RATE:
                    await compactor.run_pass(force_checkpoint=True)
