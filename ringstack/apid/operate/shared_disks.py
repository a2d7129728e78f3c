"""Detection of devices that share a file system, and therefore fail together."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Mapping

from core.installation import Installation
from ring.store import RingStore, local_devices


def shared_disk_warning(installation: Installation) -> str | None:
    """Return a warning if one disk of this node can hold several replicas of the same data."""
    epoch = RingStore(installation.ring).current()
    if epoch is None:
        return None
    file_systems: dict[str, int] = {}
    for device in local_devices(installation):
        # A missing device is reported by a separate finding.
        with contextlib.suppress(OSError):
            file_systems[device.name] = installation.device_path(device.path).stat().st_dev
    node_count = len({device.node for device in epoch.devices})
    widest_policy = max(epoch.tables)
    if node_count >= widest_policy > 1:
        return None  # The ring places each replica or fragment on a different node.
    return describe_shared_disks(file_systems, len(epoch.devices))


def describe_shared_disks(file_systems: Mapping[str, int], ring_device_count: int) -> str | None:
    """Return a warning about the largest group of devices on one file system, if any. Pure.

    Args:
        file_systems: The file system ID (`st_dev`) of each local device, by device name.
        ring_device_count: The number of devices on all nodes.
    """
    groups: dict[int, list[str]] = defaultdict(list)
    for name, file_system in file_systems.items():
        groups[file_system].append(name)
    names = max(groups.values(), key=len, default=[])
    remedy = (
        "Add devices on separate disks with `ringstack ring add` (see docs/operations/rebalance.md)"
    )
    if ring_device_count == 1:
        return f"The cloud has only one device, so one disk failure loses all data. {remedy}"
    if len(names) == ring_device_count:
        return (
            f"All {len(names)} devices share one file system, so one disk failure loses all "
            f"data. {remedy}"
        )
    if len(names) > 1:
        return (
            f"Devices {', '.join(names)} share one file system, so one disk failure can "
            "destroy several replicas of the same data. Keep only one device on each disk"
        )
    return None
