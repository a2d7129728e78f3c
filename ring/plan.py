"""Ring change plan: partitions and bytes to move, in total and per device. Pure.

Byte counts are estimated from the caller's data: either per-device usage, spread evenly over the
device's partitions, or per-partition sizes. Without such data they are None.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from ring.epoch import Epoch
from ring.moves import Move

ReplicaBytes = Callable[[Move], int]


@dataclass(frozen=True, slots=True)
class DeviceFlow:
    """Replicas, and bytes if known, that move to and from one device."""

    device: int
    parts_in: int
    parts_out: int
    bytes_in: int | None
    bytes_out: int | None


@dataclass(frozen=True, slots=True)
class Plan:
    """Total data movement needed to reach the target ring, in `epochs` steps."""

    epochs: int
    parts: int
    bytes: int | None
    pending: int
    devices: tuple[DeviceFlow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return the plan as JSON-serializable data."""
        return {
            "epochs": self.epochs,
            "partitions": self.parts,
            "bytes": self.bytes,
            "pending": self.pending,
            "devices": [
                {
                    "device": flow.device,
                    "partitions_in": flow.parts_in,
                    "partitions_out": flow.parts_out,
                    "bytes_in": flow.bytes_in,
                    "bytes_out": flow.bytes_out,
                }
                for flow in self.devices
            ],
        }


def summarize_moves(
    moves: Iterable[Move],
    *,
    epochs: int = 1,
    pending: int = 0,
    replica_bytes: ReplicaBytes | None = None,
) -> Plan:
    """Sum the moves into a plan. `pending` counts partitions that need another epoch."""
    parts_in: Counter[int] = Counter()
    parts_out: Counter[int] = Counter()
    bytes_in: Counter[int] = Counter()
    bytes_out: Counter[int] = Counter()
    for move in moves:
        parts_in[move.target] += 1
        parts_out[move.source] += 1
        if replica_bytes is not None:
            size = replica_bytes(move)
            bytes_in[move.target] += size
            bytes_out[move.source] += size
    has_sizes = replica_bytes is not None
    return Plan(
        epochs=epochs,
        parts=parts_in.total(),
        bytes=bytes_in.total() if has_sizes else None,
        pending=pending,
        devices=tuple(
            DeviceFlow(
                device,
                parts_in[device],
                parts_out[device],
                bytes_in[device] if has_sizes else None,
                bytes_out[device] if has_sizes else None,
            )
            for device in sorted(parts_in.keys() | parts_out.keys())
        ),
    )


def bytes_by_device(epoch: Epoch, used: Mapping[int, int]) -> ReplicaBytes:
    """Estimate a replica's bytes from the bytes used on its source device in `epoch`."""
    replica_counts: Counter[int] = Counter()
    for table in epoch.tables.values():
        for position, count in Counter(table).items():
            replica_counts[epoch.devices[position].id] += count
    average = {device: used.get(device, 0) / count for device, count in replica_counts.items()}
    return lambda move: round(average.get(move.source, 0.0))


def bytes_by_partition(sizes: Mapping[tuple[int, int], int]) -> ReplicaBytes:
    """Return a size lookup by (width, partition). Unlisted partitions have size 0."""
    return lambda move: sizes.get((move.width, move.partition), 0)
