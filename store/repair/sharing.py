"""The partitions that a node's devices share with other devices. Pure.

The *sharers* of a partition are its primary devices, and the device that a replica has just left.
A node compares its partitions only with their sharers. The work of a repair pass therefore depends
on the number of partitions per node, and not on the number of nodes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from itertools import compress

from objectd.maintenance_wire import INDEX, PartitionLists
from ring.epoch import Epoch

# A peer that shares more partitions reports all of its changes, which costs less than the list.
LISTED_MAX = 256


def sharers(epoch: Epoch, partition: int, width: int) -> list[int]:
    """Return the IDs of the devices that compare a partition with each other."""
    devices = [device.id for device in epoch.primaries(partition, width)]
    source = epoch.source(partition, width)
    return devices if source is None or source.stays else [*devices, source.device.id]


class SharedPartitions:
    """The partitions of the `local` devices in one epoch, and the other sharers of them.

    Attributes:
        peers: For each remote sharer, the shared partitions, or None if there are too many to list.
    """

    def __init__(self, epoch: Epoch, local: AbstractSet[int]) -> None:
        self.epoch = epoch
        self.local = local
        self._widths = {INDEX: epoch.index_replicas}
        self._widths |= {policy.id: policy.width for policy in epoch.policies}
        self._is_local = [device.id in local for device in epoch.devices]
        self._held: dict[int, bytearray] = {}  # By width, 1 for each partition with a local sharer.
        self.peers: dict[int, PartitionLists | None] = {}
        if not all(self._is_local):
            self._held = {width: self._held_flags(width) for width in epoch.tables}
            self._find_peers()

    def _held_flags(self, width: int) -> bytearray:
        table, flags = self.epoch.tables[width], 0
        for replica in range(width):
            flags |= int.from_bytes(bytes(map(self._is_local.__getitem__, table[replica::width])))
        is_held = bytearray(flags.to_bytes(self.epoch.part_count))
        rows = self.epoch.sources.get(width)
        if rows is not None:
            for partition in compress(
                rows.partitions, map(self._is_local.__getitem__, rows.positions)
            ):
                is_held[partition] = 1
        return is_held

    def _find_peers(self) -> None:
        by_width = {width: self._partitions_by_position(width) for width in self._held}
        for position in set().union(*by_width.values()):
            if self._is_local[position]:
                continue
            shared = {
                policy: by_width[width][position]
                for policy, width in self._widths.items()
                if position in by_width[width]
            }
            is_short = sum(map(len, shared.values())) <= LISTED_MAX
            self.peers[self.epoch.devices[position].id] = shared if is_short else None

    def _partitions_by_position(self, width: int) -> dict[int, list[int]]:
        """Return the local partitions of one table, by each sharer's position in the ring."""
        table, is_held = self.epoch.tables[width], self._held[width]
        by_position: dict[int, list[int]] = defaultdict(list)
        partitions = list(compress(range(len(is_held)), is_held))
        for replica in range(width):
            positions = compress(table[replica::width], is_held)
            for partition, position in zip(partitions, positions, strict=True):
                by_position[position].append(partition)
        rows = self.epoch.sources.get(width)
        if rows is not None:
            for partition, position in zip(rows.partitions, rows.positions, strict=True):
                if is_held[partition]:
                    by_position[position].append(partition)
        return by_position

    def rows_to_fetch(
        self, reports: Iterable[tuple[int, Mapping[int, Iterable[int]]]]
    ) -> dict[int, dict[int, set[int]]]:
        """Return the partitions whose tallies a pass needs, by device ID and policy.

        `reports` pairs device IDs with their changed partitions by policy. A partition that a local
        device reports is compared even if it belongs elsewhere, because it must be handed off.
        """
        requests: dict[int, dict[int, set[int]]] = defaultdict(lambda: defaultdict(set))
        compared: dict[int, set[int]] = defaultdict(set)
        for device, changed in reports:
            for policy in changed.keys() & self._widths.keys():
                if device in self.local:
                    compared[policy].update(changed[policy])
                    requests[device][policy].update(changed[policy])
                else:
                    is_held = self._held[self._widths[policy]]
                    compared[policy].update(filter(is_held.__getitem__, changed[policy]))
        for policy, partitions in compared.items():
            for partition in partitions:
                for device in sharers(self.epoch, partition, self._widths[policy]):
                    requests[device][policy].add(partition)
        return requests
