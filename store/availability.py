"""How much of the cluster a process could answer for right now. Pure."""

from __future__ import annotations

from collections.abc import Collection

from ring.epoch import Epoch

SAMPLED = 64  # partitions, spread over all: one request of a load balancer must not look at a quarter of a million


def reach(epoch: Epoch, connected: Collection[int]) -> float:
    """Share of names, 0 to 1, of whose replicas a majority is connected. `connected`: ids of devices."""
    step = max(1, epoch.part_count // SAMPLED)
    partitions = range(0, epoch.part_count, step)
    reached = sum(_has_majority(epoch, partition, connected) for partition in partitions)
    return reached / len(partitions)


def _has_majority(epoch: Epoch, partition: int, connected: Collection[int]) -> bool:
    """Of each set of replicas, while a ring is changing."""
    return all(
        2 * sum(device.id in connected for device in members) > len(members)
        for members in epoch.index_sets(partition)
    )
