"""RPC handlers that store, read and drop blob fragments.

Before data is sent, it is verified against its checksums and the requested blob ID.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from core.checksum import blocks_around, sums_match
from core.decoding import DECODE_ERRORS
from core.env import Buffer, Env
from core.errors import Corrupt
from core.limits import FRAME_BYTES_MAX, SUM_BLOCK_BYTES
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index.interface import BAD_ROW
from objectd.index.rows import BlobRow
from objectd.log import record as records
from objectd.rpc.shared_memory import SharedMemoryCache

log = logging.getLogger("ringstack.objectd")

LARGE_READ_BYTES = 256 * 1024  # Larger reads never block the event loop, even if cached.
BYTE_RANGES_PER_YIELD = 16  # Byte ranges read before yielding to other tasks.

Spawn = Callable[[Coroutine[Any, Any, None]], None]


class BlobCalls:
    """Handlers for blob calls.

    `spawn` runs coroutines that wait for the disk, and `epoch` returns the ring epoch in force.
    """

    def __init__(self, env: Env, spawn: Spawn, epoch: Callable[[], int]) -> None:
        self._shared_memory = SharedMemoryCache(env)
        self._spawn = spawn
        self._epoch = epoch
        self.operations = {
            wire.PUT_BLOB: self._put_blob,
            wire.PUT_CACHED_BLOB: self._put_blob,
            wire.GET_BLOB: self._get_blob,
            wire.GET_BYTE_RANGES: self._get_byte_ranges,
            wire.LOCATE_BLOB: self._locate_blob,
            wire.DROP_BLOBS: self._drop_blobs,
            wire.DROP_PIECES: self._drop_pieces,
        }

    def _put_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_put_blob(call.head)
        body: Buffer | None = call.body
        if message.memory:
            body = self._shared_memory.body(connection, message.memory, message.total)
        if body is None:
            connection.reply(call, wire.NO_SHARED_MEMORY)
            return
        if not sums_match(body, message.sums):
            connection.reply(call, wire.CORRUPT)
            return
        if not device.has_space_for(len(body)):
            connection.reply(call, wire.FULL)
            return
        stamp = wire.encode(max(message.stamp, device.generation.number))
        cached = call.operation == wire.PUT_CACHED_BLOB

        def written(error: OSError | None) -> None:
            location = _encode_location(device, message) if cached and error is None else b""
            connection.reply(call, status_of(error), stamp, location)

        device.write_blob(message, body, written, cached=cached)

    def _get_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_get_blob(call.head)
        self._spawn_call(
            device, connection, call, self._send_blob(device, connection, call, message)
        )

    def _spawn_call(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        handler: Coroutine[Any, Any, None],
    ) -> None:
        """Handle a call in the background, and fail it if the index is damaged."""

        async def run_call() -> None:
            try:
                await handler
            except Corrupt as error:
                if error.code != BAD_ROW:
                    raise
                device.on_index_corrupt(error)
                connection.reply(call, wire.FAILED)

        self._spawn(run_call())

    async def _send_blob(
        self, device: Device, connection: ServerConnection, call: Frame, message: wire.GetBlob
    ) -> None:
        """Read, verify and send the requested blocks with their checksums."""
        # A peer that does not read must not fill this process's memory.
        await connection.writable()
        while True:
            row = device.blob(message.blob, message.fragment)
            if row is None:
                connection.reply(call, wire.ABSENT)
                return
            try:
                blob_part = await self._read_blob(device, message, row)
                break
            except (OSError, Corrupt, *DECODE_ERRORS) as error:
                if device.blob(message.blob, message.fragment) != row:
                    continue  # Compaction moved the record meanwhile.
                if not isinstance(error, OSError) or device.damage.record_read_error(
                    error
                ):  # Mark the fragment as damaged, so that repair replaces it.
                    device.damage.report_piece(message.blob + bytes((message.fragment,)), row)
                    connection.reply(call, wire.CORRUPT)
                else:
                    log.error("a blob cannot be read from %s: %s", device.identity.name, error)
                    connection.reply(call, wire.FAILED)
                return
        head, data = blob_part
        connection.reply(call, wire.OK, wire.encode(head), data)

    async def _read_blob(
        self, device: Device, message: wire.GetBlob, row: BlobRow
    ) -> tuple[wire.BlobBytes, bytes]:
        """Read the whole blocks that cover the requested bytes.

        Raise Corrupt if they do not verify as part of this blob.
        """
        blob_head = await self._read_head(device, message.blob, message.fragment, row)
        start, end, sums = blocks_around(
            row.body_bytes, blob_head.sums, message.start, message.start + message.length
        )
        data = await self._read_bytes(
            device, row.position.segment, row.body_offset + start, max(0, end - start)
        )
        if not sums_match(data, sums):
            raise Corrupt("BadSums", "a blob failed verification")
        reply_head = wire.BlobBytes(
            start, row.body_bytes, blob_head.total, sums, blob_head.owner, row.stamp
        )
        return reply_head, data

    async def _read_head(
        self, device: Device, blob: bytes, fragment: int, row: BlobRow
    ) -> records.BlobHead:
        """Read a fragment's record head. Raise Corrupt if it belongs to another blob."""
        segment, offset, _ = row.position
        prefix = await self._read_bytes(device, segment, offset, row.body_offset - offset)
        key, head = records.check_prefix(prefix, records.decode_header(prefix))
        if key != blob + bytes((fragment,)):
            raise Corrupt("OtherBlob", "the index points at another blob")
        return records.decode_blob_head(head)

    def _locate_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_locate_blob(call.head)
        self._spawn_call(
            device, connection, call, self._send_location(device, connection, call, message)
        )

    async def _send_location(
        self, device: Device, connection: ServerConnection, call: Frame, message: wire.LocateBlob
    ) -> None:
        """Send the file location of a body to a reader that verifies the data.

        Reply ABSENT if there is no such location or it is unreliable.
        """
        row = device.blob(message.blob, message.fragment)
        path = "" if row is None else device.log.shared_path(row.position.segment)
        if row is None or not path:
            connection.reply(call, wire.ABSENT)
            return
        try:
            head = await self._read_head(device, message.blob, message.fragment, row)
        except (OSError, Corrupt, *DECODE_ERRORS):
            # A regular read will report the actual error.
            connection.reply(call, wire.ABSENT)
            return
        location = wire.BlobLocation(path, row.body_offset, row.body_bytes, head.sums)
        connection.reply(call, wire.OK, wire.encode(location))

    def _get_byte_ranges(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        byte_ranges = wire.decode_get_byte_ranges(call.head).byte_ranges
        if sum(length for _, _, _, length in byte_ranges) > FRAME_BYTES_MAX:
            connection.reply(call, wire.BAD)
            return
        self._spawn_call(
            device, connection, call, self._send_byte_ranges(device, connection, call, byte_ranges)
        )

    async def _send_byte_ranges(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        byte_ranges: list[tuple[bytes, int, int, int]],
    ) -> None:
        """Read, verify and send several byte ranges of blobs in one reply.

        A range that is missing or corrupt is returned empty, and the damage is not recorded here.
        The client then requests that range separately, and the separate read records the damage.
        """
        await connection.writable()
        for blob, fragment, start, length in byte_ranges:
            self._prefetch(device, device.blob(blob, fragment), start, length)
        parts: list[bytes] = []
        for number, (blob, fragment, start, length) in enumerate(byte_ranges, 1):
            row = device.blob(blob, fragment)
            part = b""
            if row is not None and start + length <= row.body_bytes:
                with contextlib.suppress(OSError, Corrupt, *DECODE_ERRORS):
                    message = wire.GetBlob(blob, fragment, start, length)
                    head, data = await self._read_blob(device, message, row)
                    part = bytes(data[start - head.start : start - head.start + length])
            parts.append(part)
            if number % BYTE_RANGES_PER_YIELD == 0:
                await asyncio.sleep(0)
        sums = [wire.digest_of(part) if part else b"" for part in parts]
        connection.reply(call, wire.OK, wire.encode(sums), b"".join(parts))

    @staticmethod
    def _prefetch(device: Device, row: BlobRow | None, start: int, length: int) -> None:
        """Prefetch the head and the requested blocks of a blob."""
        if row is None:
            return
        segment, offset, _ = row.position
        low = start - start % SUM_BLOCK_BYTES
        high = -(-(start + length) // SUM_BLOCK_BYTES) * SUM_BLOCK_BYTES
        with contextlib.suppress(OSError, Corrupt):  # The following read reports any error.
            device.log.will_read(segment, offset, row.body_offset - offset)
            device.log.will_read(segment, row.body_offset + low, high - low)

    async def _read_bytes(self, device: Device, segment: int, offset: int, length: int) -> bytes:
        if length <= LARGE_READ_BYTES:
            data = device.log.read_cached(segment, offset, length)
            if data is not None:
                return data
        return await device.log.read(segment, offset, length)

    def _drop_blobs(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_drop(call.head)
        # The device may not have seen that sweep pass yet.
        if message.below >= max(1, device.generation.number):
            connection.reply(call, wire.BAD)
            return
        _drop(device, message, lambda error: connection.reply(call, status_of(error)))

    def _drop_pieces(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Drop fragments that are now stored where the ring assigns them.

        The caller and the device must use the same ring epoch. Otherwise, two devices on different
        rings could each drop their copy in favour of the other's.
        """
        message = maintenance_wire.decode_drop_pieces(call.head)
        if call.epoch != self._epoch():
            older = call.epoch < self._epoch()
            connection.reply(call, wire.OLD_RING if older else wire.NEW_RING)
            return
        stored_pieces = [
            blob + bytes((fragment,))
            for blob, fragment in message.pieces
            if device.blob(blob, fragment) is not None
        ]
        if not stored_pieces:
            connection.reply(call, wire.OK)
            return
        device.write_drop_pieces(
            stored_pieces, lambda error: connection.reply(call, status_of(error))
        )


def _drop(device: Device, message: wire.DropBlobs, done: Callable[[OSError | None], None]) -> None:
    """Delete blobs. During a backup, the request is repeated when the snapshot has ended."""
    blobs = [blob for blob in message.blobs if device.has_any_piece(blob)]
    if message.below:
        blobs = device.generation.droppable(blobs, message.below)
    if not blobs:
        done(None)
    elif device.snapshot is None:
        device.write_drop(blobs, done)
    else:
        # If the deferred write fails, the sweep deletes the blobs.
        later = partial(_drop, device, wire.DropBlobs(blobs, message.below), lambda _: None)
        device.snapshot.defer_drop(later, len(blobs))
        done(None)


def _encode_location(device: Device, message: wire.PutBlob) -> bytes:
    """Encode the location of a piece that was just written, or return b"" if it has none."""
    try:
        row = device.blob(message.blob, message.fragment)
    except Corrupt:  # The next call that reads this row reports the damaged index.
        return b""
    path = "" if row is None else device.log.shared_path(row.position.segment)
    if row is None or not path:
        return b""
    return wire.encode(wire.BlobLocation(path, row.body_offset, row.body_bytes, b""))


def status_of(error: OSError | None) -> int:
    """Return the reply status for a finished write."""
    if error is None:
        return wire.OK
    return wire.FULL if error.errno in {errno.ENOSPC, errno.EDQUOT} else wire.FAILED
