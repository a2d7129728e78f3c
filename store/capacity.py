"""Whether the devices of the cluster still have room, by their own word.

What was replaced or deleted waits for a quarter of an hour before its space is given back, for the sake of those who read it. On a disk that is
nearly full nobody has that long. So whoever reads says so at once then, and whoever removes waits only until all have had the time to.
"""

from __future__ import annotations

import asyncio
import math

from store.cluster import Cluster
from store.statuses import ANSWER_S, statuses_of

LOOK_S = 5.0  # at most so old is what is known
HURRIED_S = 20.0  # that removed blobs wait when there is no room: all have looked several times
assert HURRIED_S >= 2 * (LOOK_S + ANSWER_S)


class Capacity:
    """What one process knows of the room there is."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._looked_s = -math.inf
        self._looking = asyncio.Lock()
        self._low_since_s = math.inf

    async def low_s(self) -> float | None:
        """For how long this process has known some device to be nearly full; None when none is."""
        loop = asyncio.get_running_loop()
        async with self._looking:
            if loop.time() - self._looked_s >= LOOK_S:
                low = any(one.low for one in await statuses_of(self._cluster))
                self._looked_s = loop.time()
                self._low_since_s = min(self._low_since_s, loop.time()) if low else math.inf
        return None if self._low_since_s == math.inf else loop.time() - self._low_since_s
