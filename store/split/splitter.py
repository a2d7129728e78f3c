"""The protocol that splits one shard of a container, or merges several adjacent shards.

Both replace *parents* with new ranges, the *children*. In this package, a pending or cancelled
"split" may also be a merge.

1. Record the split in the container record, and write a cleanup record that expires.
2. Copy the parents to the children while clients keep writing.
3. Fence the parents at the next stage and copy the remaining changes. Clients wait meanwhile.
4. Publish the new map and stage by compare-and-swap, unless the split has been cancelled.
5. Retire the ranges that are not in the map: the parents, or the children of a cancelled split.

If the splitter dies, a waiting client cancels the split by raising the container's stage, and the
expirer runs step 5. See docs/internals/sharding.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec
import xxhash

from core.errors import Conflict, Full, NotFound, RingstackError
from core.jump_safe_clock import SECOND_US
from objectd import wire
from store import envelope, names, shards
from store.cluster import Cluster
from store.concurrent import map_concurrently
from store.container.containers import Containers
from store.record import ContainerRecord, ObjectRecord, Split
from store.register.register_types import NewRecord, Register
from store.register.registers import Registers
from store.shards import MAP_BYTES_MAX, ShardLimits
from store.split.copy import Children, RangeCopy
from store.split.load import fetch_loads

log = logging.getLogger("ringstack.split")

CLEANUP_RANGE = xxhash.xxh3_128_digest(b"split cleanup")
CANDIDATES_PER_CHILD = 16
CONCURRENCY = 16  # Ranges that are measured, copied or retired at a time.
LIVE_PASSES_MAX = 4
FINAL_NAMES = 500  # A pass that copies fewer names is followed by the final pass.
# Most splits finish within a second, and a dead splitter blocks others until its lease ends.
FIRST_LEASE_S = 10.0
PAUSE_S = 5.0  # Clients wait at least this long for the final pass.
PAUSE_S_MAX = 25.0  # Below the timeouts of common clients.


class Cleanup(NamedTuple):
    """The ranges of one split, parents first, and the container that may use them."""

    account: str
    container: str
    incarnation: bytes
    range_ids: tuple[bytes, ...]

    @property
    def register(self) -> Register:
        """The register that stores this record."""
        return Register(CLEANUP_RANGE, self.range_ids[-1].hex().encode(), 0)


class Splitter:
    """One process's executor of splits and merges."""

    def __init__(
        self, cluster: Cluster, registers: Registers, containers: Containers, limits: ShardLimits
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._containers = containers
        self._limits = limits

    async def split(self, account: str, container: str, parent: bytes, count: int) -> bool:
        """Split the range `parent` into at most `count` ranges.

        Return False if the range is no longer a shard, another split is running, or the range has
        too few names. After an error, the container remains usable.

        Raises:
            Full: Too few devices have room for the children.
            Conflict: The split was cancelled, or would make requests wait too long.
            Unavailable: No majority of a range responds.
        """
        record = (await self._containers.read(account, container)).record
        if not self._may_start(record, [parent]) or len(names.encode(record)) >= MAP_BYTES_MAX:
            return False
        copy = RangeCopy(self._cluster, (account, container), parent)
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        # The devices' own count of the bytes is too low for a range from data format 2.
        live_names, parent_bytes = await copy.survey(record.stage)
        bounds = shards.choose_bounds(live_names, count)
        del live_names
        if not bounds:
            return False
        children = await self._place_children(record, [parent], parent_bytes, len(bounds) + 1)
        deadline_s = self._deadline_s(FIRST_LEASE_S + 4 * (loop.time() - began_s))
        split = Split(parent, tuple(children), record.stage, deadline_s, PAUSE_S)
        cleanup = Cleanup(account, container, record.incarnation, (parent, *children))
        return await self._replace(record, cleanup, split, bounds, [copy])

    async def merge(
        self, account: str, container: str, parents: Sequence[bytes], parent_bytes: int = 0
    ) -> bool:
        """Merge the ranges `parents`, whose records total `parent_bytes`, into one range.

        Return False if the ranges are no longer adjacent shards in this order, or another split is
        running. The errors are those of `split`. Shared format 6 must be active.
        """
        record = (await self._containers.read(account, container)).record
        if not self._may_start(record, parents):
            return False
        (child,) = await self._place_children(record, parents, parent_bytes, 1)
        stage = _merge_stage(record)
        split = Split(parents[0], (child,), stage, self._deadline_s(FIRST_LEASE_S), PAUSE_S)
        cleanup = Cleanup(account, container, record.incarnation, (*parents, child))
        copies = [
            RangeCopy(self._cluster, (account, container), parent, purges_below=record.stage + 1)
            for parent in parents
        ]
        return await self._replace(record, cleanup, split, [], copies)

    def is_busy(self, record: ContainerRecord) -> bool:
        """Return True if the container has a pending split that has not been abandoned."""
        split = shards.pending_split(record)
        return split is not None and split.deadline_s * SECOND_US >= self._cluster.env.wall_us()

    def _may_start(self, record: ContainerRecord, parents: Sequence[bytes]) -> bool:
        position = shards.position_of(shards.shards_of(record), parents)
        return position is not None and not self.is_busy(record)

    async def _replace(
        self,
        record: ContainerRecord,
        cleanup: Cleanup,
        split: Split,
        bounds: list[bytes],
        copies: Sequence[RangeCopy],
    ) -> bool:
        """Run the protocol for a split that was planned on `record`, with one copy per parent."""

        def begin(current: ContainerRecord) -> ContainerRecord:
            # The map changes only with the stage.
            is_same = (current.incarnation, current.stage) == (record.incarnation, record.stage)
            if not is_same or self.is_busy(current):
                raise _cancelled()
            return msgspec.structs.replace(current, stage=split.stage, split=split)

        try:
            await self._containers.change_record(cleanup.account, cleanup.container, begin)
        except Conflict:  # Another proxy was faster.
            return False
        try:
            await self._write_cleanup(cleanup, self._deadline_s())
            await self._copy_and_publish(cleanup, split, bounds, copies)
        except RingstackError:
            with contextlib.suppress(RingstackError):  # The expirer retries the cleanup.
                await self._clean_up(cleanup)
            raise
        await self._clean_up(cleanup)
        return True

    def _deadline_s(self, lease_s: float = math.inf) -> int:
        lease_s = min(lease_s, self._limits.lease_s)
        return math.ceil(self._cluster.env.wall_us() / SECOND_US + lease_s)

    async def _place_children(
        self, record: ContainerRecord, parents: Sequence[bytes], parent_bytes: int, count: int
    ) -> list[bytes]:
        """Return new random range IDs that the ring places on suitable devices."""
        placement = self._cluster.placement

        def devices_of(range_id: bytes) -> list[int]:
            return [target.device for target in placement.index_replicas(range_id).targets]

        range_ids = [
            self._cluster.env.random_bytes(wire.RANGE_BYTES)
            for _ in range(CANDIDATES_PER_CHILD * count)
        ]
        candidates = {range_id: devices_of(range_id) for range_id in range_ids}
        devices = sorted({device for devices in candidates.values() for device in devices})
        targets = [placement.targets[device] for device in devices]
        loads = await fetch_loads(self._cluster, parents[0], targets)
        replaced = set(parents)
        occupied = [
            device
            for shard in shards.shards_of(record)
            if shard.range_id not in replaced
            for device in devices_of(shard.range_id)
        ]
        free_bytes = {device: report.free_bytes for device, report in loads.items()}
        children = shards.choose_children(candidates, free_bytes, occupied, parent_bytes, count)
        if not children:
            raise Full("InsufficientStorage", "too few devices are up and have room for new shards")
        return children

    async def _copy_and_publish(
        self, cleanup: Cleanup, split: Split, bounds: list[bytes], copies: Sequence[RangeCopy]
    ) -> None:
        children = Children(split.children, bounds, split.stage + 1)
        loop = asyncio.get_running_loop()
        renewal_s = loop.time() + min(FIRST_LEASE_S, self._limits.lease_s) / 3

        async def keep_alive() -> None:
            nonlocal renewal_s
            if loop.time() > renewal_s:
                renewal_s = loop.time() + self._limits.lease_s / 3
                await self._renew(cleanup, split, PAUSE_S)

        for copy in copies:
            copy.keep_alive = keep_alive
        for _ in range(LIVE_PASSES_MAX):
            began_s = loop.time()
            if await _run_pass(copies, split.stage, children) < FINAL_NAMES:
                break
        for copy in copies:
            copy.keep_alive = None
        # The final pass is no slower than the last live one, which competed with the clients.
        pass_s = loop.time() - began_s
        if pass_s > PAUSE_S_MAX:
            raise Conflict("SplitTooSlow", f"requests would have to wait for {pass_s:.0f} s")
        if 2 * pass_s > PAUSE_S:
            await self._renew(cleanup, split, min(2 * pass_s, PAUSE_S_MAX))
        if len(copies) > 1:
            await self._let_writes_settle()
        fenced_s = loop.time()

        def publish(current: ContainerRecord) -> ContainerRecord:
            if not shards.is_pending(current, split):
                raise _cancelled()
            return shards.with_children(current, split, bounds, [copy.floor for copy in copies])

        await self._copy_fenced(copies, children)
        await self._containers.change_record(
            cleanup.account, cleanup.container, publish, reopens=True
        )
        location = f"{cleanup.account}/{cleanup.container}"
        if len(copies) > 1:
            change = f"merged {len(copies)} shards of {location} into one index range"
        else:
            change = f"split an index range of {location} into {len(split.children)} shards"
        log.info("%s; requests for it waited up to %.2f s", change, loop.time() - fenced_s)

    async def _let_writes_settle(self) -> None:
        """Wait for the writes from before a merge's stage, which the first copy has interrupted.

        In a parent, such a write can determine its outcome. In the child, it is below the floor.
        """
        await asyncio.sleep(self._limits.settle_s)

    async def _renew(self, cleanup: Cleanup, split: Split, pause_s: float) -> None:
        """Postpone the deadline of a split, and set how long requests will wait for its fence."""
        renewed = msgspec.structs.replace(split, deadline_s=self._deadline_s(), pause_s=pause_s)

        def renew(current: ContainerRecord) -> ContainerRecord:
            if not shards.is_pending(current, split):
                raise _cancelled()
            return msgspec.structs.replace(current, split=renewed)

        await self._containers.change_record(cleanup.account, cleanup.container, renew)
        await self._write_cleanup(cleanup, renewed.deadline_s)

    async def _copy_fenced(self, copies: Sequence[RangeCopy], children: Children) -> None:
        await _run_pass(copies, children.stage, children)

    # -- Cleanup ----------------------------------------------------------------------------------

    async def _write_cleanup(self, cleanup: Cleanup, deadline_s: int) -> None:
        attributes = {
            "account": cleanup.account,
            "container": cleanup.container,
            "incarnation": cleanup.incarnation.hex(),
            "ranges": " ".join(range_id.hex() for range_id in cleanup.range_ids),
        }
        now_us = self._cluster.env.wall_us()
        record = ObjectRecord(now_us, 0, "", "", attributes, (), 0, deadline_s)
        entry = names.object_entry(record, b"")
        await self._registers.mutate(cleanup.register, lambda _: entry)

    async def resume_cleanup(self, name: bytes) -> None:
        """Clean up after an abandoned split, given its name in CLEANUP_RANGE.

        Store errors propagate.
        """
        stored = await self._registers.read(Register(CLEANUP_RANGE, name, 0))
        if stored.exists:
            attributes = names.decode_object(stored.record).attributes
            incarnation = bytes.fromhex(attributes["incarnation"])
            range_ids = tuple(map(bytes.fromhex, attributes["ranges"].split()))
            await self._clean_up(
                Cleanup(attributes["account"], attributes["container"], incarnation, range_ids)
            )

    async def _clean_up(self, cleanup: Cleanup) -> None:
        record = await self._cancel_if_pending(cleanup)
        if record is not None and record.incarnation != cleanup.incarnation:
            record = None
        retire = partial(self._containers.fence, stage=wire.RETIRED_STAGE)
        unused = shards.unused_ranges(record, cleanup.range_ids)
        await map_concurrently(unused, retire, concurrency=CONCURRENCY)
        await self._registers.mutate(cleanup.register, lambda _: NewRecord(envelope.NIL))

    async def _cancel_if_pending(self, cleanup: Cleanup) -> ContainerRecord | None:
        """Return a container record after which the split cannot be published; None if deleted."""

        def cancel(current: ContainerRecord) -> ContainerRecord:
            split = current.split
            if split is not None and split.children[-1] == cleanup.range_ids[-1]:
                return msgspec.structs.replace(current, split=None)
            return current

        try:
            # Even an unchanged record is written, to supersede a publication that is in flight.
            await self._containers.change_record(
                cleanup.account, cleanup.container, cancel, reopens=True
            )
            return (await self._containers.read(cleanup.account, cleanup.container)).record
        except NotFound:
            return None


def _merge_stage(record: ContainerRecord) -> int:
    """Return the stage at which a merge runs.

    A stage of its own separates the tombstones that the merge purges from the writes that it
    interrupts, without reference to a clock.
    """
    return record.stage + 1


async def _run_pass(copies: Sequence[RangeCopy], stage: int, children: Children) -> int:
    """Run one pass over every parent, and return the number of copied names."""
    counts = await map_concurrently(
        copies, lambda copy: copy.run_pass(stage, children), concurrency=CONCURRENCY
    )
    return sum(counts)


def _cancelled() -> Conflict:
    return Conflict("SplitCancelled", "the container changed, which cancelled the split or merge")
