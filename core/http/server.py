"""The HTTP/1.1 server of the object store, with streaming request bodies.

It is built on asyncio protocols (uvloop) and llhttp (httptools), because the object path needs
three times the per-core throughput of a general framework. It has no knowledge of S3, Swift, names
or users.

In addition to the guarantees of `core.http.listener`, it provides:

- Strict framing (RFC 9112, section 6). A request with both Content-Length and Transfer-Encoding, a
  bad chunk or a malformed header gets 400, and the connection is closed.
- Back-pressure in both directions.
- `100 Continue` only when the handler reads the body.
- In-order handling of one request at a time per connection.
- `BodyTruncated` in the handler when the client disconnects.
"""

from __future__ import annotations

import asyncio
import collections
import logging
import socket
from collections.abc import AsyncIterator
from email.utils import formatdate
from typing import Any

import httptools

from core import limits
from core.errors import Refused
from core.http.listener import (
    BODYLESS,
    CONTINUE,
    OVERHEAD_BYTES_MAX,
    REASONS,
    Connection,
    Handler,
    LateResponse,
    Listener,
    QuickResponse,
    ascii_request_line,
    close_body,
    framing_error,
    raw_error_response,
    reason,
    report_failure,
)
from core.http.message import (
    Body,
    BodyTruncated,
    Headers,
    Request,
    Response,
    header_text,
    is_header_name,
)

__all__ = [
    "REASONS",
    "Body",
    "BodyTruncated",
    "Handler",
    "Headers",
    "HttpServer",
    "Request",
    "Response",
    "header_text",
    "is_header_name",
    "reason",
]

log = logging.getLogger("ringstack.http")

_LF, _CR = b"\n\r"  # Searching bytes for an int is several times faster than for bytes.
READ_METHODS = frozenset({"GET", "HEAD"})
SINGLE_HEADERS = frozenset({b"host", b"content-length", b"transfer-encoding"})


class _DateCache:
    """A cache of the Date header, which is formatted once per second."""

    second = -1.0
    line = ""

    @classmethod
    def get(cls, now: float) -> str:
        if now - cls.second >= 1.0 or cls.second < 0:
            cls.second = now
            cls.line = "Date: " + formatdate(usegmt=True)
        return cls.line


# A key of `Request.context`: the IPv4 time to live of a response that closes its connection.
HOP_LIMIT = "hop_limit"


class HttpConnection(Connection):
    """A client connection that links parser callbacks to a handler task."""

    def __init__(self, server: HttpServer) -> None:
        super().__init__(server)
        self._immediate = server.immediate
        self._parser: Any = httptools.HttpRequestParser(self)
        self._queue: collections.deque[Request] = collections.deque()
        self._incoming: Request | None = None  # The request whose body is still arriving.
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self._header_bytes = 0
        self._header_count = 0
        self._reading = True
        self._writable = asyncio.Event()
        self._writable.set()
        self._expects_continue: Request | None = None
        self._paused_at = 0.0
        self._between_requests = True  # The next byte starts a new request.
        # The next headers are synthetic, not from the client; see `_parse`.
        self._synthetic_head = False
        self._lingering = False
        self._lingered_bytes = 0
        self._overhead_bytes = (
            0  # Bytes received since the parser last produced complete headers or body data.
        )
        self._parse_error: tuple[int, str] | None = None

    # -- transport callbacks -------------------------------------------------------------------

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the incoming body and wake any writer waiting on flow control."""
        if self._incoming is not None:
            self._incoming.body.fail("the client closed the connection")
        self._queue.clear()
        self._writable.set()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse received data, or discard it during a lingering close."""
        if self._lingering:
            self._lingered_bytes += len(data)
            if self._lingered_bytes > limits.LINGER_BYTES_MAX and self._transport is not None:
                self._transport.abort()
        elif self._parse_error is None:
            super().data_received(data)

    def _feed(self, data: bytes) -> None:
        """Feed the parser; a parse error ends the connection with a 400 response."""
        if self._between_requests and not data.isascii():
            data = ascii_request_line(data)
        try:
            self._parse(data)
        except httptools.HttpParserInvalidMethodError:
            self._reject_unparseable(405, "the method is not known")
        except httptools.HttpParserError as error:
            # A parser callback sets this when it rejects the request itself.
            parse_error: tuple[int, str] | None = self._parse_error
            self._reject_unparseable(*(parse_error or (400, f"malformed request: {error}")))
        self._overhead_bytes += len(data)
        if self._overhead_bytes > OVERHEAD_BYTES_MAX and self._parse_error is None:
            self._reject_unparseable(431, "the request headers are too large")
        if self._must_pause():
            self._pause()

    def _parse(self, data: bytes) -> None:
        """Feed the parser, and treat a request with an `Upgrade` header as an ordinary request.

        llhttp stops after the headers of such a request. This server does not switch protocols, so
        it must still read the body (RFC 9110, section 7.8). A new parser reads the body, after it
        is fed synthetic headers with the same Content-Length or chunked encoding.

        Raises:
            HttpParserError: The input is malformed.
        """
        while data:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserUpgrade as offer:
                data = data[offer.args[0] :]
            else:
                return
            assert self._incoming is not None
            length = self._incoming.body.length
            framing = (
                b"Transfer-Encoding: chunked" if length is None else b"Content-Length: %d" % length
            )
            self._parser = httptools.HttpRequestParser(self)
            self._synthetic_head = True
            self._parser.feed_data(b"POST / HTTP/1.1\r\n%s\r\n\r\n" % framing)

    def eof_received(self) -> bool:
        """Handle a half-close, still responding to a complete request."""
        self._ended = True
        if self._incoming is not None:
            self._incoming.body.fail("the body ended early")
        return self._task is not None and not self._note_half_close()

    def pause_writing(self) -> None:
        """Block writers, because the client reads more slowly than the server writes."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Unblock writers after the client has caught up."""
        self._writable.set()

    # -- parser callbacks ----------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Reset the state for a new request."""
        self._between_requests = False
        self._url = b""
        self._headers = {}
        self._header_bytes = 0
        self._header_count = 0
        if self._task is None:
            self._arm(limits.HEADER_TIMEOUT_S)

    def on_url(self, url: bytes) -> None:
        """Accumulate the request target, which may arrive in pieces."""
        self._url += url
        if len(self._url) > limits.URL_BYTES_MAX:
            self._reject(414, "the request target is too long")

    def on_header(self, name: bytes, value: bytes) -> None:
        """Validate and store one header."""
        self._header_bytes += len(name) + len(value) + 4
        self._header_count += 1
        if (
            self._header_bytes > limits.HEADER_BYTES_MAX
            or self._header_count > limits.HEADER_COUNT_MAX
        ):
            self._reject(431, "the request headers are too large")
        if _LF in value or _CR in value or 0 in value:
            self._reject(400, "a header value contains a line break or NUL")
        name = name.lower()
        previous = self._headers.get(name)
        if previous is not None and name in SINGLE_HEADERS:
            self._reject(400, f"the header {name.decode('latin-1')} is given twice")
        self._headers[name] = value if previous is None else previous + b"," + value

    def on_headers_complete(self) -> None:
        """Build the request and queue it for the handler."""
        if self._synthetic_head:
            self._synthetic_head = False
            return
        headers = self._headers
        self._overhead_bytes = 0
        path, _, query = self._url.partition(b"?")
        if not path.startswith(b"/"):
            path = _path_of_absolute(path)
        method: bytes = self._parser.get_method()
        # llhttp has already rejected any target byte outside printable ASCII.
        request = Request(method.decode(), path.decode("ascii"), query.decode("ascii"), headers)
        request.version = self._parser.get_http_version()
        # Trailers are parsed and discarded, never merged with the headers.
        self._headers = {}
        if (fault := framing_error(request)) is not None:
            self._reject(*fault)
        chunked = b"transfer-encoding" in headers
        size = None if chunked else int(headers.get(b"content-length", b"0"))
        request.keep_alive = self._parser.should_keep_alive()
        self._set_peer(request)
        if size != 0:  # A request starts with an empty body.
            request.body = Body(self, size)
        self._incoming = request
        self._body_start, self._body_bytes = self._loop.time(), 0
        self._queue.append(request)
        if headers.get(b"expect", b"").lower() == b"100-continue":
            self._expects_continue = request
        self._start_next()

    def on_body(self, body: bytes) -> None:
        """Deliver a chunk to the request body."""
        request = self._incoming
        self._overhead_bytes = 0
        self._body_bytes += len(body)
        if request is not None:
            if self._expects_continue is request:
                self._expects_continue = None  # The client did not wait for `100 Continue`.
            request.body.feed(body)

    def on_message_complete(self) -> None:
        """Finish the body, unless the parser stopped at an upgrade offer (see `_parse`)."""
        if self._parser.should_upgrade():
            return
        self._between_requests = True
        if self._incoming is not None:
            if self._expects_continue is self._incoming:
                self._expects_continue = None  # An empty body needs no `100 Continue`.
            self._incoming.body.finish()
            self._incoming = None

    # -- body flow -----------------------------------------------------------------------------

    def want_body(self) -> None:
        """Resume input for the handler, sending `100 Continue` if the client expects it."""
        if self._expects_continue is not None and self._transport is not None:
            self._expects_continue = None
            self._body_start = self._loop.time()
            self._transport.write(CONTINUE)
        self.resume_input()

    def resume_input(self) -> None:
        """Resume reading from the socket if it was paused and the buffers have space."""
        if not self._reading and not self._closing and not self._must_pause():
            assert self._transport is not None
            self._reading = True
            self._body_start += self._loop.time() - self._paused_at
            self._transport.resume_reading()

    def _awaited_body(self) -> Body | None:
        incoming = self._incoming
        if incoming is None or self._expects_continue is incoming or not self._reading:
            return None
        return incoming.body

    def _must_pause(self) -> bool:
        """Return True if buffered body data or pipelined requests exceed their limits."""
        queue = self._queue
        if not queue:
            incoming = self._incoming
            return incoming is not None and incoming.body.buffered > limits.BODY_BUFFER_HIGH_BYTES
        if len(queue) >= limits.PIPELINED_REQUESTS_MAX:
            return True
        return sum(r.body.buffered for r in queue) > limits.BODY_BUFFER_HIGH_BYTES

    def _pause(self) -> None:
        if self._reading and self._transport is not None:
            self._reading = False
            self._paused_at = self._loop.time()
            self._transport.pause_reading()

    # -- handling ------------------------------------------------------------------------------

    def _start_next(self) -> None:
        if self._task is None and self._queue and not self._closing:
            self._disarm()
            request = self._current_request = self._queue.popleft()
            if self._immediate is not None and request.method in READ_METHODS:
                # The loop first parses the requests of all ready connections, and then responds to
                # them. Repeating each stage uses the CPU's caches better than alternating.
                self._task = self._loop.call_soon(self._serve_immediately, request)
            else:
                self._task = self._loop.create_task(self._serve(request))

    def _serve_immediately(self, request: Request) -> None:
        """Respond through `HttpServer.immediate`, or start the normal handler."""
        try:
            response = self._respond_immediately(request)
        except Exception as error:  # Nothing has been sent, so the normal handler can respond.
            report_failure(request, error)
            response = None
        if not isinstance(response, Response):
            self._task = self._loop.create_task(self._serve(request, response))
            return
        self._clear_request()
        self._finish_request(keep=True)

    def _respond_immediately(self, request: Request) -> QuickResponse:
        server, transport = self._server, self._transport
        assert self._immediate is not None
        if (
            transport is None
            or request.body.length != 0
            or not (request.keep_alive and self._writable.is_set())
            or self._closing
            or self._parse_error is not None
            or server.draining
            or (server.tls is not None and self._handler() is not server.handler)
        ):
            return None
        if isinstance(response := self._immediate(request), Response):
            body = response.body
            assert isinstance(body, bytes)
            size = len(body) if response.length is None else response.length
            head = self._encode_head(request, response, size, keep=True)
            transport.write(head if request.method == "HEAD" else head + body)
        return response

    async def _serve(self, request: Request, late: LateResponse | None = None) -> None:
        keep = False
        try:
            response = (await late() if late else None) or await self._handler()(request)
            keep = await self._respond(request, response)
            if keep:
                keep = await self._drain(request)
        except (Exception, asyncio.CancelledError) as error:
            report_failure(request, error)
            keep = False
        finally:
            self._clear_request()
            self._finish_request(keep=keep)

    def _finish_request(self, *, keep: bool) -> None:
        if self._closing:
            return
        if not keep or self._server.draining or (self._ended and not self._queue):
            if self._incoming is not None and not self._ended:
                self._linger()
            else:
                self.close()
            return
        # A malformed request followed a response that kept the connection open.
        if self._parse_error is not None:
            self._reject_unparseable(*self._parse_error)
            return
        self._arm(limits.IDLE_TIMEOUT_S)
        self._start_next()
        self.resume_input()

    async def _drain(self, request: Request) -> bool:
        """Discard the unread request body; return False if the connection must close."""
        body = request.body
        if body.complete and not body.buffered:
            return True
        if self._expects_continue is request:
            self._expects_continue = None
            return False
        left = limits.BODY_DRAIN_BYTES_MAX
        if (body.length or 0) > left:
            return False
        while chunk := await body.read():
            left -= len(chunk)
            if left < 0:
                return False
        return True

    async def _respond(self, request: Request, response: Response) -> bool:
        if self._closing or self._transport is None:
            if self._is_mutating and not isinstance(response.body, bytes):
                # Producing the response may perform the change.
                async for _ in response.body:
                    pass
            await close_body(response.body)
            return False
        body = response.body
        keep = request.keep_alive and not self._server.draining
        if not keep and (hops := request.context.get(HOP_LIMIT)):
            sock = self._transport.get_extra_info("socket")
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, hops)
        unread = request.body
        if (
            self._expects_continue is request
            or self._parse_error is not None
            or (not unread.complete and (unread.length or 0) > limits.BODY_DRAIN_BYTES_MAX)
        ):
            keep = False
        bodyless = response.status in BODYLESS or request.method == "HEAD"
        chunked = False
        if isinstance(body, bytes):
            size: int | None = response.length if response.length is not None else len(body)
        else:
            size = response.length
            chunked = size is None and not bodyless
            if chunked and request.version == "1.0":
                chunked = keep = False  # Closing the connection marks the end of the body.
        head = self._encode_head(request, response, size, keep=keep, chunked=chunked)
        if isinstance(body, bytes):
            self._transport.write(head if bodyless or not body else head + body)
            if not self._writable.is_set():
                await self._wait_writable()
            return keep
        self._transport.write(head)
        if bodyless:
            await close_body(body)
            return keep
        return await self._stream(body, chunked=chunked, size=size) and keep

    def _encode_head(
        self,
        request: Request,
        response: Response,
        size: int | None,
        *,
        keep: bool,
        chunked: bool = False,
    ) -> bytes:
        """Return the status line and headers, raising Refused if a header has a line break."""
        lines = [f"{name}: {value}" for name, value in response.headers]
        if chunked:
            lines.append("Transfer-Encoding: chunked")
        elif size is not None and response.status not in BODYLESS:
            lines.append(f"Content-Length: {size}")
        if not keep:
            lines.append("Connection: close")
        elif request.version == "1.0" or b"connection" in request.headers:
            lines.append("Connection: keep-alive")
        lines.append(_DateCache.get(self._loop.time()))
        fields = "\r\n".join(lines).encode()
        if not fields.count(b"\n") == fields.count(b"\r") == len(lines) - 1:
            raise Refused("BadHeader", "a response header contains a line break")
        return b"HTTP/1.1 %d %s\r\n%s\r\n\r\n" % (response.status, reason(response.status), fields)

    async def _stream(self, body: AsyncIterator[bytes], *, chunked: bool, size: int | None) -> bool:
        """Stream a response body, aborting the connection if it fails or ends early."""
        sent = 0
        transport = self._transport
        assert transport is not None
        try:
            async for chunk in body:
                if self._closing and not self._is_mutating:
                    return False
                if self._closing or not chunk:
                    continue
                sent += len(chunk)
                if chunked:
                    transport.writelines([b"%x\r\n" % len(chunk), chunk, b"\r\n"])
                else:
                    transport.write(chunk)
                if not self._writable.is_set():
                    await self._wait_writable()
        except BaseException:
            transport.abort()
            raise
        finally:
            await close_body(body)
        if self._closing:
            return False
        if chunked:
            transport.write(b"0\r\n\r\n")
        elif size is not None and sent != size:
            log.error("a response body ended after %d of %d bytes", sent, size)
            transport.abort()
            return False
        return True

    async def _wait_writable(self) -> None:
        """Wait until the client has read the buffered data or disconnected."""
        self._arm(limits.BODY_TIMEOUT_S)
        await self._writable.wait()
        self._disarm()

    # -- rejection and closing --------------------------------------------------------------------

    def _reject(self, status: int, message: str) -> None:
        """Reject a request from a parser callback, raising an error to stop the parser."""
        self._parse_error = (status, message)
        raise ValueError(message)

    def _reject_unparseable(self, status: int, message: str) -> None:
        """Respond to an unparseable request and close, letting a running handler finish."""
        self._parse_error = (status, message)
        if self._incoming is not None:
            self._incoming.body.fail(message)
            self._incoming = None
        if self._task is not None or self._queue:
            self._queue.clear()
            return
        if self._transport is not None and not self._closing:
            self._transport.write(raw_error_response(status, message))
        self._linger()

    def _linger(self) -> None:
        """Half-close and discard input for a while, because a body is still arriving.

        Closing immediately would reset the connection. That could destroy the response before the
        client, which is still sending, has read it (RFC 9112, section 9.6).
        """
        transport = self._transport
        if transport is None or self._closing or self._ended or not transport.can_write_eof():
            self.close()
            return
        self._closing = self._lingering = True
        self._incoming = None
        transport.write_eof()
        if not self._reading:
            self._reading = True
            transport.resume_reading()
        self._arm(limits.LINGER_S)


class HttpServer(Listener):
    """A listener that serves `handler` with `HttpConnection`.

    The optional `immediate` is offered GET and HEAD requests first, outside any task. Unless it
    declines, it gives the response that `handler` would return, with a body of bytes.
    """

    def _connection(self) -> HttpConnection:
        return HttpConnection(self)


def _path_of_absolute(target: bytes) -> bytes:
    """Return the path of an absolute-form target (RFC 9112, section 3.2.2).

    Other forms, such as `*`, become `/`.
    """
    if b"://" in target:
        rest = target.split(b"://", 1)[1]
        slash = rest.find(b"/")
        return rest[slash:] if slash >= 0 else b"/"
    return b"/"
