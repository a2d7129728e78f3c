"""Detection of index ranges that have grown too large, by the process that writes to them.

A proxy measures a range after a number of its own writes. No process therefore has to scan all
containers, and an idle container costs nothing.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from contextlib import AbstractAsyncContextManager, nullcontext

from core.errors import RingstackError
from store import shards
from store.cluster import Cluster
from store.container.containers import ContainerHandle
from store.record import OBJECTS, ObjectName
from store.shards import ShardLimits
from store.split.load import measure_range
from store.split.splitter import Splitter

log = logging.getLogger("ringstack.split")

WRITES_PER_CHECK = 64
WRITES_DURING_SPLIT = 16  # Concurrent writes of one process to a range that is being copied.
RANGES_MAX = 50_000  # Tracked ranges.
SPLITS_MAX = 2  # Concurrent splits per process, which bounds their memory.
RETRIES_PER_LEASE = 24  # A range that could not be split is left alone for this part of a lease.
BACKOFF_STEPS = 10  # That pause doubles with each failure, up to this many times.


class ShardMonitor:
    """One process's trigger for splits, and its view of the ranges that may store bodies inline."""

    def __init__(self, cluster: Cluster, splitter: Splitter, limits: ShardLimits) -> None:
        self._cluster = cluster
        self._splitter = splitter
        self._limits = limits
        self._writes_per_check = min(WRITES_PER_CHECK, limits.rows)
        self._writes: dict[bytes, int] = {}  # Since the last check, by range ID.
        self._too_large_to_inline: set[bytes] = set()
        self._failures: dict[bytes, int] = {}
        self._retry_s: dict[bytes, float] = {}  # Monotonic time of the next attempt to split.
        self._checks: dict[bytes, asyncio.Task[None]] = {}
        self._splitting: set[tuple[str, str]] = set()
        self._write_slots = weakref.WeakValueDictionary[bytes, asyncio.Semaphore]()

    def write_slot(
        self, handle: ContainerHandle, range_id: bytes
    ) -> AbstractAsyncContextManager[None]:
        """Return the context in which to write to a range.

        A split finishes only if its copy outpaces the writes, so their concurrency is limited.
        """
        split = shards.pending_split(handle.record)
        if split is None or split.parent != range_id:
            return nullcontext()
        return self._write_slots.setdefault(range_id, asyncio.Semaphore(WRITES_DURING_SPLIT))

    def may_inline(self, handle: ContainerHandle, where: ObjectName) -> bool:
        """Return True if a small body may be stored in the register of `where`."""
        if where.space != OBJECTS or not self._too_large_to_inline:
            return True
        range_id = handle.register(where.name.encode(), OBJECTS).range_id
        return range_id not in self._too_large_to_inline

    def count_write(self, where: ObjectName, range_id: bytes) -> None:
        """Count a write to an object's range, and occasionally check it in the background."""
        writes = self._writes.pop(range_id, 0) + 1
        if writes < self._writes_per_check or range_id in self._checks:
            if len(self._writes) >= RANGES_MAX:
                self._writes.clear()
                self._too_large_to_inline.clear()
                self._failures.clear()
                self._retry_s.clear()
            self._writes[range_id] = writes
            return
        task = asyncio.get_running_loop().create_task(self._check(where, range_id))
        self._checks[range_id] = task
        task.add_done_callback(lambda _: self._checks.pop(range_id))

    async def _check(self, where: ObjectName, range_id: bytes) -> None:
        load = await measure_range(self._cluster, range_id)
        if load is None:
            return
        if shards.may_inline(load, self._limits):
            self._too_large_to_inline.discard(range_id)
        else:
            self._too_large_to_inline.add(range_id)
        count = shards.child_count(load, self._limits)
        location = where.account, where.container
        if count == 1 or location in self._splitting or len(self._splitting) >= SPLITS_MAX:
            return
        loop = asyncio.get_running_loop()
        if loop.time() < self._retry_s.get(range_id, 0.0):
            return
        self._retry_s.pop(range_id, None)
        self._splitting.add(location)
        try:
            if await self._splitter.split(*location, range_id, count):
                self._too_large_to_inline.discard(range_id)
                self._failures.pop(range_id, None)
                return
        except RingstackError as error:
            self._failures[range_id] = min(self._failures.get(range_id, 0) + 1, BACKOFF_STEPS)
            log.warning("a split of %s/%s failed and will be retried: %s", *location, error.message)
        finally:
            self._splitting.discard(location)
        retry_s = self._limits.lease_s / RETRIES_PER_LEASE * 2 ** self._failures.get(range_id, 0)
        self._retry_s[range_id] = loop.time() + retry_s
