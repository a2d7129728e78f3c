"""A snapshot of a running cluster: device contents, data movement and quorum. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from objectd.wire import DeviceStatus
from ring.device import Device
from ring.epoch import Epoch
from ring.goal import Goal
from ring.moves import Move
from ring.plan import ReplicaBytes
from store.layout import layouts_of
from store.rebalance.measure import PlacementState
from store.repair.plan import DeviceSummary

PlannedMoves = frozenset[tuple[int, int, int]]  # Partition, source device ID and target device ID.


class ClusterState(NamedTuple):
    """A point-in-time snapshot of the running cluster."""

    epoch: Epoch
    tables: Mapping[int, DeviceSummary]
    state: PlacementState
    # By device ID; nonzero while the device resynchronises (`store.repair.resync`).
    doubts: Mapping[int, int]
    statuses: Mapping[int, DeviceStatus] = MappingProxyType({})
    repair_bytes_s: float = 0.0

    @property
    def failed(self) -> set[int]:
        """The IDs of devices that reject writes."""
        return {device for device, status in self.statuses.items() if not status.writable}


class RebalanceProgress(NamedTuple):
    """The progress of a ring change.

    `left_bytes` and `left_parts` measure the data that has yet to move, in the current epoch and
    all later epochs of the change. `unresponsive_targets` lists devices that should receive data
    but do not respond.
    """

    epoch: int
    joint: bool
    left_bytes: int
    left_parts: int
    rate_bytes_s: float
    left_s: float | None
    unresponsive_targets: tuple[Device, ...] = ()

    def percent_moved(self, goal: Goal | None) -> int:
        """Return the share of the planned data that has moved, from 0 to 100.

        Empty replicas are complete as soon as their epoch starts, so a count of replicas overstates
        the progress. It is used only if the plan has no size, as in a rollback.
        """
        if goal is None:
            return 0
        if goal.planned_bytes:
            return max(0, 100 * (goal.planned_bytes - self.left_bytes) // goal.planned_bytes)
        return max(0, 100 * (goal.planned_parts - self.left_parts) // max(1, goal.planned_parts))


class QuorumStatus(NamedTuple):
    """Device IDs grouped by their ability to take part in a quorum.

    Attributes:
        silent: Devices that do not respond.
        resyncing: Devices that cannot vote until they have resynchronised from the others.
        serving: Devices that accept writes.
    """

    unresponsive: set[int]
    resyncing: set[int]
    serving: set[int]


def bytes_of_moves(epoch: Epoch, tables: Mapping[int, DeviceSummary]) -> ReplicaBytes:
    """Return a function that computes how many bytes the move of one replica transfers.

    The function adds up the sizes that the source device reports in `tables` for that replica. If
    the move adds a replica that does not exist yet, the size of the first replica is used.
    """
    occupied = {partition for table in tables.values() for _, partition, _ in table.pieces}

    def size(move: Move) -> int:
        if move.partition not in occupied:
            return 0
        total = 0
        # A move in a new, wider table adds a replica to data that currently has fewer.
        added = move.width not in epoch.tables
        for policy in epoch.policies:
            if not (0 < policy.replicas < move.width if added else policy.width == move.width):
                continue
            for layout in layouts_of(policy):
                if move.replica >= len(layout.pieces) and not added:
                    continue
                piece = layout.pieces[0 if added else move.replica]
                key = (policy.id, move.partition, piece)
                source = tables.get(move.source)
                row = None if source is None else source.pieces.get(key)
                total += 0 if row is None else row.size_bytes
        return total

    return size


def health(live: ClusterState | None) -> dict[str, Any]:
    """Return a report of under-replicated data as a plain dictionary."""
    if live is None:
        return {"running": False}
    state = live.state
    names = {device.id: device.name for device in live.epoch.devices}
    by_device: dict[int, list[int]] = {}
    for lag in state.lagging:
        row = by_device.setdefault(lag.device, [0, 0])
        row[0] += lag.missing
        row[1] += lag.missing_bytes
    failed = [names[device] for device in sorted(live.failed) if device in names]
    resyncing = [
        names[device] for device, doubt in live.doubts.items() if doubt and device in names
    ]
    return {
        "running": True,
        "joint": live.epoch.joint,
        "silent": [names[device] for device in state.silent],
        "failed": failed,
        "learning": resyncing,
        "stray_pieces": state.stray_pieces,
        "stray_bytes": state.stray_bytes,
        "stray_registers": state.stray_registers,
        "lagging": [
            {"device": names[device], "missing": row[0], "missing_bytes": row[1]}
            for device, row in sorted(by_device.items())
        ],
        "partitions_lagging": len({(lag.policy, lag.partition) for lag in state.lagging}),
        "replicated": state.settled and not (state.silent or failed or resyncing),
        "repair_bytes_s": round(live.repair_bytes_s),
        "replicated_in_s": (
            round(state.missing_bytes / live.repair_bytes_s) if live.repair_bytes_s else None
        ),
    }
