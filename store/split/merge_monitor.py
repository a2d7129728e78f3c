"""Detection of adjacent shards that have become small enough to merge.

A process examines a shard after some of its own deletions there, and when one of its listings
passes through the shard. As with splits, no process scans all containers.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence

from core.errors import NotFound, RingstackError
from objectd.split_wire import Load
from store import shards
from store.cluster import Cluster
from store.concurrent import map_concurrently
from store.container import container_pins
from store.container.containers import Containers
from store.record import Shard
from store.shards import ShardLimits
from store.split.load import measure_size
from store.split.monitor import BACKOFF_STEPS, RANGES_MAX, RETRIES_PER_LEASE, WRITES_PER_CHECK
from store.split.splitter import CONCURRENCY, Splitter

log = logging.getLogger("ringstack.split")

MERGE_FORMAT = 6  # An older expirer would retire the child of a merge without cancelling the merge.
DELAY_S = 0.1  # Before each examination, so that one merge covers many deletions.
CONTAINERS_MAX = 1000  # Containers that wait for an examination.
MERGES_MAX = 2  # Concurrent merges per process, which bounds their memory.

Location = tuple[str, str]  # Account and container.


class MergeMonitor:
    """One process's trigger for merges."""

    def __init__(
        self, cluster: Cluster, containers: Containers, splitter: Splitter, limits: ShardLimits
    ) -> None:
        self._cluster = cluster
        self._containers = containers
        self._splitter = splitter
        self._limits = limits
        self._deletions_left: dict[bytes, int] = {}  # Until the next examination, by range ID.
        self._listed_s: dict[bytes, float] = {}  # When a listing last reported the range.
        # The lower bounds of the shards to examine. Unlike range IDs, they outlast a merge.
        self._suspects: dict[Location, set[bytes]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._slots = asyncio.Semaphore(MERGES_MAX)

    def count_deletion(self, location: Location, shard_map: Sequence[Shard], name: bytes) -> None:
        """Count a deletion from a container with several shards."""
        shard = shard_map[shards.shard_index(shard_map, name)]
        left = self._deletions_left.pop(shard.range_id, 1) - 1
        if left:
            self._deletions_left[shard.range_id] = left
        else:
            self._suspect(location, shard)

    def count_listing(self, location: Location, passed: Sequence[Shard]) -> None:
        """Examine the shards through which a listing has passed, each at most once per lease."""
        now_s = asyncio.get_running_loop().time()
        if len(self._listed_s) >= RANGES_MAX:
            self._listed_s.clear()
        for shard in passed:
            if now_s - self._listed_s.get(shard.range_id, -math.inf) >= self._limits.lease_s:
                self._listed_s[shard.range_id] = now_s
                self._suspect(location, shard)

    def _suspect(self, location: Location, shard: Shard) -> None:
        if location in self._suspects:
            self._suspects[location].add(shard.lower)
        elif len(self._suspects) < CONTAINERS_MAX:
            self._suspects[location] = {shard.lower}
            task = asyncio.get_running_loop().create_task(self._merge_all(location))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _merge_all(self, location: Location) -> None:
        container_pins.release()  # The task outlives the request that has started it.
        failures = 0
        try:
            while self._suspects[location] and failures < BACKOFF_STEPS:
                await asyncio.sleep(DELAY_S)
                if not self._cluster.is_format_active(MERGE_FORMAT):
                    return
                try:
                    async with self._slots:
                        await self._merge_next(location)
                except NotFound:
                    return
                except RingstackError as error:
                    log.warning("a merge in %s/%s failed: %s", *location, error.message)
                    failures += 1
                    await asyncio.sleep(self._limits.lease_s / RETRIES_PER_LEASE * 2**failures)
        finally:
            del self._suspects[location]

    async def _merge_next(self, location: Location) -> None:
        """Examine the suspects in order, until one of them belongs to a run that can merge."""
        record = (await self._containers.read(*location)).record
        if self._splitter.is_busy(record):
            return
        suspects, shard_map = self._suspects[location], shards.shards_of(record)
        unexamined = sorted(suspects, reverse=True) if len(shard_map) > 1 else []
        suspects.clear()  # A deletion from now on needs another examination.
        loads: dict[int, Load] = {}
        try:
            while unexamined:
                position = shards.shard_index(shard_map, unexamined[-1])
                run = await self._find_run(shard_map, position, loads)
                if len(run) > 1:
                    parents = [shard_map[member].range_id for member in run]
                    record_bytes = sum(loads[member].record_bytes for member in run)
                    await self._splitter.merge(*location, parents, record_bytes)
                    return
                unexamined.pop()
        finally:
            suspects.update(unexamined)

    async def _find_run(
        self, shard_map: Sequence[Shard], position: int, loads: dict[int, Load]
    ) -> range:
        """Measure outwards from a shard until its run ends, adding the results to `loads`."""

        async def measure(member: int) -> None:
            range_id = shard_map[member].range_id
            load = loads[member] = await measure_size(self._cluster, range_id)
            if len(self._deletions_left) >= RANGES_MAX:
                self._deletions_left.clear()
            # The interval shrinks with the shard, so that its last deletion is examined.
            self._deletions_left[range_id] = max(1, min(WRITES_PER_CHECK, load.rows // 4))

        if position not in loads:
            await measure(position)
        while True:
            run = shards.merge_run(loads, position, self._limits)
            # An unmeasured neighbor does not end the run. Each round doubles the measured length.
            below = range(max(0, run.start - len(run)), run.start)
            above = range(run.stop, min(len(shard_map), run.stop + len(run)))
            sides = [side for side in (below[::-1], above) if side and side[0] not in loads]
            missing = [member for side in sides for member in side if member not in loads]
            if not missing or len(run) == shards.PARENTS_MAX:
                return run
            await map_concurrently(missing, measure, concurrency=CONCURRENCY)
