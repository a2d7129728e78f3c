"""The operator's report on a running ring. Pure.

It covers zones, nodes and devices, their usage, and the copies that are missing or moving.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from objectd.wire import DeviceStatus
from ring.device import Device
from ring.epoch import Epoch
from ringstack.apid.operate.cluster_state import ClusterState, PlannedMoves, health
from store.rebalance.measure import Copies

SLICES_MAX = 1024
FEW_SHARE = 32


class Moving(NamedTuple):
    """The copies that are moving now, and those that future epochs will move."""

    now: Copies = frozenset()
    later: PlannedMoves = frozenset()


def width_of(epoch: Epoch) -> int:
    """Return the width (devices per partition) of the partition table that the report shows.

    This is normally the width of the default storage policy. After a rollback, the epoch may have
    no such table. The next wider table is then used, or else the widest one.
    """
    default_width = epoch.default_policy.width
    return min(
        (width for width in epoch.tables if width >= default_width), default=max(epoch.tables)
    )


def missing(live: ClusterState, moving: Moving) -> Copies:
    """Return the missing or incomplete copies as (partition, device ID) pairs.

    A moving copy counts as present on its source until it arrives, unless the source is
    unavailable.
    """
    epoch = live.epoch
    width = width_of(epoch)
    copies = {(lag.partition, lag.device) for lag in live.state.lagging}
    unavailable = {*live.state.silent, *live.failed}
    for partition, device in moving.now & copies:
        source = epoch.source(partition, width)
        if source is None or source.device.id not in unavailable:
            copies.discard((partition, device))
    ids = [device.id for device in epoch.devices]
    for offset, position in enumerate(epoch.tables[width]) if unavailable else ():
        if ids[position] in unavailable:
            copies.add((offset // width, ids[position]))
    return frozenset(copies)


def report(live: ClusterState, moving: Moving) -> dict[str, Any]:
    """Return the ring report without the placement of individual partitions."""
    epoch, lost = live.epoch, missing(live, moving)
    width = width_of(epoch)
    partition_counts = Counter(epoch.tables[width])
    assigned = {device.id: partition_counts[index] for index, device in enumerate(epoch.devices)}
    arriving = Counter(device for _, device in moving.now)
    arriving.update(target for _, _, target in moving.later)
    leaving = Counter(source for _, source, _ in moving.later)
    missing_by_partition = Counter(partition for partition, _ in lost)
    missing_by_device = Counter(device for _, device in lost)
    disks = disks_of(epoch.devices, live.statuses)
    return {
        "epoch": epoch.number,
        "partitions": epoch.part_count,
        "copies": epoch.default_policy.replicas,
        "policies": [
            {
                "name": policy.name,
                "kind": policy.kind,
                "width": policy.width,
                "default": policy.is_default,
            }
            for policy in epoch.policies
        ],
        "devices": [
            {
                "id": ring_device.id,
                "name": ring_device.name,
                "region": ring_device.region,
                "zone": ring_device.zone,
                "node": ring_device.node,
                "path": ring_device.path,
                "weight": ring_device.weight,
                "partitions": assigned[ring_device.id],
                "missing": missing_by_device[ring_device.id],
                "arriving": arriving[ring_device.id],
                "leaving": leaving[ring_device.id],
                **_device_usage(ring_device, live, disks),
            }
            for ring_device in epoch.devices
        ],
        "missing": len(missing_by_partition),
        "out_of_reach": sum(
            (width - count) * 2 <= width for count in missing_by_partition.values()
        ),
        "space": dict(zip(("used_bytes", "free_bytes"), space_of(live), strict=True)),
        "health": health(live),
    }


def space_of(live: ClusterState) -> tuple[int, int]:
    """Return the used and free bytes of all responding disks."""
    disks = disks_of(live.epoch.devices, live.statuses)
    used = sum(status.log_bytes for status in live.statuses.values())
    return used, sum(free for _, free in set(disks.values()))


Disk = tuple[tuple[str, str, int], int]  # The disk's identity and its free bytes.


def disks_of(devices: Iterable[Device], statuses: Mapping[int, DeviceStatus]) -> dict[int, Disk]:
    """Return the disk of each device. Devices on one file system share its free space.

    A failed device is omitted, because its free space is unknown.
    """
    disks: dict[int, Disk] = {}
    free: dict[tuple[str, str, int], int] = {}
    for device in devices:
        status = statuses.get(device.id)
        if status is None or not status.writable:
            continue
        unshared_id = 0 if status.file_system else 1 + device.id
        key = (device.node, status.file_system, unshared_id)
        disks[device.id] = key, free.setdefault(key, status.free_bytes)
    return disks


def _device_usage(device: Device, live: ClusterState, disks: Mapping[int, Disk]) -> dict[str, Any]:
    """Return a device's state and usage.

    `disk_bytes` is the usage of all ring devices on its disk plus the disk's free space. It is 0
    if the device is offline or has failed.
    """
    status = live.statuses.get(device.id)
    if status is None or not status.writable:
        state = "silent" if status is None or device.id in live.state.silent else "failed"
        return {"state": state, "used_bytes": 0, "free_bytes": 0, "disk_bytes": 0}
    same_disk = [device_id for device_id, disk in disks.items() if disk == disks[device.id]]
    used = sum(live.statuses[device_id].log_bytes for device_id in same_disk)
    states = (
        ("silent", device.id in live.state.silent),
        ("learning", bool(status.doubt)),
        ("full", status.low),
        ("good", True),
    )
    return {
        "state": next(name for name, applies in states if applies),
        "used_bytes": status.log_bytes,
        "free_bytes": disks[device.id][1],
        "disk_bytes": used + disks[device.id][1],
    }


def placement_map(live: ClusterState, moving: Moving, slices: int) -> dict[str, Any]:
    """Return a grid that shows which devices hold the copies in each slice of the ring.

    The ring is divided into about `slices` slices of consecutive partitions. Each slice is
    represented by the primary devices of its first partition.

    Returns:
        A dictionary. `each` is the number of partitions per slice. `copies` is the grid of device
        IDs, with one row per replica and one column per slice. Each column is sorted by device
        location. `missing`, `moving` and `next` list the cells with a copy that is missing, is
        moving now or will move later.
    """
    epoch = live.epoch
    each = max(1, epoch.part_count // max(1, min(slices, SLICES_MAX)))
    width = width_of(epoch)
    rows: list[list[int]] = [[] for _ in range(width)]
    for partition in range(0, epoch.part_count, each):
        primaries = sorted(epoch.primaries(partition, width), key=_location_key)
        for row, device in zip(rows, primaries, strict=True):
            row.append(device.id)
    marks = {
        "missing": missing(live, moving),
        "moving": moving.now,
        "next": {(partition, source) for partition, source, _ in moving.later},
    }
    return {
        "each": each,
        "copies": rows,
        **{name: _marked_cells(epoch, copies, width, each) for name, copies in marks.items()},
    }


def _location_key(device: Device) -> tuple[int, int, str, int]:
    return device.region, device.zone, device.node, device.id


def _marked_cells(
    epoch: Epoch, copies: Collection[tuple[int, int]], width: int, each: int
) -> list[Any]:
    """Return the (row, slice) cells of the `placement_map` grid to highlight for `copies`.

    `copies` holds (partition, device ID) pairs. If there are few, each pair highlights a cell, so
    that none is overlooked. If there are many, only the first partition of each slice counts, so
    that the share of highlighted cells matches the share of affected copies.
    """
    few = len(copies) * FEW_SHARE <= epoch.part_count
    cells = set()
    for partition, device in copies:
        if few or partition % each == 0:
            primaries = sorted(epoch.primaries(partition, width), key=_location_key)
            cells |= {
                (row, partition // each)
                for row, primary in enumerate(primaries)
                if primary.id == device
            }
    return sorted(cells)
