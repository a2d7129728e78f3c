"""Tracking of whether any device reports that it is nearly full.

The space of replaced or deleted data is normally released after 15 minutes, to protect readers. A
nearly full disk cannot wait that long. In that state, readers announce their reads immediately, and
deletion waits only until all readers have had time to do so.
"""

from __future__ import annotations

import asyncio
import math

from store.cluster import Cluster
from store.statuses import TIMEOUT_S, statuses_of

CACHE_S = 5.0  # Maximum age of the cached state.
# Delay before removing blobs when space is low. Every process has polled several times by then.
LOW_SPACE_DELAY_S = 20.0
assert LOW_SPACE_DELAY_S >= 2 * (CACHE_S + TIMEOUT_S)


class Capacity:
    """One process's cached view of the cluster's free space."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._polled_s = -math.inf
        self._poll_lock = asyncio.Lock()
        self._low_since_s = math.inf

    async def low_duration_s(self) -> float | None:
        """Return the seconds since a nearly full device was first seen, or None if none is."""
        loop = asyncio.get_running_loop()
        async with self._poll_lock:
            if loop.time() - self._polled_s >= CACHE_S:
                low = any(status.low for status in await statuses_of(self._cluster))
                self._polled_s = loop.time()
                self._low_since_s = min(self._low_since_s, loop.time()) if low else math.inf
        return None if self._low_since_s == math.inf else loop.time() - self._low_since_s
