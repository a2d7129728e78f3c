"""A device that may have forgotten registers learns all of them again, and then takes part in decisions.

Something of its log was lost, or it has come back from an older copy. Whatever was decided with its voice is held by one of the others at
least, so all that can be known is known once each of them has been asked. What the device alone holds was never decided, or has been
forgotten by everybody since, and goes, unless one of the others is in doubt as well. Until then it takes new records, which others have decided on, and no part in any decision.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence

from core.ballot import clock_of
from core.errors import RingstackError
from core.limits import MUTATION_DEADLINE_S
from objectd import wire
from store.cluster import Cluster, Target
from store.rebalance.catchup import CatchUp, Member, NotYet, Rows
from store.registers import Register, Registers
from store.repair.peers import ask
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.repair")


async def relearn(cluster: Cluster, registers: Registers, pace: Throttle, device: Target) -> bool:
    """Bring a device that is in doubt up to date; False when that must be tried again.

    It begins when whoever still counts on an answer of the device from before has given up, or all that he needs is on the others.
    """
    try:
        doubt = (await _doubts(device)).get(device.device, 0)
        if not doubt:
            return True
        now_s = asyncio.get_running_loop().time()
        if now_s - cluster.doubts.setdefault((device.device, doubt), now_s) < MUTATION_DEADLINE_S:
            return False
        epoch = cluster.epoch
        doubts = {**await doubts_of(cluster.targets), device.device: doubt}
        if not await Relearning(cluster, registers, pace, device, doubts).run():
            return False
        if cluster.epoch is not epoch:
            return False
        head = wire.encode(wire.Relearned(doubt))
        await ask(device.link, wire.RELEARNED, device.device, head)
    except RingstackError as error:
        log.info("device %d is still in doubt: %s", device.device, error.message)
        return False
    cluster.doubts.pop((device.device, doubt), None)
    log.warning("device %d has learned everything again", device.device)
    return True


async def _doubts(target: Target) -> dict[int, int]:
    """Up to which clock each device of a process is in doubt, 0 for those that are not. Raises Unavailable."""
    told = wire.decode_status(await ask(target.link, wire.STATUS, target.device, b""))
    return {one.device: one.doubt for one in told}


async def doubts_of(targets: Iterable[Target]) -> dict[int, int]:
    """Up to which clock each device is in doubt, 0 for those that are not; without those that do not answer."""
    asked = await asyncio.gather(*map(_doubts, targets), return_exceptions=True)
    doubts: dict[int, int] = {}
    for found in asked:
        doubts |= found if isinstance(found, dict) else {}
    return doubts


class Relearning(CatchUp):
    """Like the catching up of one that joins, from all others with whom it decides.

    `doubts` are those of all devices that answer, as `doubts_of` tells them.
    """

    _counted = False

    def __init__(
        self,
        cluster: Cluster,
        registers: Registers,
        pace: Throttle,
        device: Target,
        doubts: Mapping[int, int],
    ) -> None:
        super().__init__(cluster, registers, pace, broken=frozenset())
        self._device = device
        self._told = doubts
        self._doubt = doubts[device.device]
        self.waiting = {
            partition
            for partition in range(self._epoch.part_count)
            if self._is_member(partition) and self._deciding(partition)
        }

    def _is_member(self, partition: int) -> bool:
        sets = self._epoch.index_sets(partition)
        return any(one.id == self._device.device for members in sets for one in members)

    def _deciding(self, partition: int) -> set[int]:
        """While a range moves, a majority of its old replicas knows of every decision, and joiners need not."""
        for members in reversed(self._epoch.index_sets(partition)):
            ids = {one.id for one in members}
            if ids - {self._device.device}:
                return ids
        return set()

    def _partition(self, number: int) -> Member:
        others = sorted(self._deciding(number) - {self._device.device})
        return Member(number, self._device, tuple(self._targets[one] for one in others))

    def _is_fact(self, partition: Member, holders: list[Target]) -> bool:
        """See `CatchUp`. While too few are left to decide anything, the newest that is held anywhere is all that can be known."""
        members = self._deciding(partition.number)
        whole = [one for one in members if not self._told.get(one, 0)]
        undecided = 2 * len(whole) <= len(members)
        return 2 * len(holders) > len(members) or (undecided and bool(holders))

    async def _catch_up(self, partition: Member) -> None:
        """See `CatchUp`; ranges that nobody else knows are forgotten with all their names."""
        await super()._catch_up(partition)
        own = await self._ranges(self._device, partition.number)
        others = {one: await self._ranges(one, partition.number) for one in partition.old}
        asked = [one for one, ranges in others.items() if ranges is not None]
        if own is None or not partition.majority(len(asked)):
            raise NotYet(partition.number)
        for range_id in own:
            if any(range_id in ranges for ranges in others.values() if ranges is not None):
                continue
            page = await self._page(self._device, range_id, b"")
            await self._forget(partition, asked, range_id, page.rows)
            if page.truncated:
                raise NotYet(partition.number)  # the rest next time

    async def _names(
        self,
        partition: Member,
        fenced: tuple[Target, ...],
        where: Register,
        floor: bytes,
        *,
        tables: list[Rows],
    ) -> None:
        """See `CatchUp`; then the device forgets what nobody else holds."""
        await super()._names(partition, fenced, where, floor, tables=tables)
        *others, own = tables
        known = {name for table in others for name in table}
        strays = [row for name, row in own.items() if name not in known]
        await self._forget(partition, fenced, where.range_id, strays)

    async def _forget(
        self,
        partition: Member,
        asked: Sequence[Target],
        range_id: bytes,
        rows: Iterable[wire.Row[object]],
    ) -> None:
        """What came before the doubt and is held by none of those who were asked, unless they may have forgotten it."""
        strays = [
            (row.name.encode(), row.ballot) for row in rows if clock_of(row.ballot) <= self._doubt
        ]
        if strays and await self._are_whole(partition, asked):
            head = wire.encode(wire.Relearned(self._doubt, range_id, strays))
            await self._ask(self._device, wire.RELEARNED, head)

    async def _are_whole(self, partition: Member, asked: Sequence[Target]) -> bool:
        """Enough of them were not in doubt before they told what they hold, nor are now. Raises Unavailable when one did not say."""
        whole = 0
        for one in asked:
            before, now = self._told.get(one.device), (await _doubts(one)).get(one.device)
            if before is None or now is None:
                raise NotYet(partition.number)
            whole += not (before or now)
        return partition.majority(whole)
