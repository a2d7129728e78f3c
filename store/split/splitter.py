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

from core.errors import Conflict, Full, NotFound, RingstackError
from core.jump_safe_clock import SECOND_US
from objectd import wire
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
LIVE_PASSES_MAX = 4
FINAL_NAMES = 500  # A pass that copies fewer names is followed by the final pass.
PAUSE_S = 5.0  # Clients wait at least this long for the final pass.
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
        if not self._may_start(record, parent):
            return False
        copy = RangeCopy(self._cluster, (account, container), parent)
        # The devices' own count of the bytes is too low for a range from data format 2.
        live_names, parent_bytes = await copy.survey(record.stage)
        bounds = shards.choose_bounds(live_names, count)
        del live_names
        if not bounds:
            return False
        children = await self._place_children(record, parent, parent_bytes, len(bounds) + 1)
        split = Split(parent, tuple(children), record.stage, self._deadline_s(), PAUSE_S)
        cleanup = Cleanup(account, container, record.incarnation, (parent, *children))

        def begin(current: ContainerRecord) -> ContainerRecord:
            is_same = (current.incarnation, current.stage) == (record.incarnation, record.stage)
            if not is_same or not self._may_start(current, parent):
                raise _cancelled()
            return msgspec.structs.replace(current, split=split)

        try:
            await self._containers.change_record(account, container, begin)
        except Conflict:  # Another proxy was faster.
            return False
        try:
            await self._write_cleanup(cleanup, split.deadline_s)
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

    def _deadline_s(self) -> int:
        return math.ceil(self._cluster.env.wall_us() / SECOND_US + self._limits.lease_s)

    async def _place_children(
        self, record: ContainerRecord, parent: bytes, parent_bytes: int, count: int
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
        children = shards.choose_children(candidates, free_bytes, occupied, parent_bytes, count)
        if not children:
            raise Full("InsufficientStorage", "too few devices are up and have room for new shards")
        return children

    async def _copy_and_publish(
        self, cleanup: Cleanup, split: Split, bounds: list[bytes], copy: RangeCopy
    ) -> None:
        children = Children(split.children, bounds, split.stage + 1)
        loop = asyncio.get_running_loop()
        renewed_s = loop.time()

        async def keep_alive() -> None:
            nonlocal renewed_s
            if loop.time() - renewed_s > self._limits.lease_s / 3:
                renewed_s = loop.time()
                await self._renew(cleanup, split, PAUSE_S)

        copy.keep_alive = keep_alive
        for _ in range(LIVE_PASSES_MAX):
            began_s = loop.time()
            if await copy.run_pass(split.stage, children) < FINAL_NAMES:
                break
        copy.keep_alive = None
        # The final pass is no slower than the last live one, which competed with the clients.
        pass_s = loop.time() - began_s
        if pass_s > PAUSE_S_MAX:
            raise Conflict("SplitTooSlow", f"requests would have to wait for {pass_s:.0f} s")
        if 2 * pass_s > PAUSE_S:
            await self._renew(cleanup, split, min(2 * pass_s, PAUSE_S_MAX))
        fenced_s = loop.time()

        def publish(current: ContainerRecord) -> ContainerRecord:
            if not shards.is_pending(current, split):
                raise _cancelled()
            return shards.with_children(current, split, bounds, copy.floor)

        await self._copy_fenced(copy, children)
        await self._containers.change_record(
            cleanup.account, cleanup.container, publish, reopens=True
        )
        log.info(
            "split an index range of %s/%s into %d shards; requests for it waited up to %.2f s",
            *(cleanup.account, cleanup.container, len(split.children), loop.time() - fenced_s),
        )

    async def _renew(self, cleanup: Cleanup, split: Split, pause_s: float) -> None:
        """Postpone the deadline of a split, and set how long requests will wait for its fence."""
        renewed = msgspec.structs.replace(split, deadline_s=self._deadline_s(), pause_s=pause_s)

        def renew(current: ContainerRecord) -> ContainerRecord:
            if not shards.is_pending(current, split):
                raise _cancelled()
            return msgspec.structs.replace(current, split=renewed)

        await self._containers.change_record(cleanup.account, cleanup.container, renew)
        await self._write_cleanup(cleanup, renewed.deadline_s)

    async def _copy_fenced(self, copy: RangeCopy, children: Children) -> None:
        await copy.run_pass(children.stage, children)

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
            await self._containers.change_record(
                cleanup.account, cleanup.container, cancel, reopens=True
            )
            return (await self._containers.read(cleanup.account, cleanup.container)).record
        except NotFound:
            return None


def _cancelled() -> Conflict:
    return Conflict("SplitCancelled", "the container changed, which cancelled the split")
