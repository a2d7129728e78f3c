"""A running ring as operators see it: zones, nodes and devices, how full they are, which copies are missing and which are on their way. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from apid.operate.cluster_state import ClusterState, Steps, health
from objectd.wire import DeviceStatus
from ring.device import Device
from ring.epoch import Epoch
from store.rebalance.measure import Copies

SLICES_MAX = 1024
FEW_SHARE = 32


class Moving(NamedTuple):
    """Copies that are on their way now, and those of epochs to come."""

    now: Copies = frozenset()
    later: Steps = frozenset()


def width_of(epoch: Epoch) -> int:
    """Copies of each partition in the table that is shown: the default policy's, or the nearest after a change was taken back."""
    wanted = epoch.default_policy.width
    return min((one for one in epoch.tables if one >= wanted), default=max(epoch.tables))


def missing(live: ClusterState, moving: Moving) -> Copies:
    """Copies that are not there, or not whole: partition, and the device that should have it.

    One that is on its way lies where it was until it has arrived, unless that device is away.
    """
    epoch = live.epoch
    width = width_of(epoch)
    found = {(one.partition, one.device) for one in live.state.lagging}
    away = {*live.state.silent, *live.failed}
    for partition, device in moving.now & found:
        source = epoch.source(partition, width)
        if source is None or source.device.id not in away:
            found.discard((partition, device))
    for partition in range(epoch.part_count) if away else ():
        homes = epoch.primaries(partition, width)
        found |= {(partition, one.id) for one in homes if one.id in away}
    return frozenset(found)


def report(live: ClusterState, moving: Moving) -> dict[str, Any]:
    """Everything but the places of single partitions."""
    epoch, lost = live.epoch, missing(live, moving)
    width = width_of(epoch)
    held = Counter(epoch.tables[width])
    homes = {device.id: held[place] for place, device in enumerate(epoch.devices)}
    arriving = Counter(device for _, device in moving.now)
    arriving.update(target for _, _, target in moving.later)
    leaving = Counter(source for _, source, _ in moving.later)
    lacking = Counter(partition for partition, _ in lost)
    disks = disks_of(epoch.devices, live.statuses)
    return {
        "epoch": epoch.number,
        "partitions": epoch.part_count,
        "copies": epoch.default_policy.replicas,
        "policies": [
            {"name": one.name, "kind": one.kind, "width": one.width, "default": one.is_default}
            for one in epoch.policies
        ],
        "devices": [
            {
                "id": one.id,
                "name": one.name,
                "region": one.region,
                "zone": one.zone,
                "node": one.node,
                "path": one.path,
                "weight": one.weight,
                "partitions": homes[one.id],
                "missing": sum(device == one.id for _, device in lost),
                "arriving": arriving[one.id],
                "leaving": leaving[one.id],
                **_numbers(one, live, disks),
            }
            for one in epoch.devices
        ],
        "missing": len(lacking),
        "out_of_reach": sum((width - count) * 2 <= width for count in lacking.values()),
        "space": dict(zip(("used_bytes", "free_bytes"), space_of(live), strict=True)),
        "health": health(live),
    }


def space_of(live: ClusterState) -> tuple[int, int]:
    """Bytes that are taken, and that are free, on all disks that answer."""
    disks = disks_of(live.epoch.devices, live.statuses)
    used = sum(one.log_bytes for one in live.statuses.values())
    return used, sum(free for _, free in set(disks.values()))


Disk = tuple[tuple[str, str, int], int]  # what tells it from others, and its free bytes


def disks_of(devices: Iterable[Device], statuses: Mapping[int, DeviceStatus]) -> dict[int, Disk]:
    """On which disk each device lies: those of one file system share what is free."""
    found: dict[int, Disk] = {}
    free: dict[tuple[str, str, int], int] = {}
    for device in devices:
        status = statuses.get(device.id)
        if status is None:
            continue
        alone = 0 if status.file_system else 1 + device.id
        key = (device.node, status.file_system, alone)
        found[device.id] = key, free.setdefault(key, status.free_bytes)
    return found


def _numbers(device: Device, live: ClusterState, disks: Mapping[int, Disk]) -> dict[str, Any]:
    """How full a device is, and how it is. `disk_bytes`: what all of ours on its disk use, and what is free there."""
    status = live.statuses.get(device.id)
    if status is None:
        return {"state": "silent", "used_bytes": 0, "free_bytes": 0, "disk_bytes": 0}
    beside = [one for one, disk in disks.items() if disk == disks[device.id]]
    used = sum(live.statuses[one].log_bytes for one in beside)
    states = (
        ("silent", device.id in live.state.silent),
        ("failed", not status.writable),
        ("learning", bool(status.doubt)),
        ("full", status.low),
        ("good", True),
    )
    return {
        "state": next(name for name, holds in states if holds),
        "used_bytes": status.log_bytes,
        "free_bytes": disks[device.id][1],
        "disk_bytes": used + disks[device.id][1],
    }


def places(live: ClusterState, moving: Moving, slices: int) -> dict[str, Any]:
    """Where copies lie, in at most so many slices of the ring: each stands for `each` partitions that follow one another.

    `copies` has a row for the first copy of every slice, one for the second and so on, ordered by place: where there are as many
    zones (or nodes, or devices) as copies, each row is one of them. A slice's home is that of its first partition.
    """
    epoch = live.epoch
    each = max(1, epoch.part_count // max(1, min(slices, SLICES_MAX)))
    width = width_of(epoch)
    rows: list[list[int]] = [[] for _ in range(width)]
    for partition in range(0, epoch.part_count, each):
        homes = sorted(epoch.primaries(partition, width), key=_place)
        for row, device in zip(rows, homes, strict=True):
            row.append(device.id)
    marks = {
        "missing": missing(live, moving),
        "moving": moving.now,
        "next": {(partition, source) for partition, source, _ in moving.later},
    }
    return {
        "each": each,
        "copies": rows,
        **{name: _marked(epoch, copies, width, each) for name, copies in marks.items()},
    }


def _place(device: Device) -> tuple[int, int, str, int]:
    return device.region, device.zone, device.node, device.id


def _marked(epoch: Epoch, copies: Collection[tuple[int, int]], width: int, each: int) -> list[Any]:
    """Copies as [row, slice], each where its device stands among those of its own partition.

    While they are few a slice is marked for any of its partitions, so that none is overlooked; else for its first, so that the share is right.
    """
    few = len(copies) * FEW_SHARE <= epoch.part_count
    found = set()
    for partition, device in copies:
        if few or partition % each == 0:
            homes = sorted(epoch.primaries(partition, width), key=_place)
            found |= {(row, partition // each) for row, one in enumerate(homes) if one.id == device}
    return sorted(found)
