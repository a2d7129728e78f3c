"""Keep-alive HTTP connections for the load generator.

They use bare asyncio protocols, because the client shares a machine with the measured server and
must be cheap. A pool opens one connection per concurrent request and reuses the most recently freed
one.

If the server has closed an idle connection, the request is resent once, provided that its body can
be replayed. Nothing else is retried, so every failure is visible.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable
from typing import NamedTuple, cast
from urllib.parse import urlsplit

from core.errors import RingstackError, describe
from ringstack.object_client.response import BadResponse, ResponseParser, header_fields

Body = bytes | AsyncIterator[bytes] | Iterable[bytes]

TIMEOUT_S = 120.0  # Maximum time without progress.
BUFFER_BYTES_HIGH = 4 * 1024 * 1024
SEGMENT_BYTES = 64 * 1024  # Linux acknowledges more than one full TCP segment without a delay.


class Failed(RingstackError):
    """A request got no response, or an unexpected one."""


class Response(NamedTuple):
    """A complete response. `head` is the raw header block, which `fields` parses."""

    status: int
    head: bytes
    body: bytes

    @property
    def fields(self) -> dict[str, str]:
        """The headers by lower-case name."""
        return header_fields(self.head)

    def expect(self, *statuses: int) -> Response:
        """Return this response, or raise Failed if its status is not in `statuses`.

        By default, any 2xx status is accepted.
        """
        good = self.status in statuses if statuses else 200 <= self.status < 300
        if not good:
            line = self.head.partition(b"\r\n")[0].decode("latin-1")
            text = self.body[:300].decode("utf-8", "replace").strip()
            raise Failed("UnexpectedStatus", f"{line}: {text}" if text else line)
        return self


class Connection(asyncio.Protocol):
    """An HTTP connection that carries one request at a time."""

    def __init__(self) -> None:
        self.parser = ResponseParser()
        self.closed = False
        self.reused = False  # Reused from an earlier request, so the server may have closed it.
        self._transport: asyncio.Transport | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._error: Exception | None = None
        self._writable: asyncio.Future[None] | None = None
        self._reading = True
        self._buffered_bytes = 0
        self._streaming = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and set its write buffer limit."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=1 << 20)

    def data_received(self, data: bytes) -> None:
        """Feed the parser and wake the waiting task."""
        parser = self.parser
        try:
            parser.feed(data)
        except BadResponse as error:
            self._error = error
            self.close()
        if not (parser.complete or self.closed) and len(data) < SEGMENT_BYTES and self._transport:
            # With Nagle's algorithm, the rest of the response waits for an acknowledgement, which
            # Linux would delay by 40 ms. The option does not persist (tcp(7)).
            tcp_socket = self._transport.get_extra_info("socket")
            tcp_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        if self._streaming:
            self._buffered_bytes += len(data)
            if self._buffered_bytes > BUFFER_BYTES_HIGH and self._reading and self._transport:
                self._reading = False
                self._transport.pause_reading()
            self._wake_waiter()
        elif parser.complete or self._error is not None:
            self._wake_waiter()

    def connection_lost(self, exc: Exception | None) -> None:
        """Signal end of input to the parser and wake all waiting tasks."""
        self.closed = True
        try:
            self.parser.eof()
        except BadResponse as error:
            self._error = self._error or exc or error
        self._wake_waiter()
        if self._writable is not None and not self._writable.done():
            self._writable.set_result(None)

    def pause_writing(self) -> None:
        """Block the sender while the write buffer is full."""
        self._writable = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        """Unblock the sender."""
        if self._writable is not None and not self._writable.done():
            self._writable.set_result(None)
        self._writable = None

    def close(self) -> None:
        """Abort the connection immediately."""
        self.closed = True
        if self._transport is not None:
            self._transport.abort()

    def _wake_waiter(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait_for_event(self) -> None:
        """Wait for the next event, or record a timeout error after `TIMEOUT_S`."""
        loop = asyncio.get_running_loop()
        self._waiter = wake = loop.create_future()
        timer = loop.call_later(TIMEOUT_S, self._expire)
        try:
            await wake
        finally:
            timer.cancel()
            self._waiter = None

    def _expire(self) -> None:
        self._error = Failed("Timeout", f"no progress for {TIMEOUT_S:.0f} s")
        self.close()
        self._wake_waiter()

    async def exchange(self, head: bytes, body: Body, *, bodyless: bool) -> Response:
        """Send a request and return the complete response, or raise Failed."""
        parser = self.parser
        await self._send(head, body, bodyless=bodyless)
        while not parser.complete:
            if self._error is not None:
                raise as_failed(self._error)
            await self._wait_for_event()
        if not parser.keep_alive:
            self.close()
        chunks = parser.pop_chunks()
        return Response(
            parser.status, parser.head, chunks[0] if len(chunks) == 1 else b"".join(chunks)
        )

    async def open(self, head: bytes, body: Body) -> Download:
        """Send a request, wait for the response headers and return a Download."""
        self._streaming = True
        self._buffered_bytes = 0
        await self._send(head, body, bodyless=False)
        while not self.parser.has_headers:
            if self._error is not None:
                raise as_failed(self._error)
            await self._wait_for_event()
        return Download(self)

    async def next_chunks(self) -> list[bytes]:
        """Return the next chunks of a streamed body, or [] at its end.

        Raises:
            Failed: The connection failed or timed out.
        """
        while True:
            chunks = self.parser.pop_chunks()
            if chunks:
                self._buffered_bytes = 0
                if not self._reading and self._transport is not None and not self.closed:
                    self._reading = True
                    self._transport.resume_reading()
                return chunks
            if self.parser.complete:
                self._streaming = False
                if not self.parser.keep_alive:
                    self.close()
                return []
            if self._error is not None:
                raise as_failed(self._error)
            await self._wait_for_event()

    async def _send(self, head: bytes, body: Body, *, bodyless: bool) -> None:
        """Write the request, stopping early if the server responds before the body ends."""
        assert self._transport is not None
        self.parser.start(bodyless=bodyless)
        self._error = None
        if isinstance(body, bytes):
            if len(body) <= 64 * 1024:
                self._transport.write(head + body)
            else:
                self._transport.writelines([head, body])
            return
        self._transport.write(head)
        chunked = b"\r\ntransfer-encoding: chunked\r\n" in head
        async for chunk in _iter_chunks(body):
            if self.closed or self.parser.started:
                self.parser.keep_alive = False
                return
            if chunked:
                self._transport.writelines([b"%x\r\n" % len(chunk), chunk, b"\r\n"])
            else:
                self._transport.write(chunk)
            if self._writable is not None:
                await self._writable
        if chunked:
            self._transport.write(b"0\r\n\r\n")


def as_failed(error: Exception) -> Failed:
    """Convert any connection error to `Failed`."""
    return error if isinstance(error, Failed) else Failed("ConnectionFailed", describe(error))


async def _iter_chunks(body: AsyncIterator[bytes] | Iterable[bytes]) -> AsyncIterator[bytes]:
    if isinstance(body, AsyncIterator):
        async for chunk in body:
            if chunk:
                yield chunk
        return
    for chunk in body:
        if chunk:
            yield chunk


class Download:
    """A response with a streamed body, read by `async for piece in download`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.status = connection.parser.status
        self.head = connection.parser.head
        self.length = connection.parser.length

    @property
    def fields(self) -> dict[str, str]:
        """The headers by lower-case name."""
        return header_fields(self.head)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the chunks of the body as they arrive."""
        while chunks := await self._connection.next_chunks():
            for chunk in chunks:
                yield chunk


class Pool:
    """A pool of connections to one endpoint."""

    def __init__(self, endpoint: str, *, resend: bool = True) -> None:
        parts = urlsplit(endpoint)
        self._resend = resend  # Disabled where a recorded history must include every attempt.
        if parts.scheme != "http" or parts.hostname is None:
            raise Failed("BadEndpoint", f"{endpoint!r} is not an http:// address")
        self.host = parts.netloc
        self._address = (parts.hostname, parts.port or 80)
        self._free: list[Connection] = []
        self._all: set[Connection] = set()

    async def exchange(self, head: bytes, body: Body = b"", *, bodyless: bool = False) -> Response:
        """Send a request on a free connection and return the response, or raise Failed."""
        connection = await self._acquire()
        try:
            response = await connection.exchange(head, body, bodyless=bodyless)
        except Failed as error:
            stale = connection.reused and not connection.parser.started
            if (
                not self._resend
                or not stale
                or not isinstance(body, bytes)
                or error.code != "ConnectionFailed"
            ):
                raise
            self._release(connection)
            connection = await self._connect()
            response = await connection.exchange(head, body, bodyless=bodyless)
        finally:
            self._release(connection)
        return response

    async def open(self, head: bytes, body: Body = b"") -> tuple[Connection, Download]:
        """Start a streaming request, or raise Failed.

        The caller must pass the returned connection to `release`.
        """
        # A stale connection would be indistinguishable from a failure.
        connection = await self._connect()
        try:
            return connection, await connection.open(head, body)
        except BaseException:
            self.release(connection)
            raise

    def release(self, connection: Connection) -> None:
        """Release a connection, closing it if its response is incomplete."""
        self._release(connection)

    def close(self) -> None:
        """Close every connection."""
        for connection in list(self._all):
            connection.close()
        self._all.clear()
        self._free.clear()

    async def _acquire(self) -> Connection:
        while self._free:
            connection = self._free.pop()
            if not connection.closed:
                connection.reused = True
                return connection
            self._all.discard(connection)
        return await self._connect()

    async def _connect(self) -> Connection:
        try:
            _, connection = await asyncio.get_running_loop().create_connection(
                Connection, *self._address
            )
        except OSError as error:
            raise Failed(
                "NoConnection", f"{self.host}: {error.strerror or describe(error)}"
            ) from None
        self._all.add(connection)
        return connection

    def _release(self, connection: Connection) -> None:
        if connection.closed or not connection.parser.complete:
            connection.close()
            self._all.discard(connection)
        else:
            self._free.append(connection)
