"""The transmission phase of an NBD connection, with concurrent requests.

It gives these guarantees:

- Each request gets exactly one reply, after it has taken effect. Replies may be out of order.
- A flush covers every write that was acknowledged before the flush arrived.
- A client's in-flight requests are bounded. At the limit, the server stops reading.
- If a client disconnects, its in-flight requests run to completion.

Write payloads are received into their own buffer, without a copy.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import cast

from blockd.nbd import wire
from blockd.nbd.export import Export
from blockd.nbd.negotiation import ALLOCATION, CHANGED_SINCE, NegotiatedOptions
from blockd.nbd.wire import Command, Error, Flag, ReplyEncoder, Request, StatusRun
from core.errors import Corrupt, Full, Refused, RingstackError
from core.observability.damage import DAMAGE, VOLUME
from core.runtime.malloc_tuning import uninitialized_buffer
from volume.contract import Extent, Fenced, WriteAcceptance

log = logging.getLogger("ringstack.nbd")

BUFFER_BYTES = 64 * 1024
REQUESTS_MAX = 256  # In-flight requests per connection.
BYTES_MAX = 128 << 20
WRITE_HIGH_BYTES = 16 << 20
RUNS_MAX = 8192  # Extents per block status reply.
STATUS_BYTES_MAX = 1 << 30  # Bytes examined per block status request.
LENGTH_MAX = 0xFFFF_FFFF
FUA, PAYLOAD_LEN = (
    int(Flag.FUA),
    int(Flag.PAYLOAD_LEN),
)  # Plain integers, because every request checks them.
# FUA is also valid on every command (proto.md, "Command flags") and is ignored by those that do not
# write.
ALLOWED_FLAGS: dict[int, int] = {
    Command.READ: int(Flag.DF),
    Command.WRITE: 0,
    Command.FLUSH: 0,
    Command.TRIM: 0,
    Command.CACHE: 0,
    Command.WRITE_ZEROES: int(Flag.NO_HOLE | Flag.FAST_ZERO),
    Command.BLOCK_STATUS: int(Flag.REQ_ONE),
}
WRITE_COMMANDS = frozenset({Command.WRITE, Command.TRIM, Command.WRITE_ZEROES})


class Transmission(asyncio.BufferedProtocol):
    """The asyncio protocol that serves the requests of one NBD connection after its handshake.

    `on_closed` is called once the connection is closed and no requests are in flight.

    With `force_fua`, every write is made durable before it is acknowledged, as if it had the FUA
    (force unit access) flag. This is needed for clients on other machines. If this machine crashed,
    such a client would reconnect without noticing that its unflushed writes were lost.
    """

    def __init__(
        self,
        export: Export,
        negotiated: NegotiatedOptions,
        on_closed: Callable[[], None],
        *,
        force_fua: bool = False,
    ) -> None:
        self._export = export
        self._force_fua = force_fua
        self._extended = negotiated.extended
        self._contexts = negotiated.contexts
        self._replies = ReplyEncoder(structured=negotiated.structured, extended=negotiated.extended)
        self._on_closed = on_closed
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray(BUFFER_BYTES)
        self._start = self._end = 0
        self._header_bytes = (wire.EXTENDED_REQUEST if negotiated.extended else wire.REQUEST).size
        self._request: Request | None = None  # The request whose payload is being received.
        self._payload = bytearray()
        self._payload_end = 0
        # Tasks, and markers for requests that have no task.
        self._in_flight: set[object] = set()
        self._in_flight_bytes = 0
        self._writing_paused = False  # True while the client is not reading its replies.
        self._reading_paused = False  # True while reading is paused for backpressure.
        self._closing = False

    # -- Transport callbacks ----------------------------------------------------------------------

    def begin(self, transport: asyncio.Transport, rest: bytes) -> None:
        """Take over a connection and the bytes already read from it.

        `rest` may hold more requests than can run concurrently.
        """
        self._transport = transport
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        self._buffer[: len(rest)] = rest  # The buffer grows if necessary.
        self.buffer_updated(len(rest))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport on which replies are sent, replacing any earlier one."""
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Drop the transport. In-flight requests run to completion."""
        del exc
        self._transport = None
        if not self._in_flight:
            self._on_closed()

    def eof_received(self) -> bool:
        """Reply to in-flight requests before closing. A TLS connection cannot stay half-open."""
        self._close_when_idle()
        return self._transport is not None and self._transport.get_extra_info("ssl_object") is None

    def pause_writing(self) -> None:
        """Stop reading, because the client consumes replies too slowly."""
        self._writing_paused = True
        self._pause_reading()

    def resume_writing(self) -> None:
        """Resume reading once the client has consumed its replies."""
        self._writing_paused = False
        self._resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer that receives the next bytes."""
        del sizehint
        if self._request is not None:
            return memoryview(self._payload)[self._payload_end :]
        if self._end == len(self._buffer):
            rest = self._buffer[self._start : self._end]
            self._buffer[: len(rest)] = rest
            self._start, self._end = 0, len(rest)
        return memoryview(self._buffer)[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        """Start the requests that have been received completely."""
        if self._request is not None:
            self._payload_end += nbytes
            if self._payload_end == len(self._payload):
                self._payload_complete()
        else:
            self._end += nbytes
        self._parse_or_abort()

    def _parse_or_abort(self) -> None:
        try:
            self._parse()
        except Corrupt as error:
            log.info("closing a connection to %s: %s", self._export.name, error.message)
            self.abort()

    def abort(self) -> None:
        """Abort the connection."""
        self._closing = True
        if self._transport is not None:
            self._transport.abort()

    def _close_when_idle(self) -> None:
        self._closing = True
        if not self._in_flight and self._transport is not None:
            self._transport.close()

    def _pause_reading(self) -> None:
        if not self._reading_paused and self._transport is not None:
            self._reading_paused = True
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        if (
            not self._reading_paused
            or self._writing_paused
            or self._at_limit()
            or self._transport is None
        ):
            return
        self._reading_paused = False
        self._transport.resume_reading()
        self._parse_or_abort()

    def _at_limit(self) -> bool:
        return len(self._in_flight) >= REQUESTS_MAX or self._in_flight_bytes >= BYTES_MAX

    # -- Requests ---------------------------------------------------------------------------------

    def _parse(self) -> None:
        while self._request is None and not self._closing:
            if self._at_limit():
                self._pause_reading()
            if self._reading_paused:
                return
            if self._end - self._start < self._header_bytes:
                break
            view = memoryview(self._buffer)[self._start : self._start + self._header_bytes]
            request = wire.decode_request(view, extended=self._extended)
            self._start += self._header_bytes
            if self._has_payload(request):
                self._begin_payload(request)
            else:
                self._start_request(request, b"")
        if self._start == self._end:
            self._start = self._end = 0

    def _has_payload(self, request: Request) -> bool:
        if request.command == Command.WRITE:
            return request.length > 0
        return self._extended and bool(request.flags & PAYLOAD_LEN) and request.length > 0

    def _begin_payload(self, request: Request) -> None:
        """Start receiving a request's payload.

        Raises:
            Corrupt: The payload exceeds the advertised limit, which closes the connection.
        """
        if request.length > wire.PAYLOAD_BYTES_MAX:
            raise Corrupt("TooLong", f"a payload of {request.length} bytes is too large")
        buffered = min(self._end - self._start, request.length)
        self._payload = uninitialized_buffer(request.length)
        self._payload[:buffered] = self._buffer[self._start : self._start + buffered]
        self._start += buffered
        self._request, self._payload_end = request, buffered
        if buffered == request.length:
            self._payload_complete()

    def _payload_complete(self) -> None:
        request, payload = self._request, self._payload
        assert request is not None
        self._request, self._payload = None, bytearray()
        self._start_request(request, payload)

    def _start_request(self, request: Request, payload: bytes | bytearray) -> None:
        if request.command == Command.DISC:
            self._close_when_idle()
            return
        if request.command == Command.FLUSH and self._try_fast_flush(request):
            return
        self._in_flight_bytes += max(len(payload), self._reply_bytes(request))
        if request.command == Command.WRITE and self._try_fast_write(request, payload):
            return
        task = asyncio.get_running_loop().create_task(self._run(request, payload))
        self._in_flight.add(task)
        task.add_done_callback(self._on_request_done)

    def _try_fast_write(self, request: Request, payload: bytes | bytearray) -> bool:
        """Try to handle a write without creating an asyncio task. Return True if it was accepted.

        This fast path suits writes that need not wait, which small writes usually do not. If the
        result is False, the request must go through `_run`, which also reports any error.
        """
        durable = self._is_durable(request)
        if (
            durable
            or not self._export.is_unrestricted
            or self._validation_error(request) is not None
        ):
            return False
        marker = object()
        on_done = partial(self._reply_to_fast_write, request, len(payload), marker)
        try:
            outcome = self._export.disk.try_write(request.offset, memoryview(payload), on_done)
        except RingstackError:
            return False
        if outcome == WriteAcceptance.NO:
            return False
        self._in_flight.add(marker)
        # Defer the reply, so that the volume's own sends for this write go first.
        if outcome == WriteAcceptance.YES:
            asyncio.get_running_loop().call_soon(on_done, False)
        return True

    def _is_durable(self, request: Request) -> bool:
        """Return True if a write must survive a machine crash before it is acknowledged."""
        return self._force_fua or bool(request.flags & FUA)

    def _reply_to_fast_write(
        self,
        request: Request,
        byte_count: int,
        marker: object,
        durable: bool,  # noqa: FBT001
    ) -> None:
        """Reply to a fast-path write.

        The write fails if the attachment ended before the write became durable.
        """
        self._in_flight_bytes -= byte_count
        reply = self._replies.done(request)
        if not durable:
            try:
                self._export.disk.check()
            except RingstackError as failure:
                reply = self._replies.error(request, nbd_error_for(failure), failure.message)
        if self._transport is not None:
            self._transport.write(reply)
        self._on_request_done(marker)

    def _try_fast_flush(self, request: Request) -> bool:
        """Reply to a flush immediately if nothing is pending, and return True if so."""
        if not self._export.is_unrestricted or self._validation_error(request) is not None:
            return False
        try:
            if not self._export.disk.flushed():
                return False
        except RingstackError:
            return False
        if self._transport is not None:
            self._transport.write(self._replies.done(request))
        return True

    @staticmethod
    def _reply_bytes(request: Request) -> int:
        return min(request.length, wire.PAYLOAD_BYTES_MAX) if request.command == Command.READ else 0

    def _on_request_done(self, task_or_marker: object) -> None:
        self._in_flight.discard(task_or_marker)
        if not self._in_flight and self._closing and self._transport is not None:
            self._transport.close()
        if not self._in_flight and self._transport is None:
            self._on_closed()
        self._resume_reading()

    async def _run(self, request: Request, payload: bytes | bytearray) -> None:
        """Run one request and send its success or error reply."""
        try:
            error = self._validation_error(request)
            if error is None:
                await self._export.admit(
                    writing=request.command in WRITE_COMMANDS, byte_count=self._cost(request)
                )
                reply_parts = await self._execute(request, payload)
            else:
                reply_parts = [self._replies.error(request, *error)]
        except RingstackError as failure:
            if isinstance(failure, Corrupt):
                DAMAGE.report(VOLUME, self._export.volume_id)
            reply_parts = [self._replies.error(request, nbd_error_for(failure), failure.message)]
        except MemoryError:
            reply_parts = [self._replies.error(request, Error.ENOMEM)]
        finally:
            self._in_flight_bytes -= max(len(payload), self._reply_bytes(request))
        if self._transport is not None:
            for part in reply_parts:
                self._transport.write(part)

    @staticmethod
    def _cost(request: Request) -> int:
        return request.length if request.command in {Command.READ, Command.WRITE} else 0

    def _validation_error(self, request: Request) -> tuple[Error, str] | None:
        """Return the error and message for an invalid request, or None if it is valid."""
        command = request.command
        if command not in ALLOWED_FLAGS:
            return Error.EINVAL, "unknown command"
        allowed = ALLOWED_FLAGS[command] | FUA
        if command == Command.WRITE and self._extended:
            allowed |= PAYLOAD_LEN  # The protocol requires the flag, but QEMU omits it.
        if request.flags & ~allowed:
            return Error.EINVAL, "a flag is not valid for this command"
        if command in WRITE_COMMANDS and self._export.disk.read_only:
            return Error.EPERM, "the export is read-only"
        if command == Command.FLUSH:
            return (Error.EINVAL, "a flush must not specify a range") if request.length else None
        return self._range_error(request, command)

    def _range_error(self, request: Request, command: int) -> tuple[Error, str] | None:
        if request.offset + request.length > self._export.disk.size:
            number = Error.ENOSPC if command in WRITE_COMMANDS else Error.EINVAL
            return number, "the range extends beyond the end of the export"
        if request.length == 0:
            return Error.EINVAL, "the range is empty"
        if command == Command.READ and request.length > wire.PAYLOAD_BYTES_MAX:
            return Error.EOVERFLOW, "the read request exceeds 32 MiB"
        if command == Command.BLOCK_STATUS and not self._contexts:
            return Error.EINVAL, "no metadata context was negotiated"
        return None

    async def _execute(
        self, request: Request, payload: bytes | bytearray
    ) -> Sequence[bytes | memoryview]:
        disk, replies = self._export.disk, self._replies
        durable = self._is_durable(request)
        match request.command:
            case Command.READ:
                return await self._read(request)
            case Command.WRITE:
                await disk.write(request.offset, memoryview(payload), durable=durable)
            case Command.FLUSH:
                await disk.flush()
            case Command.TRIM:
                await disk.zero(request.offset, request.length, durable=durable)
            case Command.WRITE_ZEROES:
                allocate = bool(request.flags & Flag.NO_HOLE)
                if allocate and request.flags & Flag.FAST_ZERO:
                    return [
                        replies.error(
                            request, Error.ENOTSUP, "fast zero is not supported with NO_HOLE"
                        )
                    ]
                await disk.zero(request.offset, request.length, durable=durable, allocate=allocate)
            case Command.CACHE:
                await self._cache(request)
            case Command.BLOCK_STATUS:
                return await self._block_status(request)
        return [replies.done(request)]

    async def _read(self, request: Request) -> list[bytes | memoryview]:
        disk = self._export.disk
        if self._replies.structured and disk.is_hole(request.offset, request.length):
            return [self._replies.hole(request)]
        data = await disk.read(request.offset, request.length)
        return [self._replies.data(request), data]

    async def _cache(self, request: Request) -> None:
        """Read a range in pieces without sending the data, to warm the cache."""
        step = 4 << 20
        end = min(request.offset + request.length, request.offset + wire.PAYLOAD_BYTES_MAX)
        for offset in range(request.offset, end, step):
            await self._export.disk.read(offset, min(step, end - offset))

    async def _block_status(self, request: Request) -> list[bytes]:
        length = min(request.length, STATUS_BYTES_MAX)
        first_only = bool(request.flags & Flag.REQ_ONE)
        rows = []
        for number, context in self._contexts.items():
            if context == ALLOCATION:
                runs = await self._export.disk.extents(request.offset, length)
                states = [_status_run(run, 0, wire.STATE_HOLE | wire.STATE_ZERO) for run in runs]
            else:
                since = self._export.snapshots[context.removeprefix(CHANGED_SINCE)]
                runs = await self._export.disk.changed(since, request.offset, length)
                states = [_status_run(run, wire.STATE_DIRTY, 0) for run in runs]
            rows.append((number, states[:1] if first_only else states[:RUNS_MAX]))
        return [self._replies.status(request, rows)]


def _status_run(extent: Extent, data: int, hole: int) -> StatusRun:
    return StatusRun(min(extent.length, LENGTH_MAX), data if extent.data else hole)


def nbd_error_for(failure: RingstackError) -> Error:
    """Map a Ringstack error to an NBD error number."""
    if isinstance(failure, Fenced):
        return Error.ESHUTDOWN
    if isinstance(failure, Full):
        return Error.ENOSPC
    if isinstance(failure, Refused):
        return Error.EPERM if failure.code == "ReadOnly" else Error.EINVAL
    return Error.EIO
