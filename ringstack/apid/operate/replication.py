"""Replication health and ring change progress, as reported by the devices.

No state is stored, so a query from another machine or after a crash gives the same result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from ring.epoch import Epoch
from ring.goal import Goal
from ring.store import RingStore
from ringstack.apid.operate.cluster_state import (
    ClusterState,
    PlannedMoves,
    QuorumStatus,
    RebalanceProgress,
    bytes_of_moves,
)
from store.cluster import Cluster
from store.rebalance.estimate import Estimate
from store.rebalance.measure import measure, movement
from store.repair.plan import DeviceSummary
from store.repair.resync import doubts_of
from store.repair.tables import fetch_all, pause_s_after
from store.statuses import statuses_of

SAMPLE_INTERVAL_S = 2.0


async def sample_cluster(cluster: Cluster, *, skip_unresponsive: bool = False) -> ClusterState:
    """Query all responding devices and return the cluster state.

    If `skip_unresponsive` is true, a device that does not report its status within two
    seconds counts as unresponsive.
    """
    epoch = cluster.epoch  # The ring may change during the queries.
    statuses = {status.device: status for status in await statuses_of(cluster)}
    targets = [
        target for target in cluster.targets if target.device in statuses or not skip_unresponsive
    ]
    tables, doubts = await asyncio.gather(fetch_all(targets), doubts_of(targets))
    return ClusterState(epoch, tables, measure(epoch, tables), doubts, statuses)


async def sample_twice(cluster: Cluster, interval_s: float = SAMPLE_INTERVAL_S) -> ClusterState:
    """Return the cluster state, sampling twice if needed to measure the repair rate."""
    live = await sample_cluster(cluster)
    if not live.state.missing_bytes:
        return live
    await asyncio.sleep(interval_s)
    later = await sample_cluster(cluster)
    repaired_bytes = live.state.missing_bytes - later.state.missing_bytes
    return later._replace(repair_bytes_s=max(0.0, repaired_bytes / interval_s))


async def quorum_status(cluster: Cluster) -> QuorumStatus:
    """Return the quorum status of the devices in a running cloud."""
    doubts, statuses = await asyncio.gather(doubts_of(cluster.targets), statuses_of(cluster))
    silent = {target.device for target in cluster.targets} - doubts.keys()
    doubtful = {device for device, doubt in doubts.items() if doubt}
    return QuorumStatus(silent, doubtful, {status.device for status in statuses if status.writable})


class RebalanceMonitor:
    """An external observer of the progress of a ring change."""

    def __init__(self, store: RingStore, cluster: Cluster) -> None:
        self._store = store
        self._cluster = cluster
        self._estimate = Estimate()
        self.pause_s = 0.0  # The least time that should pass before the next call of `progress`.
        self._future = _FutureMoves(0, 0, 0)

    @property
    def future_moves(self) -> PlannedMoves:
        """The replicas that will move in later steps (epochs) of this ring change."""
        return self._future.copies

    async def progress(
        self, tables: Mapping[int, DeviceSummary] | None = None
    ) -> RebalanceProgress | None:
        """Return the progress of the ring change, or None if no change is in progress.

        Pass `tables` to reuse device contents that were just fetched.
        """
        goal = self._store.goal()
        newest = self._store.current()
        if newest is not None:
            self._cluster.install(newest)
        epoch = self._cluster.epoch
        if goal is None and not epoch.joint:
            self._future = _FutureMoves(0, 0, 0)
            return None
        if tables is None:
            tables = await fetch_all(self._cluster.targets)
        self.pause_s = pause_s_after(tables)
        left = movement(epoch, tables)
        if goal is not None and self._future.after != epoch.number:
            self._future = await asyncio.to_thread(_future_moves, goal, epoch, tables)
        left_bytes = left.size_bytes + self._future.size_bytes
        left_parts = left.parts + self._future.parts
        # No data moves in the first joint epoch, and devices that are opening it report nothing.
        if goal is not None and epoch.joint and epoch.number == goal.from_epoch + 1:
            left_bytes = max(left_bytes, goal.planned_bytes)
            left_parts = left_parts or goal.planned_parts
        self._estimate.add_sample(
            asyncio.get_running_loop().time(),
            epoch=epoch.number,
            joint=epoch.joint,
            left_bytes=left_bytes,
            parts=left.parts,
        )
        target_ids = {
            device.id for device in (goal.draft if goal else epoch).devices if device.weight > 0
        }
        return RebalanceProgress(
            epoch.number,
            epoch.joint,
            left_bytes,
            left_parts,
            self._estimate.rate_bytes_s,
            self._estimate.remaining_s(self._future.occupied_parts),
            tuple(device for device in epoch.devices if device.id in target_ids - tables.keys()),
        )


class _FutureMoves(NamedTuple):
    """The bytes and replicas that will move after a given epoch."""

    after: int
    size_bytes: int
    parts: int
    copies: PlannedMoves = frozenset()
    occupied_parts: int = 0  # Replicas with data. Empty replicas take no time to move.


def _future_moves(goal: Goal, epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> _FutureMoves:
    """Compute the data movement of the epochs after `epoch`."""
    from ring.build import build_all

    stable = epoch.settled() if epoch.joint else epoch
    size = bytes_of_moves(epoch, tables)
    moves = [move for change in build_all(goal.draft, stable) for move in change.moves]
    copies = frozenset((move.partition, move.source, move.target) for move in moves)
    sizes = list(map(size, moves))
    return _FutureMoves(epoch.number, sum(sizes), len(moves), copies, sum(map(bool, sizes)))
