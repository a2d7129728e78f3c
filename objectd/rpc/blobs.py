"""Calls on pieces of blobs: store one, read a part of one, forget some.

What is read from the disk is verified, and known to be what was asked for, before it is sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from core.checksum import blocks_around, sums_match
from core.env import Buffer, Env
from core.errors import Corrupt
from core.limits import FRAME_BYTES_MAX, SUM_BLOCK_BYTES
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import wire
from objectd.device import Device
from objectd.index.interface import BAD_ROW
from objectd.index.rows import BlobRow
from objectd.log import record as records
from objectd.rpc.shared_memory import LentMemory

log = logging.getLogger("ringstack.objectd")

LARGE_READ_BYTES = 256 * 1024  # above this a read never blocks the loop, cached or not
STRETCHES_AT_ONCE = 16  # read before others get their turn

Spawn = Callable[[Coroutine[Any, Any, None]], None]


class BlobCalls:
    """Answers calls on blobs. `spawn` runs what has to wait for the disk, `epoch` is the ring's in force."""

    def __init__(self, env: Env, spawn: Spawn, epoch: Callable[[], int]) -> None:
        self._lent = LentMemory(env)
        self._spawn = spawn
        self._epoch = epoch
        self.operations = {
            wire.PUT_BLOB: self._put_blob,
            wire.GET_BLOB: self._get_blob,
            wire.GET_STRETCHES: self._get_stretches,
            wire.PLACE_BLOB: self._place_blob,
            wire.DROP_BLOBS: self._drop_blobs,
            wire.DROP_PIECES: self._drop_pieces,
        }

    def _put_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_put_blob(call.head)
        body: Buffer | None = call.body
        if message.memory:
            body = self._lent.body(connection, message.memory, message.total)
        if body is None:
            connection.reply(call, wire.UNSEEN)
            return
        if not sums_match(body, message.sums):
            connection.reply(call, wire.CORRUPT)
            return
        if not device.room_for(len(body)):
            connection.reply(call, wire.FULL)
            return
        stamp = wire.encode(max(message.stamp, device.generation.number))
        device.write_blob(
            message, body, lambda error: connection.reply(call, status_of(error), stamp)
        )

    def _get_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_get_blob(call.head)
        self._begin(device, connection, call, self._send_blob(device, connection, call, message))

    def _begin(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        work: Coroutine[Any, Any, None],
    ) -> None:
        """Answer later; a call that meets damage of the index has failed."""

        async def answer() -> None:
            try:
                await work
            except Corrupt as error:
                if error.code != BAD_ROW:
                    raise
                device.index_is_bad(error)
                connection.reply(call, wire.FAILED)

        self._spawn(answer())

    async def _send_blob(
        self, device: Device, connection: ServerConnection, call: Frame, message: wire.GetBlob
    ) -> None:
        """Read the wanted blocks and their sums, verify, send."""
        await connection.writable()  # a peer that does not read must not fill our memory
        while True:
            row = device.blob(message.blob, message.fragment)
            if row is None:
                connection.reply(call, wire.ABSENT)
                return
            try:
                found = await self._read_blob(device, message, row)
                break
            except (OSError, Corrupt, msgspec.MsgspecError) as error:
                if device.blob(message.blob, message.fragment) != row:
                    continue  # compaction moved it meanwhile
                if not isinstance(error, OSError) or device.damage.read_failed(
                    error
                ):  # so that repair brings a good one
                    device.damage.piece(message.blob + bytes((message.fragment,)), row)
                    connection.reply(call, wire.CORRUPT)
                else:
                    log.error("a blob cannot be read from %s: %s", device.identity.name, error)
                    connection.reply(call, wire.FAILED)
                return
        head, data = found
        connection.reply(call, wire.OK, wire.encode(head), data)

    async def _read_blob(
        self, device: Device, message: wire.GetBlob, row: BlobRow
    ) -> tuple[wire.BlobBytes, bytes]:
        """Whole blocks around the wanted bytes. Raises Corrupt unless they are this blob's own."""
        blob_head = await self._read_head(device, message.blob, message.fragment, row)
        start, end, sums = blocks_around(
            row.body_bytes, blob_head.sums, message.start, message.start + message.length
        )
        data = await self._bytes(
            device, row.place.segment, row.body_offset + start, max(0, end - start)
        )
        if not sums_match(data, sums):
            raise Corrupt("BadSums", "a blob does not verify")
        answer = wire.BlobBytes(
            start, row.body_bytes, blob_head.total, sums, blob_head.owner, row.stamp
        )
        return answer, data

    async def _read_head(
        self, device: Device, blob: bytes, fragment: int, row: BlobRow
    ) -> records.BlobHead:
        """What the record says of its body. Raises Corrupt unless it is this blob's own."""
        segment, offset, _ = row.place
        prefix = await self._bytes(device, segment, offset, row.body_offset - offset)
        key, head = records.check_prefix(prefix, records.decode_header(prefix))
        if key != blob + bytes((fragment,)):
            raise Corrupt("OtherBlob", "the index points at another blob")
        return records.decode_blob_head(head)

    def _place_blob(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_place_blob(call.head)
        self._begin(device, connection, call, self._tell_place(device, connection, call, message))

    async def _tell_place(
        self, device: Device, connection: ServerConnection, call: Frame, message: wire.PlaceBlob
    ) -> None:
        """Where the body is, for a reader that verifies it; ABSENT when there is no such place, or it is in doubt."""
        row = device.blob(message.blob, message.fragment)
        path = "" if row is None else device.log.shared_path(row.place.segment)
        if row is None or not path:
            connection.reply(call, wire.ABSENT)
            return
        try:
            head = await self._read_head(device, message.blob, message.fragment, row)
        except (OSError, Corrupt, msgspec.MsgspecError):
            connection.reply(call, wire.ABSENT)  # whoever reads it is told what is wrong
            return
        place = wire.BlobPlace(path, row.body_offset, row.body_bytes, head.sums)
        connection.reply(call, wire.OK, wire.encode(place))

    def _get_stretches(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        wanted = wire.decode_get_stretches(call.head).wanted
        if sum(length for _, _, _, length in wanted) > FRAME_BYTES_MAX:
            connection.reply(call, wire.BAD)
            return
        self._begin(
            device, connection, call, self._send_stretches(device, connection, call, wanted)
        )

    async def _send_stretches(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        wanted: list[tuple[bytes, int, int, int]],
    ) -> None:
        """Each is cut out of verified blocks. Whoever misses one asks for it alone, and then damage is noted."""
        await connection.writable()
        for blob, fragment, start, length in wanted:
            self._will_read(device, device.blob(blob, fragment), start, length)
        parts: list[bytes] = []
        for number, (blob, fragment, start, length) in enumerate(wanted, 1):
            row = device.blob(blob, fragment)
            part = b""
            if row is not None and start + length <= row.body_bytes:
                with contextlib.suppress(OSError, Corrupt, msgspec.MsgspecError):
                    message = wire.GetBlob(blob, fragment, start, length)
                    head, data = await self._read_blob(device, message, row)
                    part = bytes(data[start - head.start : start - head.start + length])
            parts.append(part)
            if number % STRETCHES_AT_ONCE == 0:
                await asyncio.sleep(0)
        sums = [wire.digest_of(part) if part else b"" for part in parts]
        connection.reply(call, wire.OK, wire.encode(sums), b"".join(parts))

    @staticmethod
    def _will_read(device: Device, row: BlobRow | None, start: int, length: int) -> None:
        """Have the head and some of a blob on their way into memory."""
        if row is None:
            return
        segment, offset, _ = row.place
        low = start - start % SUM_BLOCK_BYTES
        high = -(-(start + length) // SUM_BLOCK_BYTES) * SUM_BLOCK_BYTES
        with contextlib.suppress(OSError, Corrupt):  # the reading that follows tells what is wrong
            device.log.will_read(segment, offset, row.body_offset - offset)
            device.log.will_read(segment, row.body_offset + low, high - low)

    async def _bytes(self, device: Device, segment: int, offset: int, length: int) -> bytes:
        if length <= LARGE_READ_BYTES:
            data = device.log.read_cached(segment, offset, length)
            if data is not None:
                return data
        return await device.log.read(segment, offset, length)

    def _drop_blobs(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_drop(call.head)
        if message.below >= max(1, device.generation.number):  # it may not even know of that pass
            connection.reply(call, wire.BAD)
            return
        held = [blob for blob in message.blobs if device.has_any(blob)]
        if message.below:
            held = device.generation.droppable(held, message.below)
        if not held:
            connection.reply(call, wire.OK)
            return
        device.write_drop(held, lambda error: connection.reply(call, status_of(error)))

    def _drop_pieces(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """A piece is given up because it is held where the ring wants it: both must mean the same ring.

        Otherwise two devices that follow different rings could each give up theirs for the other's sake.
        """
        message = wire.decode_drop_pieces(call.head)
        if call.epoch != self._epoch():
            older = call.epoch < self._epoch()
            connection.reply(call, wire.OLD_RING if older else wire.NEW_RING)
            return
        held = [
            blob + bytes((fragment,))
            for blob, fragment in message.pieces
            if device.blob(blob, fragment) is not None
        ]
        if not held:
            connection.reply(call, wire.OK)
            return
        device.write_drop_pieces(held, lambda error: connection.reply(call, status_of(error)))


def status_of(error: OSError | None) -> int:
    """Reply status of a finished write."""
    if error is None:
        return wire.OK
    return wire.FULL if error.errno in {errno.ENOSPC, errno.EDQUOT} else wire.FAILED
