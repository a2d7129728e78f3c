"""Mark-and-sweep collection of unreferenced blobs, in interruptible passes.

A pass raises the sweep *generation* of every device. It then scans every record that a device held
when its generation rose, including replaced records and those on only a minority. It drops blobs
that no record references and that were neither written nor touched in this generation or the
previous one.

Stamps protect concurrent writes. An acceptor rejects a record whose blobs are older than that, or
that was built on a read from before its generation rose. Safety does not depend on clocks, which
only schedule passes.

Nothing is dropped if a device does not respond, a record is unreadable or the ring changes. The
pass resumes later. If data that it needs is permanently lost (a replaced record is corrupt), a new
pass starts instead.

SLICE_BLOBS bounds memory. Blobs are examined in slices of that size, in partition order, with one
scan of the records per slice.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from typing import NamedTuple

import msgspec

from core.errors import Corrupt, RingstackError, Unavailable
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from store import names
from store.cluster import Cluster, Target
from store.repair import peers
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.sweep")

SLICE_BLOBS = 400_000  # About 80 MB.
BLOBS_PAGE = 5_000
DROP_IDS = 5_000  # Per call.
REFERENCES_PER_YIELD = 10_000  # Blobs of one record processed before yielding to the event loop.
META_BYTES = 256  # Throttle cost of one record.

SortKey = tuple[int, bytes]  # Partition and blob ID.


class SweepResult(NamedTuple):
    """Result of a sweep pass. `problem` is why it was postponed, or empty."""

    generation: int
    scanned: int
    dropped: int
    problem: str = ""


class _Candidate(msgspec.Struct, gc=False):
    """A blob that may be dropped, with the devices that list it."""

    devices: list[int]


class OrphanSweep:
    """Coordinator of the orphan sweep."""

    def __init__(
        self, cluster: Cluster, throttle: Throttle, *, slice_blobs: int = SLICE_BLOBS
    ) -> None:
        self._cluster = cluster
        self._throttle = throttle
        self._slice_blobs = slice_blobs
        self._epoch = 0
        self._generation = 0
        self._targets: dict[int, Target] = {}
        self._started_s = -math.inf  # When this process last began a pass.
        self.scanned = 0
        self.dropped = 0

    async def is_due(self, every_us: int) -> bool:
        """Return True if a pass is unfinished or none has begun within `every_us`.

        The interval must have elapsed by both the devices' clocks and the local one. A device whose
        clock is hours ahead must not trigger back-to-back passes, because an upload may not outlast
        two passes.

        Raises:
            Unavailable: A device does not respond.
        """
        states = (await self._states()).values()
        since_us = self._cluster.env.wall_us() - max(state.started_us for state in states)
        elapsed_us = (asyncio.get_running_loop().time() - self._started_s) * 1e6
        is_time = elapsed_us >= every_us and not 0 <= since_us < every_us
        return _unfinished_generation(states) is not None or is_time

    async def run_pass(self, may_sweep: Callable[[], Awaitable[bool]] | None = None) -> SweepResult:
        """Start a pass or resume a postponed one, and delete the unreferenced blobs.

        Args:
            may_sweep: Awaited after the generation has been raised. If it returns False, the pass
                ends without deleting anything.
        """
        self.scanned = self.dropped = self._generation = 0
        problem = ""
        try:
            await self._begin()
            self._started_s = asyncio.get_running_loop().time()
            try:
                if may_sweep is None or await may_sweep():
                    await self._sweep()
            # The record is permanently lost, so end this pass and let the next start fresh.
            except Corrupt:
                await self._end()
                raise
            await self._end()
        except RingstackError as error:
            problem = error.message
            log.info("the sweep is postponed: %s", problem)
        return SweepResult(self._generation, self.scanned, self.dropped, problem)

    # -- Beginning and ending a pass --------------------------------------------------------------

    async def _states(self) -> dict[int, maintenance_wire.GenerationState]:
        self._epoch = self._cluster.epoch.number
        self._targets = {target.device: target for target in self._cluster.targets}
        states = {}
        for target in self._targets.values():
            frame = await self._call(target, wire.GENERATION)
            states[target.device] = maintenance_wire.decode_generation(frame.head)
            self._cluster.observe_generation(states[target.device].number)
        return states

    async def _begin(self) -> None:
        states = (await self._states()).values()
        number = _unfinished_generation(states) or max(state.number for state in states) + 1
        for target in self._targets.values():
            frame = await self._call(target, wire.BEGIN_SWEEP, maintenance_wire.SweepCall(number))
            state = maintenance_wire.decode_generation(frame.head)
            if state.number != number or not state.complete:
                self._generation = number
                await self._end()
                raise Unavailable(
                    "NotWhole",
                    f"device {target.device} has no complete record of the blobs it held",
                )
        self._generation = number
        self._cluster.observe_generation(number)

    async def _end(self) -> None:
        for target in self._targets.values():
            await self._call(target, wire.END_SWEEP, maintenance_wire.SweepCall(self._generation))

    async def _call(
        self, target: Target, operation: int, call: msgspec.Struct | None = None
    ) -> Frame:
        """Call a device, raising Unavailable unless it replies OK from the same ring."""
        head = b"" if call is None else wire.encode(call)
        frame = await peers.call_with_timeout(target.link, operation, target.device, head)
        if (
            frame.status == wire.CORRUPT
            and isinstance(call, maintenance_wire.ReferencesCall)
            and call.replaced
        ):
            raise Corrupt("Spoiled", f"device {target.device} has lost a record that was replaced")
        if frame.status != wire.OK:
            raise Unavailable("NoAnswer", f"device {target.device} returned status {frame.status}")
        if frame.epoch != self._epoch or self._cluster.epoch.number != self._epoch:
            raise Unavailable("OtherRing", "the ring changed")
        return frame

    # -- Slices -----------------------------------------------------------------------------------

    async def _sweep(self) -> None:
        after = b""
        while True:
            candidates, after = await self._next_slice(after)
            self.scanned += len(candidates)
            if candidates:
                await self._exclude_referenced(candidates)
            if candidates:
                await self._drop(candidates)
            if not after:
                return

    async def _next_slice(self, after: bytes) -> tuple[dict[bytes, _Candidate], bytes]:
        """Return the next batch of deletion candidates, and the cursor for the following batch.

        A blob is a candidate if no device has written or touched it recently. The cursor is b""
        after the last batch.
        """
        limit = max(1, self._slice_blobs // max(1, len(self._targets)))
        candidates: dict[bytes, _Candidate] = {}
        young: set[bytes] = set()
        ends: list[SortKey] = []
        for target in self._targets.values():
            end = await self._list_blobs(target, after, limit, candidates, young)
            if end is not None:
                ends.append(end)
        for blob in young:
            candidates.pop(blob, None)
        if not ends:
            return candidates, b""
        end = min(ends)
        return {
            blob: candidate for blob, candidate in candidates.items() if self._sort_key(blob) <= end
        }, end[1] + b"\xff"

    async def _list_blobs(
        self,
        target: Target,
        after: bytes,
        limit: int,
        candidates: dict[bytes, _Candidate],
        young: set[bytes],
    ) -> SortKey | None:
        """Add a device's blobs; return where the listing stopped, or None at its end."""
        count = 0
        while True:
            frame = await self._call(
                target, wire.BLOBS, maintenance_wire.BlobsCall(after, BLOBS_PAGE, bad=True)
            )
            page = maintenance_wire.decode_blobs(frame.body)
            for row in page:
                if self._is_young(row.stamp):
                    young.add(row.blob)
                else:
                    candidate = candidates.setdefault(row.blob, _Candidate([]))
                    if target.device not in candidate.devices:
                        candidate.devices.append(target.device)
            count += len(page)
            if len(page) < BLOBS_PAGE:
                return None
            after = page[-1].blob + bytes((page[-1].fragment,))
            if count >= limit:
                return self._sort_key(page[-1].blob)
            await self._throttle.spend(0)

    def _is_young(self, stamp: int) -> bool:
        """Return True if a blob is so recent that its upload may still commit."""
        return stamp >= self._generation - 1

    def _sort_key(self, blob: bytes) -> SortKey:
        return self._cluster.epoch.partition(blob), blob

    # -- Marking ----------------------------------------------------------------------------------

    async def _exclude_referenced(self, candidates: dict[bytes, _Candidate]) -> None:
        """Remove from the candidates every blob that a record references.

        Raises:
            Corrupt: A record cannot be decoded.
        """
        for target in self._targets.values():
            for replaced in (False, True):
                async for page in self._references(target, replaced=replaced):
                    for row in page:
                        await _exclude_blobs_of(candidates, row.meta)

    async def _references(
        self, target: Target, *, replaced: bool
    ) -> AsyncIterator[list[maintenance_wire.ReferencingRecord]]:
        after = b""
        while True:
            call = maintenance_wire.ReferencesCall(self._generation, replaced, after)
            frame = await self._call(target, wire.REFERENCES, call)
            page = maintenance_wire.decode_references(frame.body)
            yield page.rows
            await self._throttle.spend(sum(len(row.meta) for row in page.rows) + META_BYTES)
            after = page.after
            if not after:
                return

    # -- Dropping ---------------------------------------------------------------------------------

    async def _drop(self, orphans: dict[bytes, _Candidate]) -> None:
        """Drop the orphans from each device, unless they were touched since the listing."""
        await self._check_ring_unchanged()
        by_device: dict[int, list[bytes]] = {}
        for blob, candidate in orphans.items():
            for device in candidate.devices:
                by_device.setdefault(device, []).append(blob)
        below = self._drop_below()
        if below is None:
            return
        for device, blobs in by_device.items():
            for start in range(0, len(blobs), DROP_IDS):
                call = wire.DropBlobs(blobs[start : start + DROP_IDS], below)
                await self._call(self._targets[device], wire.DROP_BLOBS, call)
        self.dropped += len(orphans)

    def _drop_below(self) -> int | None:
        """Return the stamp below which devices may drop orphans, or None in the first pass."""
        return self._generation - 1 or None

    async def _check_ring_unchanged(self) -> None:
        """Check that every device still has the ring that the pass began with."""
        for target in self._targets.values():
            await self._call(target, wire.GENERATION)


def _unfinished_generation(states: Collection[maintenance_wire.GenerationState]) -> int | None:
    """Return the generation of a pass that can be resumed, or None.

    Each device that has reached that generation must still be able to list the records that it held
    when the generation began.
    """
    number = max(state.number for state in states)
    is_intact = all(state.complete for state in states if state.number == number)
    return number if number and is_intact else None


async def _exclude_blobs_of(candidates: dict[bytes, _Candidate], meta: bytes) -> None:
    for number, extent in enumerate(names.blobs_of(meta), 1):
        candidates.pop(extent.blob, None)
        if number % REFERENCES_PER_YIELD == 0:
            await asyncio.sleep(0)
