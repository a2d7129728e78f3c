"""Descriptions of a staged or active ring as plain data. Pure."""

from __future__ import annotations

import dataclasses
from collections import Counter
from typing import Any

from ring.draft import Draft
from ring.epoch import Epoch, Location

PartitionCounts = dict[int, dict[int, int]]  # width -> device id -> partitions


def staged_changes(draft: Draft, current: Epoch | Draft | None) -> list[str]:
    """Return one line for each difference between `draft` and `current`.

    `current` is the current epoch or the goal of a change in progress.
    """
    old = {device.id: device for device in current.devices} if current else {}
    new = {device.id: device for device in draft.devices}
    lines = [
        f"add device {device.id} ({device.name})"
        for device in draft.devices
        if device.id not in old
    ]
    lines += [
        f"remove device {device.id} ({device.name})"
        for device in old.values()
        if device.id not in new
    ]
    for device_id in sorted(old.keys() & new.keys()):
        before, after = dataclasses.asdict(old[device_id]), dataclasses.asdict(new[device_id])
        lines += [
            f"device {device_id}: {field} {_format_value(before[field])} "
            f"to {_format_value(after[field])}"
            for field in before
            if before[field] != after[field]
        ]
    if current is not None and current.settings.index_replicas != draft.settings.index_replicas:
        copies = f"{current.settings.index_replicas} to {draft.settings.index_replicas}"
        lines.append(f"copies of each record: {copies}")
    if current is not None and current.policies != draft.policies:
        lines.append("policies change")
    return lines


def critical_nodes(epoch: Epoch | None) -> list[str]:
    """Return the nodes of a two-node ring whose failure would make some metadata lose its quorum.

    The list is empty for any other number of nodes. With three or more, any single node may fail.
    """
    nodes = sorted({device.node for device in epoch.devices if device.weight}) if epoch else []
    if epoch is None or len(nodes) != 2:
        return []
    return [name for name in essential_nodes(epoch) if name in nodes]


def essential_nodes(epoch: Epoch) -> list[str]:
    """Return the nodes without which some partition of the ring has no majority."""
    device_ids: dict[str, set[int]] = {}
    for device in epoch.devices:
        device_ids.setdefault(device.node, set()).add(device.id)
    return sorted(node for node, ids in device_ids.items() if epoch.count_without_majority(ids))


def node_loss_warnings(epoch: Epoch | None) -> list[str]:
    """Return a warning for each node whose failure would stop a part of the storage."""
    return [
        f"storage does not survive the loss of node {node}: spread the data over three nodes with "
        "`ringstack ring plan` and `ring apply`"
        for node in (essential_nodes(epoch) if epoch else ())
    ]


def partition_counts(epoch: Epoch | None) -> PartitionCounts:
    """Return how many partitions each device holds, as `{width: {device ID: count}}`.

    The ring has one partition table for each width, which is the number of devices per partition.
    The result is empty if `epoch` is None.
    """
    if epoch is None:
        return {}
    counts = {width: Counter(table) for width, table in sorted(epoch.tables.items())}
    return {
        width: {device.id: count[index] for index, device in enumerate(epoch.devices)}
        for width, count in counts.items()
    }


def describe(source: Draft | Epoch, counts: PartitionCounts) -> dict[str, Any]:
    """Return the devices and policies as plain data."""
    return {
        "devices": [
            dataclasses.asdict(device)
            | {"partitions": {str(width): count[device.id] for width, count in counts.items()}}
            for device in source.devices
        ],
        "policies": [
            dataclasses.asdict(policy) | {"width": policy.width} for policy in source.policies
        ],
    }


def describe_location(epoch: Epoch, subject: str, key: bytes, location: Location) -> dict[str, Any]:
    """Return one key's placement as plain data."""
    return {
        "subject": subject,
        "key": key.hex(),
        "epoch": epoch.number,
        "partition": location.partition,
        "primaries": [dataclasses.asdict(device) for device in location.primaries],
        "handoffs": [dataclasses.asdict(device) for device in location.handoffs],
    }


def _format_value(value: object) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)
