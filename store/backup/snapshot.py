"""A snapshot of the whole ring, which equals its state after a power failure.

All reachable devices pause before the first one takes its snapshot. The snapshot therefore has
every write that was acknowledged before that moment, and no write that began after it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

from core.ballot import BALLOT_BYTES, ZERO, is_on_all_replicas, is_reached
from core.errors import Unavailable
from core.rpc.frame import Frame
from objectd import snapshot_wire, wire
from objectd.snapshot_wire import Body, RangeState, SnapshotCall
from store.availability import is_fully_available
from store.cluster import Cluster, Target

PROBE_TIMEOUT_S = 3.0
PAUSE_TIMEOUT_S = snapshot_wire.PAUSE_MAX_S / 2
CALL_TIMEOUT_S = 60.0
RENEW_S = snapshot_wire.LEASE_S / 8
NO_ROWS = bytes(16)  # The digest of an empty range.

Row = tuple[bytes, bytes]  # The index key of a register, and its `snapshot_wire.STATE`.


class SnapshotLost(Unavailable):
    """Too few devices hold the snapshot. A backup can continue with a new one."""

    def __init__(self) -> None:
        super().__init__(
            "SnapshotLost",
            "storage devices are down, slow, nearly full or not upgraded: see `ringstack doctor`",
        )


class SnapshotRange(NamedTuple):
    """An index range. `digest` is empty unless a majority of its replicas has identical rows."""

    range_id: bytes
    stage: int
    digest: bytes


class RingSnapshot:
    """The client of one snapshot. Every method may raise SnapshotLost."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.placement = cluster.placement
        self._id = cluster.env.random_bytes(16)
        self._holders: set[int] = set()
        self._states: dict[bytes, dict[int, RangeState]] = defaultdict(dict)

    @contextlib.asynccontextmanager
    async def held(self, while_paused: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Take the snapshot, and keep it until the block ends.

        `while_paused` runs at the moment of the snapshot. All storage requests wait for it.
        """
        renewal = asyncio.create_task(self._renew_forever())
        try:
            await self._take(while_paused)
            yield
        finally:
            renewal.cancel()
            await self._call_all(snapshot_wire.RELEASE, self.placement.targets, PROBE_TIMEOUT_S)

    async def _take(self, while_paused: Callable[[], Awaitable[None]]) -> None:
        # Without the probe, a hung device would prolong the pause of the others.
        probes = await self._call_all(snapshot_wire.RENEW, self.placement.targets, PROBE_TIMEOUT_S)
        ready = [device for device, frame in probes.items() if frame.status == wire.ABSENT]
        paused = _granted(await self._call_all(snapshot_wire.PAUSE, ready, PAUSE_TIMEOUT_S))
        await while_paused()
        taken = await self._call_all(snapshot_wire.TAKE, paused, PROBE_TIMEOUT_S)
        number = self.placement.epoch.number
        self._holders = {device for device in _granted(taken) if taken[device].epoch == number}
        await asyncio.gather(*map(self._list_ranges, sorted(self._holders)))
        if not self._covers_ring():
            raise SnapshotLost

    def _covers_ring(self) -> bool:
        """Return True if no range can be missing from the listings of the holders."""
        return is_fully_available(self.placement.epoch, self._holders)

    async def _renew_forever(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            await self._call_all(snapshot_wire.RENEW, self.placement.targets, RENEW_S)

    async def require_all_devices(self) -> None:
        """Raise SnapshotLost unless data that cannot be read was already lost at the snapshot."""
        replies = await self._call_all(snapshot_wire.RENEW, sorted(self._holders), CALL_TIMEOUT_S)
        if {*self.placement.targets, *self.cluster.placement.targets} - set(_granted(replies)):
            raise SnapshotLost

    async def _call_all(
        self, operation: int, devices: Iterable[int], timeout_s: float
    ) -> dict[int, Frame]:
        head, replies = wire.encode(SnapshotCall(self._id)), {}

        async def call(target: Target) -> None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    replies[target.device] = await target.link.request(
                        operation, target.device, head
                    )

        await asyncio.gather(*(call(self.placement.targets[device]) for device in devices))
        return replies

    async def _fetch(self, device: int, operation: int, call: SnapshotCall) -> bytes | None:
        """Return the body of a reply. After a failure, return None and stop using the device."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CALL_TIMEOUT_S):
                link = self.placement.targets[device].link
                frame = await link.request(operation, device, wire.encode(call))
            if frame.status == wire.OK:
                return bytes(frame.body)
        self._holders.discard(device)
        return None

    # -- Ranges -----------------------------------------------------------------------------------

    async def _list_ranges(self, device: int) -> None:
        call = SnapshotCall(self._id)
        while body := await self._fetch(device, snapshot_wire.RANGES, call):
            if not (states := snapshot_wire.decode_ranges(body)):
                return
            for state in states:
                self._states[state.range_id][device] = state
            call = SnapshotCall(self._id, after=states[-1].range_id)

    def _replicas(self, range_id: bytes) -> dict[int, RangeState]:
        """Return the state of a range on each replica that still holds the snapshot, by device."""
        stored, empty = self._states.get(range_id, {}), RangeState(range_id, NO_ROWS, 0, ZERO)
        targets, majority, _ = self.placement.index_replicas(range_id)
        states = {target.device: stored.get(target.device, empty) for target in targets}
        # A device that was restored from an older copy may hold records that were deleted since.
        floors = [state.floor for state in states.values() if len(majority.sets) == 1]
        floor = max(filter(is_on_all_replicas, floors), default=ZERO)
        return {
            device: state
            for device, state in states.items()
            if device in self._holders and is_reached(floor, state.floor)
        }

    def _quorum(self, range_id: bytes) -> dict[int, RangeState]:
        """Return a majority of the replicas, and prefer replicas that have identical rows."""
        replicas = self._replicas(range_id)
        digests = [state.digest for state in replicas.values()]
        targets, majority, _ = self.placement.index_replicas(range_id)
        quorum = {}
        for device in sorted(replicas, key=lambda device: -digests.count(replicas[device].digest)):
            quorum[device] = replicas[device]
            if majority.is_met_by([p for p, each in enumerate(targets) if each.device in quorum]):
                return quorum
        raise SnapshotLost

    def ranges(self) -> list[SnapshotRange]:
        """Return the ranges that have registers, except those that a split or merge has retired."""
        ranges = []
        for range_id, stored in sorted(self._states.items()):
            if any(state.stage == wire.RETIRED_STAGE for state in stored.values()):
                continue
            states = self._quorum(range_id).values()
            if (digests := {state.digest for state in states}) != {NO_ROWS}:
                digest = digests.pop() if len(digests) == 1 else b""
                ranges.append(SnapshotRange(range_id, max(each.stage for each in states), digest))
        return ranges

    # -- Registers --------------------------------------------------------------------------------

    async def scan(self, range_id: bytes, first: bytes = b"") -> AsyncIterator[list[Row]]:
        """Yield the row with the highest ballot on a majority for each name, without tombstones."""
        start: bytes | None = first
        while start is not None:
            # Replicas with the same digest have the same rows, so one of them is enough.
            devices = {state.digest: device for device, state in self._quorum(range_id).items()}
            call = SnapshotCall(self._id, range_id, start)
            bodies = await asyncio.gather(
                *(self._fetch(device, snapshot_wire.SCAN, call) for device in devices.values())
            )
            if None not in bodies:
                rows, last = _merge([snapshot_wire.decode_scan(body) for body in bodies if body])
                yield [row for row in rows if not row[1][BALLOT_BYTES] & wire.TOMBSTONE]
                start = None if last is None else last + b"\0"

    async def read(self, range_id: bytes, rows: Sequence[tuple[Row, bool]]) -> dict[bytes, Body]:
        """Return the bodies of scanned rows by key, except those that are damaged on all replicas.

        Each row comes with True if its inline data is needed. There may be up to 1,024 rows.
        """
        bodies: dict[bytes, Body] = {}
        for device in self._replicas(range_id):
            keys = [
                (key, state[:BALLOT_BYTES], with_inline)
                for (key, state), with_inline in rows
                if key not in bodies
            ]
            while keys:
                call = SnapshotCall(self._id, range_id, keys=keys)
                if (reply := await self._fetch(device, snapshot_wire.READ, call)) is None:
                    break
                read = snapshot_wire.decode_bodies(reply)
                bodies.update((key[0], body) for key, body in zip(keys, read, strict=False) if body)
                del keys[: len(read)]
        if len(bodies) < len(rows):
            await self.require_all_devices()
        return bodies


def _granted(replies: dict[int, Frame]) -> list[int]:
    return [device for device, frame in replies.items() if frame.status == wire.OK]


def _merge(pages: list[snapshot_wire.Scan]) -> tuple[Iterable[Row], bytes | None]:
    """Merge pages up to the earliest end of a truncated one, and also return that end."""
    if len(pages) == 1:
        return pages[0].states.items(), pages[0].last
    last = min((page.last for page in pages if page.last is not None), default=None)
    # A state starts with its ballot, so the highest ballot of each key sorts last.
    highest = dict(sorted(row for page in pages for row in page.states.items()))
    return (row for row in highest.items() if last is None or row[0] <= last), last
