"""A running cluster at one moment: what its devices hold and lack, what moves, who can decide. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from objectd.wire import DeviceStatus
from ring.device import Device
from ring.epoch import Epoch
from ring.moves import Move
from ring.plan import ReplicaBytes
from store.layout import layouts_of
from store.rebalance.measure import State
from store.repair.plan import Table

Steps = frozenset[
    tuple[int, int, int]
]  # partition, and the ids of the devices from and to which it goes


class ClusterState(NamedTuple):
    """The running cluster at one moment."""

    epoch: Epoch
    tables: Mapping[int, Table]
    state: State
    doubts: Mapping[int, int]  # as `store.repair.resync` tells them
    statuses: Mapping[int, DeviceStatus] = MappingProxyType({})
    repair_bytes_s: float = 0.0

    @property
    def failed(self) -> set[int]:
        """Devices that take no writes."""
        return {device for device, one in self.statuses.items() if not one.writable}


class RebalanceProgress(NamedTuple):
    """How far a change has come. `left_bytes` and `left_parts` are of all its epochs. `awaited`: devices that are to have data, and do not answer."""

    epoch: int
    joint: bool
    left_bytes: int
    left_parts: int
    rate_bytes_s: float
    left_s: float | None
    awaited: tuple[Device, ...] = ()


class QuorumStatus(NamedTuple):
    """Devices that do not answer, those that take part in no decision until they have learned from the others, and those that take writes."""

    silent: set[int]
    doubtful: set[int]
    serving: set[int]


def bytes_of_moves(epoch: Epoch, tables: Mapping[int, Table]) -> ReplicaBytes:
    """What a move has to carry: the pieces that its source holds for it, or that another replica has."""

    def size(move: Move) -> int:
        total = 0
        added = move.width not in epoch.tables  # a copy more, of what has fewer now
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
    """What is under-replicated, as plain data."""
    if live is None:
        return {"running": False}
    state = live.state
    names = {device.id: device.name for device in live.epoch.devices}
    by_device: dict[int, list[int]] = {}
    for one in state.lagging:
        row = by_device.setdefault(one.device, [0, 0])
        row[0] += one.missing
        row[1] += one.missing_bytes
    failed = [names[device] for device in sorted(live.failed) if device in names]
    learning = [names[device] for device, doubt in live.doubts.items() if doubt and device in names]
    return {
        "running": True,
        "joint": live.epoch.joint,
        "silent": [names[device] for device in state.silent],
        "failed": failed,
        "learning": learning,
        "stray_pieces": state.stray_pieces,
        "stray_bytes": state.stray_bytes,
        "stray_registers": state.stray_registers,
        "lagging": [
            {"device": names[device], "missing": row[0], "missing_bytes": row[1]}
            for device, row in sorted(by_device.items())
        ],
        "partitions_lagging": len({(one.policy, one.partition) for one in state.lagging}),
        "replicated": state.settled and not (state.silent or failed or learning),
        "repair_bytes_s": round(live.repair_bytes_s),
        "replicated_in_s": (
            round(state.missing_bytes / live.repair_bytes_s) if live.repair_bytes_s else None
        ),
    }
