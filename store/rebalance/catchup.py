"""Joiners of a joint epoch learn the ranges that move to them, before the new replica sets stand alone.

What was decided by the old set alone must be known to a majority of the new one. A majority of the old set
is asked, of devices that obey the joint epoch already: none of them takes part in a decision of the old
set any more, and any such decision is held by at least one of them. One that is in doubt may have forgotten it, and does not count. A record that a majority of the old
set holds is told to the joiner as a fact; any other is settled by a round of its own, which both
sets have to confirm. Names decided while joint are known to both sets and need nothing.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from core.ballot import ZERO
from core.errors import Unavailable
from core.rpc.frame import Frame
from objectd import wire
from ring.epoch import Epoch
from store.cluster import Cluster, Target
from store.registers import Register, Registers
from store.repair.peers import newest_known, reach, share_generation
from store.repair.throttle import Throttle

RANGES_PAGE = 1000
ROWS_PAGE = 1000
RANGES_AT_ONCE = 8
NAMES_AT_ONCE = 32

Rows = dict[str, wire.Row[object]]


class NotYet(Unavailable):
    """Too few of a partition's old replicas obey the joint epoch and answer."""

    def __init__(self, partition: int) -> None:
        super().__init__(
            "NotYet", f"partition {partition} waits for a majority of its old replicas"
        )


class Member(NamedTuple):
    """One that has to learn a partition, `joiner`, and those who hold it, with what is a majority of them."""

    number: int
    joiner: Target
    old: tuple[Target, ...]

    def majority(self, count: int) -> bool:
        """So many of them are one. Where nobody is left of the old ones, nothing can be learned."""
        return count * 2 > len(self.old) or not self.old


class CatchUp:
    """Brings the joiners of one joint epoch up to date. `copied` counts records, `seen` ranges."""

    _counted = True  # only those who take part in decisions are asked

    def __init__(
        self, cluster: Cluster, registers: Registers, pace: Throttle, *, broken: frozenset[str]
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._pace = pace
        self._broken = broken
        self._epoch = cluster.epoch
        self._targets = cluster.placement.targets
        self.copied = 0
        self.seen = 0
        self.waiting: set[int] = moving_partitions(cluster.epoch)

    async def run(self) -> bool:
        """Go through every partition that has not caught up yet; True when all have.

        What could not be done now is left for the next call.
        """
        if "no-catch-up" in self._broken:
            self.waiting.clear()
        by_device: dict[int, list[Member]] = defaultdict(list)
        for number in sorted(self.waiting):
            partition = self._partition(number)
            by_device[partition.joiner.device].append(partition)
        await asyncio.gather(*(self._join(partitions) for partitions in by_device.values()))
        return not self.waiting

    def _partition(self, number: int) -> Member:
        new, *rest = self._epoch.index_sets(number)
        old = rest[0] if rest else ()
        (joiner,) = {one.id for one in new} - {one.id for one in old}
        return Member(number, self._targets[joiner], tuple(self._targets[one.id] for one in old))

    async def _join(self, partitions: Iterable[Member]) -> None:
        """One joiner, partition by partition."""
        for partition in partitions:
            try:
                await self._catch_up(partition)
            except Unavailable:
                continue
            self.waiting.discard(partition.number)

    async def _catch_up(self, partition: Member) -> None:
        joiner, number = partition.joiner, partition.number
        asked = await asyncio.gather(
            *(self._ranges(one, number, counted=self._counted) for one in partition.old)
        )
        held = {
            target.device: ranges
            for target, ranges in zip(partition.old, asked, strict=True)
            if ranges is not None
        }
        own = await self._ranges(joiner, number)
        if own is None or not partition.majority(len(held)):
            raise NotYet(number)
        fenced = tuple(one for one in partition.old if one.device in held)
        names = sorted({range_id for ranges in held.values() for range_id in ranges})
        self.seen += len(names)
        for start in range(0, len(names), RANGES_AT_ONCE):
            await asyncio.gather(
                *(
                    self._range(partition, fenced, range_id, held, own)
                    for range_id in names[start : start + RANGES_AT_ONCE]
                )
            )

    async def _range(
        self,
        partition: Member,
        fenced: tuple[Target, ...],
        range_id: bytes,
        held: Mapping[int, Mapping[bytes, wire.RangeRow]],
        own: Mapping[bytes, wire.RangeRow],
    ) -> None:
        """Teach the joiner one range: its fence, then every name on which it lags."""
        rows = [held[one.device].get(range_id) for one in fenced]
        stage = max(row.stage for row in rows if row is not None)
        mine = own.get(range_id)
        if mine is None or mine.stage < stage:
            await self._ask(
                partition.joiner,
                wire.FENCE,
                wire.encode(wire.Fence(range_id, stage, wire.ANY_CONFIG)),
            )
        floor = max(row.floor for row in rows if row is not None)
        known = newest_known(row.floor for row in rows if row is not None)
        for one, row in zip((*fenced, partition.joiner), (*rows, mine), strict=True):
            if floor > (ZERO if row is None else row.floor):
                had = b"" if one is partition.joiner else known
                call = wire.Floor(range_id, wire.ANY_CONFIG, floor, had)
                await self._ask(one, wire.FLOOR, wire.encode(call))
        alike = [row for row in rows if row and mine and row.digest == mine.digest]
        if partition.majority(len(alike)):
            return
        marker = b""
        while True:
            config = self._epoch.since[partition.number] if self._counted else wire.ANY_CONFIG
            pages = await asyncio.gather(
                *(self._page(one, range_id, marker, config) for one in fenced),
                self._page(partition.joiner, range_id, marker),
            )
            ends = [page.rows[-1].name.encode() for page in pages if page.truncated]
            end = min(ends, default=None)
            tables: list[Rows] = [
                {row.name: row for row in page.rows if end is None or row.name.encode() <= end}
                for page in pages
            ]
            register = Register(range_id, b"", stage)
            await self._names(partition, fenced, register, floor, tables=tables)
            if end is None:
                return
            marker = end

    async def _names(
        self,
        partition: Member,
        fenced: tuple[Target, ...],
        where: Register,
        floor: bytes,
        *,
        tables: list[Rows],
    ) -> None:
        """Teach the joiner names of one range; all had this floor before they listed what they hold."""
        *old, own = tables
        work = []
        for name in sorted({name for table in old for name in table}):
            rows = [table.get(name) for table in old]
            top = max(row.ballot for row in rows if row is not None)
            mine = own.get(name)
            if mine is not None and mine.ballot >= top and not mine.flags & wire.DAMAGED:
                continue
            accepted = [
                (target, not row.flags & wire.DAMAGED)
                for target, row in zip(fenced, rows, strict=True)
                if row is not None and row.ballot == top
            ]
            fact = self._is_fact(partition, [target for target, _ in accepted])
            sources = [target for target, whole in accepted if whole and fact]
            register = where._replace(name=name.encode())
            work.append(self._teach(partition, register, top, sources, floor=floor))
        for start in range(0, len(work), NAMES_AT_ONCE):
            await asyncio.gather(*work[start : start + NAMES_AT_ONCE])

    def _is_fact(self, partition: Member, holders: list[Target]) -> bool:
        """What these have accepted was decided, or may be taken for it."""
        return partition.majority(len(holders))

    async def _teach(
        self,
        partition: Member,
        register: Register,
        ballot: bytes,
        sources: list[Target],
        *,
        floor: bytes,
    ) -> None:
        """Tell the joiner a record that was decided, if it can be read at one of its `sources`; settle any other."""
        self.copied += 1
        if not sources:
            await self._registers.renew(register)
            return
        read = wire.Read(
            register.range_id, register.name, wire.ANY_STAGE, wire.WANT_ALL, wire.ANY_CONFIG
        )
        frame = await self._ask(sources[0], wire.READ, wire.encode(read))
        held = wire.decode_held(frame.head)
        if held.ballot != ballot or wire.digest_of(frame.body) != held.digest:
            await self._registers.renew(register)  # it has just changed, or cannot be read there
            return
        await self._pace.spend(len(frame.body), registers=True)
        accept = wire.Accept(
            register.range_id,
            register.name,
            ballot,
            held.flags,
            held.size,
            held.expires_s,
            held.digest,
            held.summary_bytes,
            held.meta_bytes,
            chosen=True,
            floor=floor,
            basis=held.generation,
        )
        joiner = partition.joiner
        head, body = wire.encode(accept), bytes(frame.body)
        answer = await reach(joiner.link, wire.ACCEPT, joiner.device, head, body)
        if answer.status == wire.OK:
            return
        if answer.status != wire.REFUSED or await self._held(joiner, register) < ballot:
            await share_generation(joiner, sources[0])
            raise NotYet(partition.number)  # a floor or a generation rose meanwhile: later

    async def _held(self, target: Target, register: Register) -> bytes:
        """The ballot at which a device holds a name: of something newer, decided while joint."""
        range_id, name, _ = register
        read = wire.Read(range_id, name, wire.ANY_STAGE, wire.WANT_BALLOT, wire.ANY_CONFIG)
        return wire.decode_held((await self._ask(target, wire.READ, wire.encode(read))).head).ballot

    # -- calls ---------------------------------------------------------------------------------

    async def _ranges(
        self, target: Target, partition: int, *, counted: bool = False
    ) -> dict[bytes, wire.RangeRow] | None:
        """The ranges of a partition that a device holds; None unless it obeys the joint epoch, and if `counted` is not in doubt."""
        found: dict[bytes, wire.RangeRow] = {}
        after = b""
        while True:
            head = wire.encode(wire.RangesCall(after, RANGES_PAGE, partition, counted))
            try:
                frame = await self._ask(target, wire.RANGES, head)
            except Unavailable:
                return None
            page = wire.decode_ranges(frame.body)
            found.update((row.range_id, row) for row in page)
            if len(page) < RANGES_PAGE:
                return found
            after = page[-1].range_id

    async def _page(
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
        frame = await self._ask(target, wire.LIST, wire.encode(call))
        page: wire.Page[object] = wire.page_decoder(object).decode(frame.body)
        return page

    async def _ask(self, target: Target, operation: int, head: bytes) -> Frame:
        """One call, answered by a device that obeys the joint epoch or a later one. Raises Unavailable."""
        frame = await reach(target.link, operation, target.device, head)
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", f"device {target.device} answers {frame.status}")
        if frame.epoch < self._epoch.number:
            raise Unavailable("OldRing", f"device {target.device} is at epoch {frame.epoch}")
        return frame


def moving_partitions(epoch: Epoch) -> set[int]:
    """Partitions whose index replicas move in a joint epoch."""
    rows = epoch.sources.get(epoch.index_replicas)
    return set() if rows is None or not epoch.joint else set(rows.partitions.tolist())
