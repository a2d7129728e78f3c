"""Estimate of how much of the cluster a process can currently serve. Pure."""

from __future__ import annotations

from collections.abc import Collection

from ring.epoch import Epoch

# Partitions sampled evenly, so that a load balancer probe does not scan a quarter of a million.
SAMPLED_PARTITIONS = 64


def available_fraction(epoch: Epoch, connected: Collection[int]) -> float:
    """Return the fraction (0 to 1) of names with a majority of replicas connected.

    `connected` holds device IDs.
    """
    step = max(1, epoch.part_count // SAMPLED_PARTITIONS)
    partitions = range(0, epoch.part_count, step)
    reached = sum(_has_majority(epoch, partition, connected) for partition in partitions)
    return reached / len(partitions)


def is_fully_available(epoch: Epoch, connected: Collection[int]) -> bool:
    """Return True if every partition has a majority of its replicas among these device IDs."""
    return all(device.id in connected for device in epoch.devices) or all(
        _has_majority(epoch, partition, connected) for partition in range(epoch.part_count)
    )


def _has_majority(epoch: Epoch, partition: int, connected: Collection[int]) -> bool:
    """Return True if every replica set has a connected majority.

    There are several sets during a ring change.
    """
    return all(
        2 * sum(device.id in connected for device in members) > len(members)
        for members in epoch.index_sets(partition)
    )
