"""Tracking of whether any device reports that it is nearly full.

The space of replaced or deleted data is normally released after 15 minutes, to protect readers. A
nearly full disk cannot wait that long. In that state, readers announce their reads immediately, and
deletion waits only until all readers have had time to do so.

In a small cluster, each process polls every objectd. In a large cluster, only the node that runs
the sweep does so. That node announces low space to every objectd, and other processes poll a few.
"""

from __future__ import annotations

import asyncio
import math

from objectd import maintenance_wire, wire
from store.cluster import Cluster, Target
from store.statuses import TIMEOUT_S, statuses_of

CACHE_S = 5.0  # Maximum age of the cached state.
# Delay before removing blobs when space is low. Every process has polled several times by then.
LOW_SPACE_DELAY_S = 20.0
assert LOW_SPACE_DELAY_S >= 2 * (CACHE_S + TIMEOUT_S) + TIMEOUT_S  # Includes an announcement.
POLLED_PROCESSES_MAX = 64  # A cluster with more objectd processes uses announcements.
SAMPLED_PROCESSES = 8
ANNOUNCEMENT_VALID_S = 20  # Outlasts a lost announcement.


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
                low = await self._poll()
                self._polled_s = loop.time()
                self._low_since_s = min(self._low_since_s, loop.time()) if low else math.inf
        return None if self._low_since_s == math.inf else loop.time() - self._low_since_s

    async def _poll(self) -> bool:
        processes = self._cluster.placement.processes
        if len(processes) <= POLLED_PROCESSES_MAX:
            return await _has_low_device(self._cluster)
        start = int(self._cluster.env.random() * len(processes))
        stride = len(processes) // SAMPLED_PROCESSES
        sample = [processes[start - step * stride] for step in range(SAMPLED_PROCESSES)]
        return any(await asyncio.gather(*(_call_low_space(target, 0) for target in sample)))


async def announce_low_space(cluster: Cluster) -> None:
    """In a large cluster, poll all devices, and notify every objectd if one is nearly full."""
    processes = cluster.placement.processes
    if len(processes) > POLLED_PROCESSES_MAX and await _has_low_device(cluster):
        await asyncio.gather(
            *(_call_low_space(target, ANNOUNCEMENT_VALID_S) for target in processes)
        )


async def _has_low_device(cluster: Cluster) -> bool:
    return any(status.low for status in await statuses_of(cluster))


async def _call_low_space(target: Target, valid_s: int) -> bool:
    """Return True if an objectd has a valid announcement. A nonzero `valid_s` first stores one."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            frame = await target.link.request(wire.LOW_SPACE, target.device, wire.encode(valid_s))
    except TimeoutError:
        return False
    return frame.status == wire.OK and maintenance_wire.decode_flag(frame.body)
