"""Incremental fetching of the partition tallies that one node must compare.

A pass has two steps. First, the local devices and their peers (`store.repair.sharing`) report the
partitions that changed since the previous pass. Then the sharers of those partitions return their
tallies. A partition with unfinished work is compared again, even if it has not changed.

The tracker stores only cursors, so a restart costs one full comparison.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from core.errors import Unavailable
from objectd import maintenance_wire, wire
from objectd.maintenance_wire import ChangedTallies, TallyCursor
from store.cluster import Placement, Target
from store.repair.peers import call_for_body
from store.repair.plan import DeviceSummary
from store.repair.sharing import SharedPartitions
from store.repair.tables import fetch_partitions

FULL_EVERY_S = 3600.0  # A periodic full comparison limits the harm of an unreported change.


class Fetched(NamedTuple):
    """Tables by device ID. `complete` is True if every queried device responded."""

    tables: dict[int, DeviceSummary]
    complete: bool


class TableTracker:
    """The state that one repair agent carries from pass to pass.

    Attributes:
        silent: The local devices and peers that did not respond in the latest pass.
        incomplete_count: The local partition replicas that lacked data in the latest pass.
    """

    def __init__(self) -> None:
        self.silent: AbstractSet[int] = frozenset()
        self.incomplete_count = 0
        self._shared: SharedPartitions | None = None
        self._cursors: dict[int, TallyCursor] = {}
        self._unfinished: dict[int, dict[int, set[int]]] = {}
        self._full_due_s = -math.inf

    def request_full_comparison(self) -> None:
        """Make the next pass compare every local partition that holds data."""
        self._full_due_s = -math.inf

    def compare_again(self, device: int, policy: int, partition: int) -> None:
        """Include a partition of a local device in the next pass."""
        self._unfinished.setdefault(device, defaultdict(set))[policy].add(partition)

    async def fetch(self, placement: Placement, local: AbstractSet[int]) -> Fetched:
        """Return the tallies of the changed and unfinished partitions of the `local` devices.

        A table contains only those partitions, but every responding sharer of them has a table. The
        caller must pass each partition that still needs work to `compare_again`.
        """
        shared, now_s = self._shared, asyncio.get_running_loop().time()
        if shared is None or shared.epoch is not placement.epoch or shared.local != local:
            shared = self._shared = SharedPartitions(placement.epoch, local)
            self._unfinished = {}  # It may name a device that has left the ring.
            self.request_full_comparison()
        cursors, self._cursors = self._cursors, {}  # A cancelled pass leaves no cursors.
        if now_s >= self._full_due_s:
            cursors, self._full_due_s = {}, now_s + FULL_EVERY_S
        changes = await _fetch_changes(placement, shared, cursors)
        if cursors and any(changes[device].full for device in local & changes.keys()):
            # A local device may have lost data in partitions that changed on no peer.
            changes = await _fetch_changes(placement, shared, {})
        silent = (local | shared.peers.keys()) - changes.keys()
        reports = [(device, changed.partitions) for device, changed in changes.items()]
        requests = shared.rows_to_fetch([*reports, *self._unfinished.items()])
        self._unfinished = {}
        queried = sorted((requests.keys() | local) - silent)
        summaries = await asyncio.gather(
            *(_try_fetch(placement.targets[device], requests.get(device, {})) for device in queried)
        )
        tables = {
            device: summary
            for device, summary in zip(queried, summaries, strict=True)
            if summary is not None
        }
        silent |= set(queried) - tables.keys()
        # A silent device was left out of this comparison, so it later reports all its partitions.
        self._cursors = {device: changes[device].cursor for device in changes.keys() - silent}
        self.silent = silent
        return Fetched(tables, complete=not silent)


async def _fetch_changes(
    placement: Placement, shared: SharedPartitions, cursors: Mapping[int, TallyCursor]
) -> dict[int, ChangedTallies]:
    """Return the changed partitions of the responding local devices and peers."""
    changes: dict[int, ChangedTallies] = {}

    async def query(device: int) -> None:
        call = maintenance_wire.ChangedTalliesCall(cursors.get(device), shared.peers.get(device))
        link = placement.targets[device].link
        try:
            body = await call_for_body(link, wire.CHANGED_TALLIES, device, wire.encode(call))
        except Unavailable:
            return
        changes[device] = maintenance_wire.decode_changed_tallies(body)

    await asyncio.gather(*map(query, sorted(shared.local | shared.peers.keys())))
    return changes


async def _try_fetch(
    target: Target, partitions: Mapping[int, Iterable[int]]
) -> DeviceSummary | None:
    try:
        return await fetch_partitions(target, partitions)
    except Unavailable:
        return None
