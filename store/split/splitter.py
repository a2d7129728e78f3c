"""The split protocol, which replaces one index range of a container with several.

1. Record the split in the container record, and write a cleanup record that expires.
2. Copy the parent to the children while clients keep writing.
3. Fence the parent at the next stage and copy the remaining changes. Clients wait meanwhile.
4. Publish the new map and stage by compare-and-swap, unless the split has been cancelled.
5. Retire the ranges that are not in the map: the parent, or the children of a cancelled split.

If the splitter dies, a waiting client cancels the split by raising the container's stage, and the
expirer runs step 5. See docs/internals/sharding.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import NamedTuple

import msgspec
import xxhash

from core.errors import Conflict, NotFound, RingstackError
from core.jump_safe_clock import SECOND_US
from objectd import wire
from objectd.split_wire import Load
from store import envelope, names, shards
from store.cluster import Cluster
from store.containers import Containers
from store.record import ContainerRecord, ObjectRecord, Split
from store.register_types import NewRecord, Register
from store.registers import Registers
from store.shards import ShardLimits
from store.split.copy import Children, RangeCopy
from store.split.load import fetch_loads

log = logging.getLogger("ringstack.split")

CLEANUP_RANGE = xxhash.xxh3_128_digest(b"split cleanup")
CANDIDATES_PER_CHILD = 16
LIVE_PASSES_MAX = 3
FINAL_NAMES = 500  # A pass that copies fewer names is followed by the final pass.
PAUSE_S = 5.0  # Clients wait this long for the final pass over a range of the usual size.
PAUSE_S_MAX = 25.0  # Below the timeouts of common clients.


class Cleanup(NamedTuple):
    """The ranges of one split, parent first, and the container that may use them."""

    account: str
    container: str
    incarnation: bytes
    range_ids: tuple[bytes, ...]

    @property
    def register(self) -> Register:
        """The register that stores this record."""
        return Register(CLEANUP_RANGE, self.range_ids[-1].hex().encode(), 0)


class Splitter:
    """One process's executor of splits."""

    def __init__(
        self, cluster: Cluster, registers: Registers, containers: Containers, limits: ShardLimits
    ) -> None:
        self._cluster = cluster
        self._registers = registers
        self._containers = containers
        self._limits = limits

    async def split(
        self, account: str, container: str, parent: bytes, load: Load, count: int
    ) -> bool:
        """Split the range `parent`, whose size is `load`, into at most `count` ranges.

        Return False if the range is no longer a shard, another split is running, the range has too
        few names, or too few devices have room. Store errors propagate, and leave the container
        usable.
        """
        record = (await self._containers.read(account, container)).record
        if not self._may_start(record, parent):
            return False
        range_ids = await self._place_children(record, parent, load, count)
        if not range_ids:
            return False
        copy = RangeCopy(self._cluster, (account, container), parent)
        bounds = shards.choose_bounds(await copy.live_names(record.stage), count)
        if not bounds:
            return False
        split = self._new_split(record, parent, range_ids[: len(bounds) + 1], load)
        cleanup = Cleanup(account, container, record.incarnation, (parent, *split.children))

        def begin(current: ContainerRecord) -> ContainerRecord:
            is_same = (current.incarnation, current.stage) == (record.incarnation, record.stage)
            if not is_same or not self._may_start(current, parent):
                raise _cancelled()
            return msgspec.structs.replace(current, split=split)

        await self._containers.change_record(account, container, begin)
        try:
            await self._write_cleanup(cleanup, split)
            await self._copy_and_publish(cleanup, split, bounds, copy)
        except RingstackError:
            with contextlib.suppress(RingstackError):  # The expirer retries the cleanup.
                await self._clean_up(cleanup)
            raise
        await self._clean_up(cleanup)
        return True

    def _may_start(self, record: ContainerRecord, parent: bytes) -> bool:
        other = shards.pending_split(record)
        return (
            (other is None or other.deadline_s * SECOND_US < self._cluster.env.wall_us())
            and any(shard.range_id == parent for shard in shards.shards_of(record))
            and len(names.encode(record)) < shards.MAP_BYTES_MAX
        )

    def _new_split(
        self, record: ContainerRecord, parent: bytes, children: list[bytes], load: Load
    ) -> Split:
        scale = max(1.0, load.rows / self._limits.rows)
        deadline_s = self._cluster.env.wall_us() / SECOND_US + self._limits.lease_s * scale
        pause_s = min(PAUSE_S * scale, PAUSE_S_MAX)
        return Split(parent, tuple(children), record.stage, math.ceil(deadline_s), pause_s)

    async def _place_children(
        self, record: ContainerRecord, parent: bytes, load: Load, count: int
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
        loads = await fetch_loads(self._cluster, parent, targets)
        occupied = [
            device
            for shard in shards.shards_of(record)
            if shard.range_id != parent
            for device in devices_of(shard.range_id)
        ]
        free_bytes = {device: report.free_bytes for device, report in loads.items()}
        return shards.choose_children(candidates, free_bytes, occupied, load, count)

    async def _copy_and_publish(
        self, cleanup: Cleanup, split: Split, bounds: list[bytes], copy: RangeCopy
    ) -> None:
        children = Children(split.children, bounds, split.stage + 1)
        for _ in range(LIVE_PASSES_MAX):
            if await copy.run_pass(split.stage, children) < FINAL_NAMES:
                break
        loop = asyncio.get_running_loop()
        fenced_s = loop.time()

        def publish(current: ContainerRecord) -> ContainerRecord:
            if not shards.is_pending(current, split):
                raise _cancelled()
            return shards.with_children(current, split, bounds, copy.floor)

        await self._copy_fenced(copy, children)
        await self._containers.change_record(cleanup.account, cleanup.container, publish)
        log.info(
            "split an index range of %s/%s into %d shards; requests for it waited up to %.2f s",
            *(cleanup.account, cleanup.container, len(split.children), loop.time() - fenced_s),
        )

    async def _copy_fenced(self, copy: RangeCopy, children: Children) -> None:
        await copy.run_pass(children.stage, children)

    # -- Cleanup ----------------------------------------------------------------------------------

    async def _write_cleanup(self, cleanup: Cleanup, split: Split) -> None:
        attributes = {
            "account": cleanup.account,
            "container": cleanup.container,
            "incarnation": cleanup.incarnation.hex(),
            "ranges": " ".join(range_id.hex() for range_id in cleanup.range_ids),
        }
        now_us = self._cluster.env.wall_us()
        record = ObjectRecord(now_us, 0, "", "", attributes, (), 0, split.deadline_s)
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
        for range_id in shards.unused_ranges(record, cleanup.range_ids):
            await self._containers.fence(range_id, wire.RETIRED_STAGE)
        await self._registers.mutate(cleanup.register, lambda _: NewRecord(envelope.NIL))

    async def _cancel_if_pending(self, cleanup: Cleanup) -> ContainerRecord | None:
        """Return a container record after which the split cannot be published; None if deleted."""

        def cancel(current: ContainerRecord) -> ContainerRecord:
            split = current.split
            if split is not None and split.children == cleanup.range_ids[1:]:
                return msgspec.structs.replace(current, split=None)
            return current

        try:
            # Even an unchanged record is written, to supersede a publication that is in flight.
            await self._containers.change_record(cleanup.account, cleanup.container, cancel)
            return (await self._containers.read(cleanup.account, cleanup.container)).record
        except NotFound:
            return None


def _cancelled() -> Conflict:
    return Conflict("SplitCancelled", "the container changed, which cancelled the split")
