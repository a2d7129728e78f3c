"""Resynchronisation of a device in doubt, which may have lost registers.

A device is in doubt if part of its log was lost or it was restored from an older copy. At least one
other replica holds every decision that used its vote, so querying all of them recovers everything
recoverable.

A record that only this device holds was never chosen or has been reclaimed elsewhere. It is
deleted, unless another replica is also in doubt. Until the resynchronisation ends, the device
stores records chosen by others but takes no part in decisions.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence

from core.ballot import clock_of
from core.errors import RingstackError
from core.limits import MUTATION_DEADLINE_S
from objectd import maintenance_wire, wire
from store.cluster import Cluster, Target
from store.rebalance.catchup import CatchUp, PartitionMove, QuorumNotReady, Rows
from store.register.register_types import Register
from store.register.registers import Registers
from store.repair.peers import call_for_body
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.repair")


async def resync_device(
    cluster: Cluster, registers: Registers, throttle: Throttle, device: Target
) -> bool:
    """Resynchronise a device in doubt, and return False if this must be retried.

    The work waits MUTATION_DEADLINE_S. By then, any proposer that relied on an earlier response
    from the device has given up or has its data on the other replicas.
    """
    try:
        doubt = (await _fetch_doubts(device)).get(device.device, 0)
        if not doubt:
            return True
        now_s = asyncio.get_running_loop().time()
        if now_s - cluster.doubts.setdefault((device.device, doubt), now_s) < MUTATION_DEADLINE_S:
            return False
        epoch = cluster.epoch
        doubts = {**await doubts_of(cluster.targets), device.device: doubt}
        if not await Resync(cluster, registers, throttle, device, doubts).run():
            return False
        if cluster.epoch is not epoch:
            return False
        head = wire.encode(maintenance_wire.Relearned(doubt))
        await call_for_body(device.link, wire.RELEARNED, device.device, head)
    except RingstackError as error:
        log.info("device %d is not fully resynchronised yet: %s", device.device, error.message)
        return False
    cluster.doubts.pop((device.device, doubt), None)
    log.warning("device %d is fully resynchronised", device.device)
    return True


async def _fetch_doubts(target: Target) -> dict[int, int]:
    """Return the result of `doubts_of` for the devices of the objectd that serves `target`.

    Raises:
        Unavailable: The process does not respond.
    """
    statuses = wire.decode_status(await call_for_body(target.link, wire.STATUS, target.device, b""))
    return {status.device: status.doubt for status in statuses}


async def doubts_of(targets: Iterable[Target]) -> dict[int, int]:
    """Return, by device ID, the time (microseconds) up to which a device may have lost registers.

    The value is 0 for a device that is not in doubt. Devices that do not respond are omitted.
    """
    results = await asyncio.gather(*map(_fetch_doubts, targets), return_exceptions=True)
    doubts: dict[int, int] = {}
    for result in results:
        doubts |= result if isinstance(result, dict) else {}
    return doubts


class Resync(CatchUp):
    """Catch-up of a device in doubt from the other replicas of each of its partitions.

    `doubts` is the result of `doubts_of` for all responding devices.
    """

    _voters_only = False

    def __init__(
        self,
        cluster: Cluster,
        registers: Registers,
        throttle: Throttle,
        device: Target,
        doubts: Mapping[int, int],
    ) -> None:
        super().__init__(cluster, registers, throttle)
        self._device = device
        self._reported_doubts = doubts
        self._doubt = doubts[device.device]
        self.waiting = {
            partition
            for group in self._index_groups
            if self._is_member(group[0]) and self._deciding_set(group[0])
            for partition in group
        }

    def _is_member(self, partition: int) -> bool:
        sets = self._epoch.index_sets(partition)
        return any(member.id == self._device.device for members in sets for member in members)

    def _deciding_set(self, partition: int) -> set[int]:
        """Return the device IDs of the replica set that has all committed writes of a partition.

        While the partition moves, that is the old set, because new replicas may lag. A set that
        contains only the resynchronising device is skipped.
        """
        for members in reversed(self._epoch.index_sets(partition)):
            ids = {member.id for member in members}
            if ids - {self._device.device}:
                return ids
        return set()

    def _partition_move(self, number: int) -> PartitionMove:
        others = sorted(self._deciding_set(number) - {self._device.device})
        return PartitionMove(
            number, self._device, tuple(self._targets[device_id] for device_id in others)
        )

    def _is_chosen(self, partition: PartitionMove, holders: list[Target]) -> bool:
        """Return True if a value accepted by `holders` may be treated as chosen.

        If too few intact replicas remain to decide, the newest value held anywhere is the best
        available.
        """
        members = self._deciding_set(partition.number)
        intact = [device_id for device_id in members if not self._reported_doubts.get(device_id, 0)]
        undecided = 2 * len(intact) <= len(members)
        return 2 * len(holders) > len(members) or (undecided and bool(holders))

    async def _catch_up(self, partition: PartitionMove) -> None:
        """Catch up a partition, then delete the ranges that no other replica has."""
        await super()._catch_up(partition)
        local_ranges = await self._list_ranges(self._device, partition.number)
        others = {
            replica: await self._list_ranges(replica, partition.number) for replica in partition.old
        }
        responders = [replica for replica, ranges in others.items() if ranges is not None]
        if local_ranges is None or not partition.is_majority(len(responders)):
            raise QuorumNotReady(partition.number)
        for range_id in local_ranges:
            if any(range_id in ranges for ranges in others.values() if ranges is not None):
                continue
            page = await self._list_page(self._device, range_id, b"")
            await self._delete_unreplicated(partition, responders, range_id, page.rows)
            if page.truncated:
                raise QuorumNotReady(partition.number)  # The next attempt handles the rest.

    async def _copy_names(
        self,
        partition: PartitionMove,
        fenced: tuple[Target, ...],
        where: Register,
        floor: bytes,
        *,
        tables: list[Rows],
    ) -> None:
        """Copy a page of names, then delete those that no other replica holds."""
        await super()._copy_names(partition, fenced, where, floor, tables=tables)
        *others, local_rows = tables
        peer_names = {name for table in others for name in table}
        strays = [row for name, row in local_rows.items() if name not in peer_names]
        await self._delete_unreplicated(partition, fenced, where.range_id, strays)

    async def _delete_unreplicated(
        self,
        partition: PartitionMove,
        responders: Sequence[Target],
        range_id: bytes,
        rows: Iterable[wire.Row[object]],
    ) -> None:
        """Delete `rows`, which none of `responders` holds, from the resynchronising device.

        Rows with ballots later than the period of possible data loss are kept. Nothing is deleted
        if the responders may have lost the rows themselves.
        """
        strays = [
            (row.name.encode(), row.ballot) for row in rows if clock_of(row.ballot) <= self._doubt
        ]
        if strays and await self._has_intact_majority(partition, responders):
            head = wire.encode(maintenance_wire.Relearned(self._doubt, range_id, strays))
            await self._call(self._device, wire.RELEARNED, head)

    async def _has_intact_majority(
        self, partition: PartitionMove, responders: Sequence[Target]
    ) -> bool:
        """Return True if a majority of the replicas cannot have lost any registers.

        A replica counts only if it was not in doubt before its rows were listed, and is not in
        doubt now.

        Raises:
            Unavailable: A replica did not report its state.
        """
        intact_count = 0
        for replica in responders:
            before, now = (
                self._reported_doubts.get(replica.device),
                (await _fetch_doubts(replica)).get(replica.device),
            )
            if before is None or now is None:
                raise QuorumNotReady(partition.number)
            intact_count += not (before or now)
        return partition.is_majority(intact_count)
