"""Catch-up of joining replicas in a joint epoch, before the new sets take over.

Every decision of the old set alone must become known to a majority of the new set.

Catch-up queries a majority of the old set, using only devices that already obey the joint epoch.
These devices no longer take part in old-set decisions, and at least one of them holds each such
decision. A device in doubt may have lost a decision and does not count.

A record held by a majority of the old set is copied to the joiner as chosen. Any other record is
settled by a separate round, which both sets must confirm. Names decided during the joint epoch are
already known to both sets.

The joiner also receives the old set's garbage collection generation, even if the partition is
empty. Otherwise, the new set could accept an upload whose blobs a sweep has already deleted.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, partial
from typing import NamedTuple

from core.ballot import ZERO
from core.errors import Unavailable
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from ring.epoch import Epoch
from store.cluster import Cluster, Target
from store.register.register_types import Register
from store.register.registers import Registers
from store.repair.peers import call_with_timeout, newest_common_floor, share_generation
from store.repair.throttle import Throttle

RANGES_PAGE = 1000
ROWS_PAGE = 1000
RANGE_CONCURRENCY = 8
NAME_CONCURRENCY = 32
# A device with more waiting partitions lists all its ranges once, which reveals the empty ones.
SURVEY_PARTITIONS_MIN = 32

Rows = dict[str, wire.Row[object]]


class QuorumNotReady(Unavailable):
    """Error raised when no majority of a partition's old replicas responds with the new ring."""

    def __init__(self, partition: int) -> None:
        super().__init__(
            "NotYet", f"partition {partition} is waiting for a majority of its old replicas"
        )


class PartitionMove(NamedTuple):
    """A moving partition with its joining device and its old replicas."""

    number: int
    joiner: Target
    old: tuple[Target, ...]

    def is_majority(self, count: int) -> bool:
        """Return True if `count` is a majority of the old replicas.

        If no old replica is left, there is nothing to learn, and the result is True.
        """
        return count * 2 > len(self.old) or not self.old


class CatchUp:
    """Copier of registers to the devices that become replicas (joiners) in one ring change.

    `copied` counts records and `ranges_seen` counts ranges.
    """

    _voters_only = True  # Query only devices that take part in decisions.

    def __init__(self, cluster: Cluster, registers: Registers, throttle: Throttle) -> None:
        self._cluster = cluster
        self._registers = registers
        self._throttle = throttle
        self._epoch = cluster.epoch
        self._targets = cluster.placement.targets
        self._generations: dict[int, int] = {}  # By device ID.
        self.copied = 0
        self.ranges_seen = 0
        self.waiting: set[int] = moving_partitions(cluster.epoch)

    async def run(self) -> bool:
        """Catch up every waiting partition, and return True when none remain.

        Partitions that cannot be completed now are left for the next call.
        """
        by_device: dict[int, list[PartitionMove]] = defaultdict(list)
        for number in sorted(await self._survey()):
            partition = self._partition_move(number)
            by_device[partition.joiner.device].append(partition)
        await asyncio.gather(
            *(self._catch_up_joiner(partitions) for partitions in by_device.values())
        )
        return not self.waiting

    async def _survey(self) -> set[int]:
        """Complete the empty partitions in bulk, and return the partitions to catch up one by one.

        Most partitions of a large ring hold no range. One listing of a whole device is the same
        evidence as a listing of each of its partitions.
        """
        if len(self.waiting) <= SURVEY_PARTITIONS_MIN:
            return self.waiting
        groups = [
            (self._partition_move(min(numbers)), numbers)
            for group in self._index_groups
            if (numbers := self.waiting.intersection(group))
        ]
        load: Counter[tuple[Target, bool]] = Counter()
        for move, numbers in groups:
            for listing in self._listings(move):
                load[listing] += len(numbers)
        surveyed = [listing for listing, count in load.items() if count > SURVEY_PARTITIONS_MIN]
        replies = await asyncio.gather(*(self._occupied(*listing) for listing in surveyed))
        occupied = dict(zip(surveyed, replies, strict=True))
        remaining: set[int] = set()
        for move, numbers in groups:
            if not all(listing in occupied for listing in self._listings(move)):
                remaining |= numbers
                continue
            on_joiner, *on_old = (occupied[listing] for listing in self._listings(move))
            responses = [partitions for partitions in on_old if partitions is not None]
            if on_joiner is None or not move.is_majority(len(responses)):
                continue
            fenced = [old for old, reply in zip(move.old, on_old, strict=True) if reply is not None]
            try:
                await self._raise_generation(move.joiner, fenced)
            except Unavailable:
                continue
            used = set().union(*(numbers & partitions for partitions in (on_joiner, *responses)))
            self.waiting -= numbers - used
            remaining |= used
        return remaining

    @cached_property
    def _index_groups(self) -> list[list[int]]:
        return self._epoch.index_groups()

    def _listings(self, move: PartitionMove) -> list[tuple[Target, bool]]:
        """Return the joiner and the old replicas, each with whether its reply counts as a vote."""
        return [(move.joiner, False), *((replica, self._voters_only) for replica in move.old)]

    async def _occupied(self, target: Target, counted: bool) -> set[int] | None:  # noqa: FBT001
        """Return the partitions in which a device holds ranges, or None as `_list_ranges` does."""
        ranges = await self._list_ranges(target, None, counted=counted)
        return None if ranges is None else set(map(self._epoch.partition, ranges))

    def _partition_move(self, number: int) -> PartitionMove:
        new, *rest = self._epoch.index_sets(number)
        old = rest[0] if rest else ()
        (joiner,) = {device.id for device in new} - {device.id for device in old}
        return PartitionMove(
            number, self._targets[joiner], tuple(self._targets[device.id] for device in old)
        )

    async def _catch_up_joiner(self, partitions: Iterable[PartitionMove]) -> None:
        """Catch up one joiner, one partition at a time."""
        for partition in partitions:
            try:
                await self._catch_up(partition)
            except Unavailable:
                continue
            self.waiting.discard(partition.number)

    async def _catch_up(self, partition: PartitionMove) -> None:
        joiner, number = partition.joiner, partition.number
        replies = await asyncio.gather(
            *(
                self._list_ranges(replica, number, counted=self._voters_only)
                for replica in partition.old
            )
        )
        old_ranges = {
            target.device: ranges
            for target, ranges in zip(partition.old, replies, strict=True)
            if ranges is not None
        }
        joiner_ranges = await self._list_ranges(joiner, number)
        if joiner_ranges is None or not partition.is_majority(len(old_ranges)):
            raise QuorumNotReady(number)
        fenced = tuple(replica for replica in partition.old if replica.device in old_ranges)
        await self._raise_generation(joiner, fenced)
        range_ids = sorted({range_id for ranges in old_ranges.values() for range_id in ranges})
        self.ranges_seen += len(range_ids)
        for start in range(0, len(range_ids), RANGE_CONCURRENCY):
            await asyncio.gather(
                *(
                    self._copy_range(partition, fenced, range_id, old_ranges, joiner_ranges)
                    for range_id in range_ids[start : start + RANGE_CONCURRENCY]
                )
            )

    async def _raise_generation(self, joiner: Target, fenced: Sequence[Target]) -> None:
        """Raise a joiner to the highest garbage collection generation among the old replicas.

        Each device is queried only once, because any later sweep raises the joiner itself.

        Raises:
            Unavailable: One of the devices does not respond.
        """
        known = self._generations
        for target in (joiner, *fenced):
            if target.device not in known:
                frame = await self._call(target, wire.GENERATION, b"")
                known[target.device] = maintenance_wire.decode_generation(frame.head).number
        newest = max((known[replica.device] for replica in fenced), default=0)
        if newest > known[joiner.device]:
            head = wire.encode(maintenance_wire.SweepCall(newest))
            await self._call(joiner, wire.BEGIN_SWEEP, head)
            known[joiner.device] = newest

    async def _copy_range(
        self,
        partition: PartitionMove,
        fenced: tuple[Target, ...],
        range_id: bytes,
        old_ranges: Mapping[int, Mapping[bytes, maintenance_wire.RangeRow]],
        joiner_ranges: Mapping[bytes, maintenance_wire.RangeRow],
    ) -> None:
        """Copy a range's fence, tombstone floor and missing or newer records to its new replica."""
        rows = [old_ranges[replica.device].get(range_id) for replica in fenced]
        stage = max(row.stage for row in rows if row is not None)
        joiner_row = joiner_ranges.get(range_id)
        if joiner_row is None or joiner_row.stage < stage:
            await self._call(
                partition.joiner,
                wire.FENCE,
                wire.encode(wire.Fence(range_id, stage, wire.ANY_CONFIG)),
            )
        floor = max(row.floor for row in rows if row is not None)
        common_floor = newest_common_floor(row.floor for row in rows if row is not None)
        for target, row in zip((*fenced, partition.joiner), (*rows, joiner_row), strict=True):
            if floor > (ZERO if row is None else row.floor):
                required_floor = b"" if target is partition.joiner else common_floor
                call = maintenance_wire.Floor(range_id, wire.ANY_CONFIG, floor, required_floor)
                await self._call(target, wire.FLOOR, wire.encode(call))
        matching = [row for row in rows if row and joiner_row and row.digest == joiner_row.digest]
        if stage == wire.RETIRED_STAGE or partition.is_majority(len(matching)):
            return
        marker = b""
        while True:
            config = self._epoch.since[partition.number] if self._voters_only else wire.ANY_CONFIG
            pages = await asyncio.gather(
                *(self._list_page(replica, range_id, marker, config) for replica in fenced),
                self._list_page(partition.joiner, range_id, marker),
            )
            ends = [page.rows[-1].name.encode() for page in pages if page.truncated]
            end = min(ends, default=None)
            tables: list[Rows] = [
                {row.name: row for row in page.rows if end is None or row.name.encode() <= end}
                for page in pages
            ]
            register = Register(range_id, b"", stage)
            await self._copy_names(partition, fenced, register, floor, tables=tables)
            if end is None:
                return
            marker = end

    async def _copy_names(
        self,
        partition: PartitionMove,
        fenced: tuple[Target, ...],
        where: Register,
        floor: bytes,
        *,
        tables: list[Rows],
    ) -> None:
        """Copy a page of names to the joiner.

        All replicas had the range floor `floor` before they listed their rows.
        """
        *old, joiner_rows = tables
        copies = []
        for name in sorted({name for table in old for name in table}):
            rows = [table.get(name) for table in old]
            top = max(row.ballot for row in rows if row is not None)
            joiner_row = joiner_rows.get(name)
            if (
                joiner_row is not None
                and joiner_row.ballot >= top
                and not joiner_row.flags & wire.DAMAGED
            ):
                continue
            accepted = [
                (target, not row.flags & wire.DAMAGED)
                for target, row in zip(fenced, rows, strict=True)
                if row is not None and row.ballot == top
            ]
            is_chosen = self._is_chosen(partition, [target for target, _ in accepted])
            sources = [target for target, is_intact in accepted if is_intact and is_chosen]
            register = where._replace(name=name.encode())
            copies.append(
                partial(self._copy_to_joiner, partition, register, top, sources, floor=floor)
            )
        for start in range(0, len(copies), NAME_CONCURRENCY):
            await asyncio.gather(*(copy() for copy in copies[start : start + NAME_CONCURRENCY]))

    def _is_chosen(self, partition: PartitionMove, holders: list[Target]) -> bool:
        """Return True if `holders` are a majority of the old replicas, so their value is final."""
        return partition.is_majority(len(holders))

    async def _copy_to_joiner(
        self,
        partition: PartitionMove,
        register: Register,
        ballot: bytes,
        sources: list[Target],
        *,
        floor: bytes,
    ) -> None:
        """Copy a record that a majority has accepted from `sources` to the new replica.

        If there is no source, or its record has changed or is unreadable, run a CASPaxos round
        instead. That round rewrites the current record on all responding replicas.
        """
        self.copied += 1
        if not sources:
            await self._registers.renew(register)
            return
        read = wire.Read(
            register.range_id, register.name, wire.ANY_STAGE, wire.WANT_ALL, wire.ANY_CONFIG
        )
        frame = await self._call(sources[0], wire.READ, wire.encode(read))
        state = wire.decode_replica_state(frame.head)
        if state.ballot != ballot or wire.digest_of(frame.body) != state.digest:
            # The record has just changed, or is unreadable at that source.
            await self._registers.renew(register)
            return
        await self._throttle.spend(len(frame.body), registers=True)
        accept = wire.Accept(
            register.range_id,
            register.name,
            ballot,
            state.flags,
            state.size,
            state.expires_s,
            state.digest,
            state.summary_bytes,
            state.meta_bytes,
            chosen=True,
            floor=floor,
            basis=state.generation,
        )
        joiner = partition.joiner
        head, body = wire.encode(accept), bytes(frame.body)
        reply = await call_with_timeout(joiner.link, wire.ACCEPT, joiner.device, head, body)
        if reply.status == wire.OK:
            return
        if reply.status != wire.REFUSED or await self._stored_ballot(joiner, register) < ballot:
            await share_generation(joiner, sources[0])
            # A floor or a generation rose meanwhile, so retry later.
            raise QuorumNotReady(partition.number)

    async def _stored_ballot(self, target: Target, register: Register) -> bytes:
        """Return the ballot of the record that a device stores for a name.

        A write during the joint epoch may have raised this ballot since the name was listed.
        """
        range_id, name = register.range_id, register.name
        read = wire.Read(range_id, name, wire.ANY_STAGE, wire.WANT_BALLOT, wire.ANY_CONFIG)
        return wire.decode_replica_state(
            (await self._call(target, wire.READ, wire.encode(read))).head
        ).ballot

    # -- Calls ------------------------------------------------------------------------------------

    async def _list_ranges(
        self, target: Target, partition: int | None, *, counted: bool = False
    ) -> dict[bytes, maintenance_wire.RangeRow] | None:
        """Return the ranges that a device holds for a partition (None: all), keyed by range ID.

        Return None if the device does not respond or has not installed the joint epoch. `counted`
        means that the response counts towards a majority. The result is then also None for a device
        in doubt, which may have lost registers.
        """
        rows_by_range: dict[bytes, maintenance_wire.RangeRow] = {}
        after = b""
        while True:
            head = wire.encode(maintenance_wire.RangesCall(after, RANGES_PAGE, partition, counted))
            try:
                frame = await self._call(target, wire.RANGES, head)
            except Unavailable:
                return None
            page = maintenance_wire.decode_ranges(frame.body)
            rows_by_range.update((row.range_id, row) for row in page)
            if len(page) < RANGES_PAGE:
                return rows_by_range
            after = page[-1].range_id

    async def _list_page(
        self, target: Target, range_id: bytes, marker: bytes, config: int = wire.ANY_CONFIG
    ) -> wire.Page[object]:
        call = wire.ListCall(
            range_id,
            wire.ANY_STAGE,
            config,
            b"",
            b"",
            marker,
            b"",
            ROWS_PAGE,
            reverse=False,
            dead=True,
        )
        frame = await self._call(target, wire.LIST, wire.encode(call))
        page: wire.Page[object] = wire.page_decoder(object).decode(frame.body)
        return page

    async def _call(self, target: Target, operation: int, head: bytes) -> Frame:
        """Call a device, and require that it has installed this catch-up's ring or a later one.

        Raises:
            Unavailable: The call failed, or the device has an older ring.
        """
        frame = await call_with_timeout(target.link, operation, target.device, head)
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", f"device {target.device} returned status {frame.status}")
        if frame.epoch < self._epoch.number:
            raise Unavailable("OldRing", f"device {target.device} is at epoch {frame.epoch}")
        return frame


def moving_partitions(epoch: Epoch) -> set[int]:
    """Return the partitions whose index replicas move in a joint epoch."""
    rows = epoch.sources.get(epoch.index_replicas)
    return set() if rows is None or not epoch.joint else set(rows.partitions.tolist())
