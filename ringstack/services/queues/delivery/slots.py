"""A limit on concurrent deliveries, under which slow endpoints cannot starve other subscribers."""

from __future__ import annotations

import asyncio
from collections import Counter

SLOTS = 256
SLOTS_PER_PROJECT = 32


class Slots:
    """Slots that are granted in the order of the requests.

    A project never holds more slots than it leaves free. Half of a project's slots are reserved for
    the first slot of each subscription whose last delivery succeeded.
    """

    def __init__(self) -> None:
        self._free = SLOTS
        self._held: Counter[str] = Counter()
        self._waiting: dict[asyncio.Future[None], tuple[str, bool]] = {}

    async def acquire(self, project_id: str, count_max: int, *, is_healthy: bool) -> int:
        """Wait for one slot, add free slots up to `count_max`, and return their number."""
        if not self._take(project_id, may_use_reserve=is_healthy):
            granted = asyncio.get_running_loop().create_future()
            self._waiting[granted] = project_id, is_healthy
            try:
                await granted
            except asyncio.CancelledError:
                if self._waiting.pop(granted, None) is None:
                    self.release(project_id)
                raise
        count = 1
        while count < count_max and self._take(project_id, may_use_reserve=False):
            count += 1
        return count

    def release(self, project_id: str, count: int = 1) -> None:
        """Return slots, and grant them to waiting subscriptions."""
        self._free += count
        self._held[project_id] -= count
        if not self._held[project_id]:
            del self._held[project_id]
        for granted, (waiting_project_id, is_healthy) in list(self._waiting.items()):
            if not granted.done() and self._take(waiting_project_id, may_use_reserve=is_healthy):
                del self._waiting[granted]
                granted.set_result(None)

    def _take(self, project_id: str, *, may_use_reserve: bool) -> bool:
        limit = min(SLOTS_PER_PROJECT, self._free)
        if self._held[project_id] >= (limit if may_use_reserve else limit / 2):
            return False
        self._free -= 1
        self._held[project_id] += 1
        return True
