"""Blob storage on the ring: quorum writes with handoff, and hedged reads.

A blob is written once under a new random ID. A read tries one replica, then the next if that one
fails, is missing, is corrupt or is slow. Bytes that fail their checksums are never returned.
Recently slow devices are read last, and are not sent data that would only queue in this process's
memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from core import checksum
from core.env import Buffer, Env
from core.errors import Full, RingstackError, Unavailable
from core.rpc.frame import Frame
from objectd import maintenance_wire, wire
from ring.policy import Policy
from store.blob.batch_read import TIMEOUT_S as BATCH_TIMEOUT_S
from store.blob.batch_read import ByteRange, ReadSource, read_byte_ranges
from store.blob.erasure import codec_of
from store.blob.erasure_read import CodedReader, preference_key
from store.blob.hedged_read import HedgedRead, hedge_delay_s
from store.blob.local_read import LocalPiece, LocalPieces
from store.blob.quorum import BlobWrite, Send
from store.blob.touch import touch
from store.cluster import Cluster, Target
from store.device_health import DeviceHealth
from store.layout import Layout, layout_of
from store.record import Extent
from store.shared_memory import SharedBuffer

WRITE_HEDGE_S = 1.0  # A slower write is also sent to a handoff.
# The last missing piece also goes to a handoff if it takes this long and twice as long as the
# others.
LAST_PIECE_HEDGE_S = 0.2
WRITE_TIMEOUT_S = 15.0
READ_WINDOW_BYTES = 1024 * 1024  # Size of one read request for a replicated blob.
DIRECT_BYTES_MIN = 64 * 1024  # A shorter part of a blob is first read through objectd.
OFFLOAD_BYTES = 256 * 1024
NO_OWNER = bytes(wire.RANGE_BYTES)
BYTE_RANGES_PER_YIELD = 32  # Ranges read before yielding to the event loop.
DROP_IDS_MAX = 10_000  # Per call.
# Up to this cluster size, a drop goes to every device, including handoffs.
DROP_EVERYWHERE_MAX = 16


class WrittenBlob(NamedTuple):
    """A durable blob. `stamp` is the lowest garbage collection generation among its devices."""

    extent: Extent
    stamp: int


class Blobs:
    """Blob client of one process.

    With `keep_cached`, each machine keeps the replica that it reads first in its page cache.
    """

    def __init__(self, cluster: Cluster, *, keep_cached: bool = False) -> None:
        self._keep_cached = keep_cached
        self._cluster = cluster
        self._env: Env = cluster.env
        self._health = DeviceHealth()
        self._hedge_s = hedge_delay_s(cluster)
        self._coded = CodedReader(cluster, self._health)
        self._local = LocalPieces(cluster)

    # -- Writing ----------------------------------------------------------------------------------

    async def write(
        self, policy: Policy, owner: bytes, stripe: bytes, blob: bytes = b""
    ) -> WrittenBlob:
        """Store a stripe durably under an unused blob ID, which is random by default.

        Raises:
            Full: The devices have no free space.
            Unavailable: Too few devices respond.
        """
        blob = blob or self._env.random_bytes(wire.BLOB_ID_BYTES)
        layout = layout_of(policy, len(stripe))
        primaries, handoffs = self._primaries_and_handoffs(policy, blob, layout)
        shared_buffer, cached = None, []
        if layout.coded:
            pieces = await self._fragments(policy, blob, owner, stripe)
        else:
            put = self._put_request(policy, blob, owner, layout.pieces[0], stripe, len(stripe))
            pieces = [(wire.encode(put), stripe)] * len(layout.pieces)
            shared_buffer = self._cluster.shared_buffers.acquire(
                put, stripe, [target.bulk for target in primaries]
            )
            if self._keep_cached:
                first, *others = _read_order(blob, primaries)
                cached = [first, *(target for target in others if not target.link.is_local)]
        state = BlobWrite(primaries, handoffs, layout.needed)
        executor = _WriteExecutor(state, pieces, shared_buffer, self._health)
        if cached:
            executor.keep_cached(cached, partial(self._on_cached, put))
        try:
            stamp = await executor.run()
        except BaseException:
            self.drop([(blob, policy.id)])  # Any pieces already stored are useless.
            raise
        self._cluster.observe_generation(stamp)
        return WrittenBlob(Extent(blob, policy.id, len(stripe), 0, len(stripe)), stamp)

    def _on_cached(self, put: wire.PutBlob, target: Target, frame: Frame) -> None:
        """Remember where a local device has stored the cached replica."""
        if len(frame.body) and target.link.is_local:
            location = msgspec.structs.replace(wire.decode_blob_location(frame.body), sums=put.sums)
            self._local.add((put.blob, put.fragment), target.device, location)

    async def touch(self, extents: Sequence[Extent]) -> int:
        """Stamp blobs with the current generation, so that garbage collection keeps them.

        Call this before another record references the blobs. Return the lowest stamp.

        Raises:
            Unavailable: Too few of their devices respond.
        """
        return await touch(self._cluster, extents) if extents else wire.NOTHING_NEW

    def _put_request(
        self, policy: Policy, blob: bytes, owner: bytes, piece: int, body: bytes, total: int
    ) -> wire.PutBlob:
        sums = checksum.block_sums(body)
        stamp = self._cluster.generation
        return wire.PutBlob(blob, piece, owner, total, sums, policy.id, stamp)

    async def _fragments(
        self, policy: Policy, blob: bytes, owner: bytes, stripe: bytes
    ) -> list[tuple[bytes, bytes]]:
        fragments = await self._encode(policy, stripe)
        return [
            (
                wire.encode(self._put_request(policy, blob, owner, number, fragment, len(stripe))),
                fragment,
            )
            for number, fragment in enumerate(fragments)
        ]

    async def _encode(self, policy: Policy, stripe: bytes) -> list[bytes]:
        codec = codec_of(policy)
        if len(stripe) > OFFLOAD_BYTES:
            return await self._env.offload(lambda: codec.encode(stripe))
        return codec.encode(stripe)

    async def copy_piece(
        self, extent: Extent, piece: int, sources: Sequence[Target], target: Target
    ) -> None:
        """Copy one piece of a blob to `target` from the first source with a valid copy.

        Raises:
            Corrupt: No copy verifies.
            Unavailable: Too few sources respond, or the target does not accept the piece.
            Full: The target has no free space.
        """
        head = wire.encode(wire.GetBlob(extent.blob, piece, 0, 1 << 40))
        frame = await HedgedRead(iter(sources), head, self._health, self._hedge_s).run()
        reply = wire.decode_blob_bytes(frame.head)
        self._cluster.observe_generation(
            reply.stamp
        )  # A copy must not appear older than its source.
        put = wire.PutBlob(
            extent.blob,
            piece,
            reply.owner,
            reply.total,
            reply.sums,
            extent.policy,
            self._cluster.generation,
        )
        await self._store_piece(target, wire.encode(put), frame.body)

    async def rebuild(self, extent: Extent, missing: Mapping[int, Target]) -> int:
        """Rebuild missing fragments from k others and return how many were stored.

        `missing` maps each fragment number to its target device.

        Raises:
            Corrupt: Too few fragments verify.
            Unavailable: Too few devices respond, or no target accepted its fragment.
        """
        policy = self._cluster.policies[extent.policy]
        available = await self._coded.fetch_fragments(policy, extent, last=missing)
        codec, numbers, total = codec_of(policy), sorted(missing), extent.blob_size
        fragments = await self._env.offload(lambda: codec.restore(available, total, numbers))
        writes = [
            self._store_piece(
                target,
                wire.encode(
                    self._put_request(
                        policy, extent.blob, NO_OWNER, number, fragments[number], total
                    )
                ),
                fragments[number],
            )
            for number, target in missing.items()
        ]
        results = await asyncio.gather(*writes, return_exceptions=True)
        failures = [result for result in results if result is not None]
        for failure in failures:
            if len(failures) == len(results) or not isinstance(failure, RingstackError):
                raise failure
        return len(results) - len(failures)

    @staticmethod
    async def _store_piece(target: Target, head: bytes, body: Buffer) -> None:
        """Store a piece on one device, or raise Full or Unavailable."""
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await target.bulk.writable()
                frame = await target.bulk.request(wire.PUT_BLOB, target.device, head, body)
        except TimeoutError:
            raise Unavailable("NotTaken", "a device did not accept a restored piece") from None
        if frame.status == wire.FULL:
            raise Full("InsufficientStorage", "a device has no free space for a restored piece")
        if frame.status != wire.OK:
            raise Unavailable("NotTaken", "a device did not accept a restored piece")

    def drop(self, blobs: Iterable[tuple[bytes, int]]) -> None:
        """Request deletion of blobs, given as (blob ID, policy ID) pairs.

        This is best effort. The garbage collection sweep removes any that remain.
        """
        for target, head in self._drop_requests(blobs):
            target.bulk.call(wire.DROP_BLOBS, target.device, head, b"", _ignore)

    def _drop_requests(self, blobs: Iterable[tuple[bytes, int]]) -> list[tuple[Target, bytes]]:
        by_device: dict[int, tuple[Target, list[bytes]]] = {}
        everywhere = self._cluster.targets
        for blob, policy_id in blobs:
            policy = self._cluster.policies[policy_id]
            targets: Iterable[Target] = everywhere
            if len(everywhere) > DROP_EVERYWHERE_MAX:
                targets = self._cluster.blob_targets(blob, policy)
            for target in targets:
                by_device.setdefault(target.device, (target, []))[1].append(blob)
        return [
            (target, wire.encode(wire.DropBlobs(ids[start : start + DROP_IDS_MAX])))
            for target, ids in by_device.values()
            for start in range(0, len(ids), DROP_IDS_MAX)
        ]

    # -- Reading ----------------------------------------------------------------------------------

    async def read(self, extent: Extent, start: int, length: int) -> bytes | memoryview:
        """Return the verified bytes [start, start+length) of an extent.

        Raises:
            Corrupt: No replica verifies.
            Unavailable: Too few replicas respond.
        """
        policy = self._cluster.policies[extent.policy]
        layout = layout_of(policy, extent.blob_size)
        if layout.coded:
            return await self._coded.read(policy, extent, extent.start + start, length)
        blob, piece, start = extent.blob, layout.pieces[0], extent.start + start
        data = self._local.read(blob, piece, start, length)
        if data is None and length >= min(DIRECT_BYTES_MIN, extent.blob_size):
            first = next(self._candidates(policy, blob, layout))
            data = await self._read_direct(first, (blob, piece), start, length)
        return (
            await self._read_replica(policy, blob, layout, start, length) if data is None else data
        )

    async def _read_direct(
        self, target: Target, key: tuple[bytes, int], start: int, length: int
    ) -> memoryview | None:
        """Read from a local device's file, or return None if the read must go through objectd."""
        if not target.link.is_local or self._cluster.background:
            return None
        try:
            return await self._local.fetch(target, key, start, length, self._hedge_s)
        except TimeoutError:
            self._health.mark_slow(target.device, asyncio.get_running_loop().time())
            return None

    def local_reader(self, extent: Extent) -> LocalPiece | None:
        """Return a full local replica of an extent, if its location is known.

        The extent must consist of one blob and start at offset 0.
        """
        is_eligible = extent.single and not extent.start
        return self._local.find(extent.blob, 0) if is_eligible else None

    async def read_byte_ranges(self, byte_ranges: Sequence[ByteRange]) -> list[Buffer | None]:
        """Read and verify small ranges of many blobs, with one call per device.

        A result is None if that range must be read individually.
        """
        results = await self._read_local_ranges(byte_ranges)
        missing = [number for number, data in enumerate(results) if data is None]
        answers = await self.read_from_devices([byte_ranges[number] for number in missing])
        for number, data in zip(missing, answers, strict=True):
            results[number] = data
        return results

    async def read_from_devices(
        self, byte_ranges: Sequence[ByteRange], timeout_s: float = BATCH_TIMEOUT_S
    ) -> list[bytes | None]:
        """Do the same as `read_byte_ranges` for blobs that will not be read again."""

        def copy_of(extent: Extent) -> ReadSource | None:
            policy = self._cluster.policies[extent.policy]
            layout = layout_of(policy, extent.blob_size)
            if layout.coded:
                return None
            return ReadSource(next(self._candidates(policy, extent.blob, layout)), layout.pieces[0])

        def late(target: Target) -> None:
            self._health.mark_slow(target.device, asyncio.get_running_loop().time())

        return await read_byte_ranges(byte_ranges, copy_of, late, timeout_s)

    async def _read_local_ranges(self, byte_ranges: Sequence[ByteRange]) -> list[Buffer | None]:
        """Read the ranges that are available locally, with None for the others."""
        results: list[Buffer | None] = []
        policies = self._cluster.policies
        replicated_layouts = {
            candidate.id: layout_of(candidate, 0)
            for candidate in policies.values()
            if candidate.kind == "replicated"
        }
        for number, (extent, start, length) in enumerate(byte_ranges, 1):
            policy = policies[extent.policy]
            layout = replicated_layouts.get(policy.id) or layout_of(policy, extent.blob_size)
            results.append(
                None
                if layout.coded  # An erasure-coded fragment is not the plain data.
                else self._read_local(policy, extent.blob, layout, extent.start + start, length)
            )
            if number % BYTE_RANGES_PER_YIELD == 0:
                await asyncio.sleep(0)
        return results

    def _read_local(
        self, policy: Policy, blob: bytes, layout: Layout, start: int, length: int
    ) -> memoryview | None:
        """Read a byte range directly from a replica's file on this machine, or return None.

        Each miss is recorded. After the second miss, the file's location is requested for later
        reads.
        """
        piece = layout.pieces[0]
        data = self._local.read(blob, piece, start, length)
        if data is None:
            self._local.record_remote_read(blob, piece, self._candidates(policy, blob, layout))
        return data

    async def _read_replica(
        self, policy: Policy, blob: bytes, layout: Layout, start: int, length: int
    ) -> bytes | memoryview:
        self._local.record_remote_read(
            blob, layout.pieces[0], self._candidates(policy, blob, layout)
        )
        head = wire.encode(wire.GetBlob(blob, layout.pieces[0], start, length))
        frame = await HedgedRead(
            self._candidates(policy, blob, layout), head, self._health, self._hedge_s
        ).run()
        reply = wire.decode_blob_bytes(frame.head)
        skip = start - reply.start
        return memoryview(frame.body)[skip : skip + length]

    def _candidates(self, policy: Policy, blob: bytes, layout: Layout) -> Iterator[Target]:
        """Yield replicas to read, connected primaries first, spreading load by blob ID."""
        primaries, handoffs = self._primaries_and_handoffs(policy, blob, layout)
        yield from sorted(_read_order(blob, primaries), key=partial(preference_key, self._health))
        yield from handoffs

    def _primaries_and_handoffs(
        self, policy: Policy, blob: bytes, layout: Layout
    ) -> tuple[tuple[Target, ...], Iterator[Target]]:
        """Return a blob's primary devices and the handoffs to use if one of them fails."""
        devices = self._cluster.blob_targets(blob, policy)
        primaries, rest = devices[: len(layout.pieces)], devices[len(layout.pieces) :]
        return primaries, itertools.chain(rest, self._cluster.blob_handoffs(blob, policy))

    def window_bytes(self, extent: Extent) -> int:
        """Return the read size for an extent. An erasure-coded stripe is read whole."""
        policy = self._cluster.policies[extent.policy]
        coded = layout_of(policy, extent.blob_size).coded
        return extent.length if coded else READ_WINDOW_BYTES


def _read_order(blob: bytes, primaries: tuple[Target, ...]) -> list[Target]:
    """Return a blob's primary devices in the order in which this machine's readers try them.

    Local devices come first, and the blob's ID spreads the load among equally near devices.
    """
    rotation = blob[0] % len(primaries)
    rotated = primaries[rotation:] + primaries[:rotation]
    return sorted(rotated, key=lambda target: not target.link.is_local)


class _WriteExecutor:
    """Executor of a `BlobWrite`. It keeps sending the remaining pieces after the quorum.

    The waiting caller creates the error on failure. An exception stored here would reference the
    whole body through its frames, and keep it in memory until the next garbage collection.
    """

    def __init__(
        self,
        state: BlobWrite[Target],
        pieces: list[tuple[bytes, bytes]],
        shared_buffer: SharedBuffer | None,
        health: DeviceHealth,
    ) -> None:
        self._state = state
        self._pieces = pieces
        self._shared_buffer = shared_buffer  # Shared buffer with the data common to all pieces.
        self._health = health
        self._loop = asyncio.get_running_loop()
        # True once enough pieces are durable.
        self._future: asyncio.Future[bool] = self._loop.create_future()
        self._tasks: set[asyncio.Task[None]] = set()
        self._began_s = self._loop.time()
        self._slow_timers: dict[Send[Target], asyncio.TimerHandle] = {}
        self._last_piece_timer: asyncio.TimerHandle | None = None
        self._stamp = wire.NOTHING_NEW
        self._cached: Sequence[Target] = ()
        self._on_cached: Callable[[Target, Frame], None] = _ignore

    def keep_cached(
        self, targets: Sequence[Target], on_stored: Callable[[Target, Frame], None]
    ) -> None:
        """Request that devices keep their pieces in the page cache, and pass on their responses."""
        self._cached, self._on_cached = targets, on_stored

    async def run(self) -> int:
        """Wait until enough pieces are durable; return their devices' lowest generation."""
        timer = self._loop.call_later(WRITE_TIMEOUT_S, self._expire)
        for send in self._state.start():
            self._send(send)
        try:
            if not await self._future:
                raise _no_quorum(full=self._state.full)
            return self._stamp
        finally:
            timer.cancel()
            if self._last_piece_timer is not None:
                self._last_piece_timer.cancel()

    def _send(self, send: Send[Target]) -> None:
        # There are few pieces. With one task each, a congested link does not delay the others.
        task = self._loop.create_task(self._send_piece(send))
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        error = None if self._future.done() or task.cancelled() else task.exception()
        if error is not None:
            # This is a bug in this process, so report it to the caller immediately.
            self._future.set_exception(error)
        if self._shared_buffer is not None and not self._tasks:
            self._shared_buffer.end()
            self._shared_buffer = None

    async def _send_piece(self, send: Send[Target]) -> None:
        device = send.device.device
        if self._health.full(device, self._loop.time()):
            other = self._state.skip_to_handoff(send.piece)
            if other is not None:
                self._send(other)
                return
        status = await self._put_piece(send) if await self._may_send(send) else wire.FAILED
        if status == wire.OK:
            self._state.stored(send.piece)
        else:
            if status == wire.FULL:
                self._health.mark_full(device, self._loop.time())
            following = self._state.failed(send.piece, full=status == wire.FULL)
            if following is not None:
                self._send(following)
        self._finish_if_decided()

    async def _may_send(self, send: Send[Target]) -> bool:
        """Wait until the device's link has capacity, or return False to skip the device.

        A slow device gets a longer wait only while the write lacks its quorum, because the body is
        in memory then anyway. After the quorum, waiting would make pieces accumulate in memory.
        """
        device, bulk = send.device.device, send.device.bulk
        if not bulk.congested:
            return True
        if self._health.slow(device, self._loop.time()):
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WRITE_HEDGE_S):
                await bulk.writable()
            return True
        self._health.mark_slow(device, self._loop.time())
        if self._state.done:
            return False
        self._send_hedge(send)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await bulk.writable()
            return True
        return False

    def _send_hedge(self, send: Send[Target]) -> None:
        other = self._state.slow(send.piece)
        if other is not None:
            self._send(other)

    async def _put_piece(self, send: Send[Target]) -> int:
        device, _, bulk = send.device
        is_cached = send.device in self._cached
        operation = wire.PUT_CACHED_BLOB if is_cached else wire.PUT_BLOB
        self._slow_timers[send] = self._loop.call_later(WRITE_HEDGE_S, self._send_hedge, send)
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                frame = (
                    await self._shared_buffer.send_put(bulk, device, operation)
                    if self._shared_buffer
                    else None
                )
                if frame is None:
                    frame = await bulk.request(operation, device, *self._pieces[send.piece])
            if is_cached and frame.status == wire.OK:
                self._on_cached(send.device, frame)
            if frame.status == wire.OK and not self._future.done():
                self._stamp = min(self._stamp, maintenance_wire.decode_count(frame.head))
            return frame.status
        except TimeoutError:
            return wire.FAILED
        finally:
            self._slow_timers.pop(send).cancel()

    def _finish_if_decided(self) -> None:
        if self._future.done():
            return
        if self._state.done or self._state.cannot_succeed:
            self._future.set_result(self._state.done)
        elif self._state.needs_last_piece and self._last_piece_timer is None:
            waited_s = self._loop.time() - self._began_s
            self._last_piece_timer = self._loop.call_later(
                max(LAST_PIECE_HEDGE_S - waited_s, waited_s), self._hedge_outstanding
            )

    def _hedge_outstanding(self) -> None:
        """Send outstanding pieces to handoffs, because one device is delaying the write."""
        for send, slow in list(self._slow_timers.items()):
            slow.cancel()
            self._health.mark_slow(send.device.device, self._loop.time())
            self._send_hedge(send)

    def _expire(self) -> None:
        if not self._future.done():
            self._future.set_result(False)


def _no_quorum(*, full: bool) -> Exception:
    if full:
        return Full("InsufficientStorage", "the devices have no free space for this data")
    return Unavailable(
        "NoQuorum", "too few storage devices are responding to store this data durably"
    )


def _ignore(*_: object) -> None:
    """Discard a response."""
