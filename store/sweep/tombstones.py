"""Reclamation of expired tombstones.

Each range takes four steps, and all of its replicas must respond to each:

- List the tombstones.
- Raise the range's tombstone *floor* to the highest of them. Nothing at or below it is promised or
  accepted afterwards.
- Query which replicas hold exactly these tombstones.
- Delete on all replicas the tombstones that all of them hold.

Requests in flight when the floor rose are rejected, and no replica holds anything older, so deleted
data cannot reappear. Clocks only decide which tombstones are worth reclaiming. Any number of
coordinators may run concurrently or crash.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from core.ballot import clock_of, mark_on_all_replicas
from core.errors import RingstackError, Unavailable
from core.limits import LINEAGE_WINDOW_US
from objectd import maintenance_wire, wire
from store.cluster import Cluster, Target
from store.repair.peers import call_for_body, call_with_timeout, newest_common_floor
from store.repair.throttle import Throttle

log = logging.getLogger("ringstack.sweep")

RANGES_PAGE = 500
NAMES_PER_CALL = 500  # A call's header must fit in one frame.
# No proposer checks for its own earlier write after this long.
OLDER_THAN_US = 10 * LINEAGE_WINDOW_US
MAX_BALLOT = b"\xff" * 16
NAME_BYTES = 64  # Throttle cost of one name.

Name = tuple[bytes, bytes]


class ReclaimResult(NamedTuple):
    """Result of one pass. `complete` means that all replicas of all ranges responded."""

    names: int
    complete: bool


class TombstoneSweep:
    """Coordinator of tombstone reclamation."""

    def __init__(
        self, cluster: Cluster, throttle: Throttle, *, older_than_us: int = OLDER_THAN_US
    ) -> None:
        self._cluster = cluster
        self._throttle = throttle
        self._older_than_us = older_than_us
        self._reclaimed_count = 0

    async def run_pass(self) -> ReclaimResult:
        """Reclaim the old tombstones of every range, visiting each once via its first replica."""
        self._reclaimed_count = 0
        complete = True
        for device in self._cluster.targets:
            try:
                complete = await self._sweep_device(device) and complete
            except RingstackError as error:
                log.debug(
                    "listing the ranges of device %d failed: %s", device.device, error.message
                )
                complete = False
        return ReclaimResult(self._reclaimed_count, complete)

    async def _sweep_device(self, device: Target) -> bool:
        after, complete = b"", True
        while True:
            head = wire.encode(maintenance_wire.RangesCall(after, RANGES_PAGE))
            page = maintenance_wire.decode_ranges(
                await call_for_body(device.link, wire.RANGES, device.device, head)
            )
            range_ids = [
                row.range_id for row in page if self._first_replica(row.range_id) == device.device
            ]
            for range_id in await self._with_tombstones(device, range_ids):
                try:
                    await self._sweep_range(range_id)
                except RingstackError as error:
                    log.debug(
                        "reclaiming the tombstones of range %s failed: %s",
                        range_id.hex(),
                        error.message,
                    )
                    complete = False
            if len(page) < RANGES_PAGE:
                return complete
            after = page[-1].range_id

    def _first_replica(self, range_id: bytes) -> int:
        return self._cluster.index_replicas(range_id).targets[0].device

    async def _with_tombstones(self, device: Target, ranges: list[bytes]) -> list[bytes]:
        if not ranges:
            return []
        stats = await self._stats(device, ranges)
        return [
            range_id
            for range_id, row in zip(ranges, stats, strict=True)
            if row.stored_count > row.count
        ]

    @staticmethod
    async def _stats(device: Target, ranges: list[bytes]) -> list[wire.RangeStats]:
        head = wire.encode(wire.StatsCall(ranges, [wire.ANY_CONFIG] * len(ranges)))
        return wire.decode_stats(await call_for_body(device.link, wire.STATS, device.device, head))

    async def _sweep_range(self, range_id: bytes) -> None:
        """Reclaim one range's old tombstones. Raise Unavailable if a replica is down."""
        targets, majority, config = self._cluster.index_replicas(range_id)
        if len(majority.sets) > 1:
            raise Unavailable("Moving", "the range is moving to other replicas")
        call = wire.StatsCall([range_id], [config])
        stats_by_device = await self._call_all(targets, wire.STATS, call, wire.decode_stats)
        floors = [row.floor for rows in stats_by_device.values() for row in rows]
        floor, common_floor = min(floors), newest_common_floor(floors)
        after = b""
        while True:
            head = wire.encode(maintenance_wire.TombstonesCall(range_id, config, after, MAX_BALLOT))
            page = maintenance_wire.decode_tombstones(
                await call_replica(targets[0], wire.TOMBSTONES, head)
            )
            names = self._old_enough(page.rows)
            if names:
                highest = max(ballot for _, ballot in names)
                if highest > floor:
                    await self._raise_floor(
                        targets, maintenance_wire.Floor(range_id, config, highest, common_floor)
                    )
                    floor = highest
                reached_floor = mark_on_all_replicas(highest)
                await self._reclaim(
                    targets, maintenance_wire.RowsCall(range_id, config, names, reached_floor)
                )
            if not page.after:
                return
            after = page.after

    def _old_enough(self, names: Sequence[Name]) -> list[Name]:
        """Return the tombstones that are so old that no retrying proposer can still need them.

        Age is normally measured by the wall clock. A ballot can be dated in the future if its
        proposer had seen ballots from a fast clock. The age of such a tombstone is measured by the
        hybrid clock, from the first pass that encounters it.
        """
        clock, wall_us = self._cluster.clock, self._cluster.env.wall_us()
        clock.observe(max((clock_of(ballot) for _, ballot in names), default=0))
        ahead_us = clock.now_us() - self._older_than_us

        def old(created_us: int) -> bool:
            return created_us <= (
                ahead_us if created_us > wall_us else wall_us - self._older_than_us
            )

        return [(name, ballot) for name, ballot in names if old(clock_of(ballot))]

    async def _raise_floor(self, targets: Sequence[Target], call: maintenance_wire.Floor) -> None:
        await self._call_all(targets, wire.FLOOR, call, bytes)

    async def _reclaim(self, targets: Sequence[Target], call: maintenance_wire.RowsCall) -> None:
        for start in range(0, len(call.rows), NAMES_PER_CALL):
            names = call.rows[start : start + NAMES_PER_CALL]
            part = msgspec.structs.replace(call, rows=names)
            presence_by_device = await self._call_all(
                targets, wire.HOLDS, part, maintenance_wire.decode_have
            )
            everywhere = [
                name
                for position, name in enumerate(names)
                if all(presence[position] for presence in presence_by_device.values())
            ]
            await self._throttle.spend(NAME_BYTES * len(names))
            if everywhere:
                part = msgspec.structs.replace(call, rows=everywhere)
                done = await self._call_all(
                    targets, wire.RECLAIM, part, maintenance_wire.decode_count
                )
                self._reclaimed_count += max(done.values())

    async def _call_all(
        self,
        targets: Sequence[Target],
        operation: int,
        call: msgspec.Struct,
        decode: Callable[[bytes | memoryview], Any],
    ) -> dict[int, Any]:
        """Call all replicas and return their decoded responses by device.

        Raises:
            Unavailable: A replica does not respond.
        """
        head = wire.encode(call)
        answers = await asyncio.gather(
            *(call_replica(target, operation, head) for target in targets), return_exceptions=True
        )
        decoded = {}
        for target, answer in zip(targets, answers, strict=True):
            if isinstance(answer, BaseException):
                raise answer
            decoded[target.device] = decode(answer)
        return decoded


async def call_replica(target: Target, operation: int, head: bytes) -> bytes | memoryview:
    """Call a replica and return the response body.

    Raises:
        Unavailable: The replica does not respond, or the range has moved.
    """
    frame = await call_with_timeout(target.link, operation, target.device, head)
    if frame.status != wire.OK:
        raise Unavailable("NoAnswer", f"device {target.device} returned status {frame.status}")
    return frame.body
