"""A process's cache of container records, with a strict limit on their age.

A process that changes a container waits for CACHE_S before it responds. No request that starts
after that response can therefore use the old record, whichever setting has changed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from core.errors import RingstackError
from store.container import container_pins

log = logging.getLogger("ringstack.store")

CACHE_S = 0.25
REFRESH_S = 0.15  # A record that is used at this age is read again in the background.
SHORT_CACHE_FORMAT, OLDER_CACHE_S = 6, 1.0  # Releases before this format have the longer limit.
CACHE_MAX = 10_000

T = TypeVar("T")


class ContainerCache(Generic[T]):
    """The cache. `load` reads a container's record, and raises NotFound if there is none."""

    def __init__(self, load: Callable[[str, str], Awaitable[T]]) -> None:
        self._load = load
        self._entries: dict[tuple[str, str], tuple[float, T]] = {}
        self._refreshing: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._evictions = 0

    def peek(self, account: str, container: str, age_s: float = CACHE_S) -> T | None:
        """Return the cached record if it is younger than `age_s`, otherwise None."""
        key = account, container
        entry = self._entries.get(key)
        if entry is None:
            return None
        elapsed_s = asyncio.get_running_loop().time() - entry[0]
        if not 0 <= elapsed_s < age_s:
            return None
        if elapsed_s > REFRESH_S and key not in self._refreshing:
            self._refreshing[key] = asyncio.create_task(self._refresh(key))
        return entry[1]

    async def read(self, account: str, container: str) -> T:
        """Load a record and cache it. Its age counts from the start of the read."""
        start_s, evictions = asyncio.get_running_loop().time(), self._evictions
        record = await self._load(account, container)
        if len(self._entries) >= CACHE_MAX:
            self._entries.clear()
        cached = self._entries.get((account, container))
        # After an eviction, this process may have changed the record during the read.
        if evictions == self._evictions and (cached is None or cached[0] <= start_s):
            self._entries[account, container] = start_s, record
        return record

    def evict(self, account: str, container: str) -> None:
        """Drop a record that this process has changed."""
        self._evictions += 1
        self.forget(account, container)

    def forget(self, account: str, container: str) -> None:
        """Drop the record of a container that no longer exists."""
        self._entries.pop((account, container), None)

    async def _refresh(self, key: tuple[str, str]) -> None:
        container_pins.release()
        try:
            await self.read(*key)
        except RingstackError as error:  # The next request reads the record, and reports the error.
            log.debug("could not refresh the record of container %s: %s", key, error.message)
        finally:
            del self._refreshing[key]
