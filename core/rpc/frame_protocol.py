"""The asyncio protocol that both ends of an RPC connection use to send and receive frames."""

from __future__ import annotations

import asyncio
import logging
import socket
from typing import cast

from core import limits
from core.env import Buffer
from core.errors import Corrupt
from core.rpc import frame as framing
from core.rpc.frame import HEADER_BYTES, Frame
from core.runtime.malloc_tuning import uninitialized_buffer

log = logging.getLogger("ringstack.link")


BUFFER_BYTES = 128 * 1024
WRITE_HIGH_BYTES = 8 * 1024 * 1024
SMALL_BODY_BYTES = 16 * 1024  # Larger bodies are written directly, without a copy.
CLOGGED_BYTES = 32 * 1024 * 1024
KEEPALIVE_S = 3  # A silent link to another machine is closed and reopened after this.

DEFERRED_SEND_S = 0.02  # How long a non-urgent frame may wait to be batched with others.


class FrameProtocol(asyncio.BufferedProtocol):
    """A protocol that splits a byte stream into handshake messages and frames.

    Subclasses interpret them.
    """

    def __init__(self) -> None:
        # Pages use no memory until they are written, and most connections need only the first.
        self._buffer = uninitialized_buffer(BUFFER_BYTES)
        self._view = memoryview(self._buffer)
        self._start = 0
        self._end = 0
        self._large: bytearray | None = None
        self._large_head: framing.FrameHead | None = None
        self._large_end = 0
        # Length of the expected handshake message, or 0 when expecting frames.
        self._raw_bytes = 0
        self.transport: asyncio.Transport | None = None
        self._out: list[Buffer] = []  # Frames queued in this loop iteration.
        self.flushing = False  # A flush is scheduled for the end of this iteration.
        self._deferred: asyncio.TimerHandle | None = None
        self._writable: asyncio.Future[None] | None = None
        self._frame_bytes_max = limits.FRAME_BYTES_MAX + limits.FRAME_HEAD_BYTES_MAX

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and enable dead peer detection."""
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        enable_keepalive(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake blocked writers; subclasses also fail the calls in flight."""
        del exc
        self.transport = None
        self.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer that receives the next bytes."""
        del sizehint
        if self._large is not None:
            return memoryview(self._large)[self._large_end :]
        if self._end == BUFFER_BYTES:
            self._compact()
        return self._view[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        """Dispatch every complete message."""
        try:
            if self._large is not None:
                self._large_end += nbytes
                if self._large_end == len(self._large):
                    self._finish_large()
                return
            self._end += nbytes
            self._parse()
        except Corrupt as error:
            log.warning("closing a connection: %s", error.message)
            self.abort()

    def _compact(self) -> None:
        rest = self._end - self._start
        self._buffer[:rest] = bytes(self._view[self._start : self._end])
        self._start, self._end = 0, rest

    def _parse(self) -> None:
        while self.transport is not None:
            available = self._end - self._start
            if self._raw_bytes:
                if available < self._raw_bytes:
                    return
                data = bytes(self._view[self._start : self._start + self._raw_bytes])
                self._start += self._raw_bytes
                self.raw_received(data)
                continue
            if available < HEADER_BYTES:
                break
            head = framing.decode_header(self._buffer, self._start)
            total = head.head_bytes + head.body_bytes
            first = self._start + HEADER_BYTES
            if available - HEADER_BYTES >= total:
                middle = first + head.head_bytes
                self._start = first + total
                self.frame_received(
                    Frame(
                        head.call,
                        head.operation,
                        head.status,
                        head.device,
                        head.epoch,
                        bytes(self._view[first:middle]),
                        bytes(self._view[middle : first + total]),
                    )
                )
                continue
            if total > BUFFER_BYTES // 2:
                if total > self._frame_bytes_max:
                    raise Corrupt("FrameTooLarge", "a joining node's frame is too large")
                have = self._end - first
                self._large = uninitialized_buffer(total)
                self._large[:have] = self._view[first : self._end]
                self._large_head, self._large_end = head, have
                self._start = self._end = 0
            break
        if self._start == self._end:
            self._start = self._end = 0
        elif self._start > BUFFER_BYTES // 2:
            self._compact()

    def _finish_large(self) -> None:
        assert self._large is not None
        assert self._large_head is not None
        head, view = self._large_head, memoryview(self._large)
        self._large = self._large_head = None
        self.frame_received(
            Frame(
                head.call,
                head.operation,
                head.status,
                head.device,
                head.epoch,
                bytes(view[: head.head_bytes]),
                view[head.head_bytes :],
            )
        )

    def send(self, frame: Frame, *, immediate: bool = False) -> None:
        """Queue a frame, or do nothing if the connection is closed.

        Small frames of one loop iteration are sent together, because a system call costs more than
        a frame. With `immediate`, the frame is sent without that delay.
        """
        if self.transport is None:
            return
        self._out.append(framing.encode_header(frame))
        self._out.append(frame.head)
        if len(frame.body) < SMALL_BODY_BYTES:
            self._out.append(frame.body)
            if immediate:
                self.flush()
            elif not self.flushing:
                self.flushing = True
                asyncio.get_running_loop().call_soon(self.flush)
            return
        self.flush()
        if self.transport is not None:
            self.transport.write(frame.body)

    def send_later(self, frame: Frame) -> None:
        """Queue a small, non-urgent frame to go with the next one or after a short delay."""
        if self.transport is None:
            return
        self._out += (framing.encode_header(frame), frame.head, frame.body)
        if self._deferred is None and not self.flushing:
            loop = asyncio.get_running_loop()
            self._deferred = loop.call_later(DEFERRED_SEND_S, self.flush)

    def flush(self) -> None:
        """Send the queued frames now instead of at the end of this loop iteration."""
        self.flushing = False
        if self._deferred is not None:
            self._deferred.cancel()
            self._deferred = None
        out, self._out = self._out, []
        if out and self.transport is not None:
            self.transport.write(b"".join(out))

    def pause_writing(self) -> None:
        """Block writers, because the peer is reading too slowly."""
        self._writable = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        """Unblock writers after the peer has caught up."""
        if self._writable is not None and not self._writable.done():
            self._writable.set_result(None)
        self._writable = None

    @property
    def clogged(self) -> bool:
        """True if over `CLOGGED_BYTES` are waiting to be sent. New calls then fail at once."""
        return (
            self._writable is not None
            and self.transport is not None
            and self.transport.get_write_buffer_size() > CLOGGED_BYTES
        )

    @property
    def congested(self) -> bool:
        """True if the send buffer is above its limit."""
        return self._writable is not None

    async def writable(self) -> None:
        """Wait until the send buffer is below its limit."""
        while self._writable is not None:
            await asyncio.shield(self._writable)

    def abort(self) -> None:
        """Close the connection, dropping received frames that were not yet dispatched."""
        transport, self.transport = self.transport, None
        if transport is not None:
            transport.abort()

    def raw_received(self, data: bytes) -> None:
        """Handle a handshake message."""
        raise NotImplementedError

    def frame_received(self, frame: Frame) -> None:
        """Handle a frame."""
        raise NotImplementedError


def enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable TCP keepalive and a user timeout to detect a vanished peer quickly.

    Otherwise a dead machine is noticed only after many minutes. After a long partition the kernel's
    next retransmission may also be a minute away, while a new connection would work immediately.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 2)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, KEEPALIVE_S * 1000)
