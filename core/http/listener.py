"""HTTP listener shared by the object server and the control-plane server.

Those are `core.http.server` and the aiohttp-based `core.api.server`.

It guarantees the following:

- Connections are shared fairly among addresses (`core.http.admission`), and slow clients are
  disconnected.
- A fully received mutating request runs to completion even if its client disconnects, and counts as
  a connection until then. A read-only request is cancelled with its connection.
- With a certificate, one port accepts both HTTPS and HTTP. Plain HTTP is then served only to this
  machine and trusted proxies, and other clients are redirected to HTTPS.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import resource
import socket
import ssl
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from http import HTTPStatus
from typing import cast

from core import limits
from core.errors import RingstackError
from core.http.admission import Admission, origin_of
from core.http.forwarded import TrustedProxies
from core.http.message import STALLED, Body, BodyTruncated, Request, Response
from core.http.tls_transport import HANDSHAKE, TlsTransport

log = logging.getLogger("ringstack.http")

# Limit on the bytes that a parser may buffer for an unfinished header line or trailer.
OVERHEAD_BYTES_MAX = limits.URL_BYTES_MAX + limits.HEADER_BYTES_MAX + 512 * limits.KIB
NOT_ASCII = re.compile(rb"[\x80-\xff]")
REQUEST_LINE = re.compile(rb"[A-Z]+ (/|http)")
# llhttp accepts any number of leading zeros in a length, but `int` does not.
LENGTH_DIGITS_MAX = 64
REASONS = {status.value: status.phrase for status in HTTPStatus}
_ENCODED_REASONS = {status: phrase.encode() for status, phrase in REASONS.items()}
SWEEP_S = 1.0
BODYLESS = frozenset({204, 304})
# The safe methods of RFC 9110, section 9.2.1.
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
# A handler sets this key in `Request.context` if a request with another method changes nothing.
READ_ONLY = "read_only"
# Keys of `Request.context` for `cancel_on_hang_up`.
_HALF_CLOSED, _CANCEL_AT_HALF_CLOSE = "half_closed", "cancel_at_half_close"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

Handler = Callable[[Request], Awaitable[Response]]
# A response, None to decline the request, or a function that waits for one of those.
LateResponse = Callable[[], Awaitable[Response | None]]
QuickResponse = Response | LateResponse | None


def cancel_on_hang_up(request: Request) -> None:
    """Make the server cancel a request's handler as soon as the client closes its socket.

    By default, a half-close does not affect a request, and a mutating request is never cancelled.

    Raises:
        ConnectionResetError: The client has already closed its socket.
    """
    request.context[READ_ONLY] = request.context[_CANCEL_AT_HALF_CLOSE] = True
    if _HALF_CLOSED in request.context:
        raise ConnectionResetError("the client closed the connection")


class Connection(asyncio.Protocol, ABC):
    """One client connection, with its address, TLS state, deadline and current request."""

    def __init__(self, server: Listener) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        # The task or scheduled callback that handles the current request.
        self._task: asyncio.Task[object] | asyncio.Handle | None = None
        self._current_request: Request | None = None  # The request that the task is handling.
        # Loop time at which an inactive client is disconnected; 0 means none.
        self._deadline = 0.0
        self._body_start = 0.0  # Loop time from which the client could send the body.
        self._body_bytes = 0
        self._lost = self._closing = self._ended = False
        self._peer = self.origin = ""
        self._tls: TlsTransport | None = None
        self._received_data = False  # Some data has been received.

    @abstractmethod
    def _feed(self, data: bytes) -> None:
        """Process decrypted bytes from the client."""

    @abstractmethod
    def _awaited_body(self) -> Body | None:
        """Return the request body that the server is waiting for, if any."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection and start the header timeout."""
        # uvloop's transport is not a subclass.
        self._transport = cast("asyncio.Transport", transport)
        self._peer = _address_of(transport.get_extra_info("peername"))
        self.origin = origin_of(self._peer)
        self._transport.set_write_buffer_limits(high=1 << 20)
        self._arm(limits.HEADER_TIMEOUT_S)
        if not self._server.admit(self):
            self._transport.write(raw_error_response(503, "too many connections"))
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Handle a disconnect by cancelling the current request, unless it may change state.

        Such a request runs to completion. The connection counts toward the connection limit until
        `_clear_request` runs.
        """
        del exc
        self._closing = self._lost = True
        self._disarm()
        self._note_half_close()
        if self._is_mutating:
            return
        if self._task is not None:
            # A task cancelled before it starts runs no cleanup, so the connection is discarded
            # below.
            self._task.cancel()
        self._server.connections.discard(self)

    def data_received(self, data: bytes) -> None:
        """Pass on received data, decrypting it if the connection started with TLS."""
        if self._closing:
            return
        # Accept TLS only at the first byte. Otherwise an attacker could inject a plaintext request
        # whose response the client would take as its own.
        if self._tls is not None or (not self._received_data and data[0] == HANDSHAKE):
            data = self._decrypt(data)
        self._received_data = True
        if data:
            self._feed(data)
        if (
            self._tls is not None
            and self._tls.ended
            and not self._ended
            and not self.eof_received()
        ):
            self.close()

    def _decrypt(self, data: bytes) -> bytes:
        """Return the plaintext of TLS data; empty if there is none yet or TLS failed."""
        transport = self._transport
        assert transport is not None
        if self._tls is None:
            if self._server.tls is None:
                return data
            self._transport = self._tls = TlsTransport(transport, self._server.tls)
        try:
            data = self._tls.receive(data)
        except ssl.SSLError as error:
            log.debug("TLS with %s failed: %s", self._peer, error)
            self.close()
            return b""
        return data

    def _set_peer(self, request: Request) -> None:
        """Set a request's peer address, scheme and TLS version."""
        request.peer = self._peer
        if self._tls is not None:
            request.scheme, request.tls_version = "https", self._tls.version
        self._server.proxies.apply(request)

    def _handler(self) -> Handler:
        """Return the server's handler, or an HTTPS redirect for untrusted plain HTTP."""
        if self._server.tls is None or self._tls is not None or self._transport is None:
            return self._server.handler
        is_local = self._peer == _address_of(self._transport.get_extra_info("sockname"))
        allowed = is_local or self._server.proxies.trusts(self._peer)
        return self._server.handler if allowed else _redirect_to_https

    @property
    def _is_mutating(self) -> bool:
        """True if the current request may change state and so must run to completion."""
        request = self._current_request
        return not (
            request is None or request.method in SAFE_METHODS or READ_ONLY in request.context
        )

    def _note_half_close(self) -> bool:
        """Record that the client sends no more, and return True if that cancels the request."""
        if self._current_request is None:
            return False
        self._current_request.context[_HALF_CLOSED] = True
        return _CANCEL_AT_HALF_CLOSE in self._current_request.context

    def _clear_request(self) -> None:
        """Clear the current request after it has finished."""
        self._task = self._current_request = None
        if self._lost:
            self._server.connections.discard(self)

    def _arm(self, seconds: float) -> None:
        self._deadline = self._loop.time() + seconds

    def _disarm(self) -> None:
        self._deadline = 0.0

    def due(self) -> float:
        """Return the client's deadline in loop time, or infinity while the server is busy.

        Headers have a fixed timeout. A body has a grace period and must then arrive at a minimum
        average rate, so a fast client earns time for a long pause.
        """
        if self._deadline:
            return self._deadline
        if self._awaited_body() is None:
            return math.inf
        return (
            self._body_start + limits.BODY_GRACE_S + self._body_bytes / limits.BODY_BYTES_PER_S_MIN
        )

    def sweep(self, now: float) -> None:
        """Close the connection or fail the body if the client missed its deadline.

        The server calls this periodically.
        """
        if now < self.due():
            return
        if self._deadline and self._task is None and not self._closing:
            self.close()
        elif self._deadline:
            self.abort()
        elif (body := self._awaited_body()) is not None:
            body.fail("the client sends the body too slowly", code=STALLED)

    def abort(self) -> None:
        """Close immediately, possibly discarding unsent data."""
        self._closing = True
        self._disarm()
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """Close after sending any buffered data."""
        self._closing = True
        if self._transport is not None:
            unsent = self._transport.get_write_buffer_size()
            self._arm(limits.BODY_TIMEOUT_S if unsent else limits.LINGER_S)
            self._transport.close()

    @property
    def busy(self) -> bool:
        """True while a handler is running."""
        return self._task is not None


class Listener(ABC):
    """Listening sockets and their connections; `tls` is the HTTPS context or None."""

    def __init__(
        self,
        handler: Handler,
        connections_max: int | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        proxies: TrustedProxies | None = None,
        immediate: Callable[[Request], QuickResponse] | None = None,
    ) -> None:
        self.handler = handler
        self.immediate = immediate  # See `core.http.server.HttpServer`.
        self.tls = tls
        self.proxies = proxies or TrustedProxies()
        limit = connection_limit() if connections_max is None else connections_max
        self.connections: Admission[Connection] = Admission(limit)
        self.draining = False
        self._servers: list[asyncio.Server] = []
        self._sweeper: asyncio.TimerHandle | None = None

    async def listen(
        self, host: str = "", port: int = 0, *, listener: socket.socket | None = None
    ) -> int:
        """Listen on `host` and `port`, or on an existing socket, and return the port.

        Port 0 selects any free port.
        """
        loop = asyncio.get_running_loop()
        if listener is None:
            server = await loop.create_server(self._connection, host, port, backlog=1024)
        else:
            server = await loop.create_server(self._connection, sock=listener)
        self._servers.append(server)
        if self._sweeper is None:
            self._sweep()
        return int(server.sockets[0].getsockname()[1])

    @abstractmethod
    def _connection(self) -> Connection:
        """Create the protocol object for a new client."""

    def admit(self, connection: Connection) -> bool:
        """Register a new connection; return False if the server is at capacity."""
        return self.connections.admit(connection, asyncio.get_running_loop().time())

    def _sweep(self) -> None:
        """Check all deadlines once a second, which is cheaper than a timer per request."""
        loop = asyncio.get_running_loop()
        for connection in list(self.connections):
            connection.sweep(loop.time())
        self._sweeper = loop.call_later(SWEEP_S, self._sweep)

    async def stop(self, grace_s: float = 5.0) -> None:
        """Stop listening, give running requests `grace_s` to finish, then close."""
        self.draining = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        for server in self._servers:
            server.close()
        for connection in list(self.connections):
            if not connection.busy:
                connection.close()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + grace_s
        while self.connections and loop.time() < deadline:  # noqa: ASYNC110 - there is no event
            await asyncio.sleep(0.02)
        for connection in list(self.connections):
            connection.close()


def _address_of(end: object) -> str:
    """Return the IP address of a socket endpoint, or "local" for a non-IP socket.

    An IPv4-mapped IPv6 address is converted to IPv4, so that it matches IPv4 policy conditions.
    """
    if not isinstance(end, tuple):
        return "local"
    return str(end[0]).removeprefix("::ffff:") if "." in end[0] else str(end[0])


def connection_limit() -> int:
    """Return the connection limit, reserving some file descriptors for other uses."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files == resource.RLIM_INFINITY:
        return limits.CONNECTIONS_MAX
    return max(1, min(limits.CONNECTIONS_MAX, files - min(limits.OTHER_FILES, files // 2)))


def reason(status: int) -> bytes:
    """Return the reason phrase of a status code."""
    return _ENCODED_REASONS.get(status, b"Status")


def raw_error_response(status: int, message: str) -> bytes:
    """Return a connection-closing HTTP error for a request that reaches no handler."""
    text = f"{message}\n".encode("ascii", "replace")
    return (
        b"HTTP/1.1 %d %s\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n"
        b"Connection: close\r\nDate: %s\r\n\r\n%s"
        % (status, reason(status), len(text), formatdate(usegmt=True).encode(), text)
    )


def framing_error(request: Request) -> tuple[int, str] | None:
    """Return the status and reason for rejecting a request's headers, or None.

    This catches CONNECT, and violations of RFC 9112 (sections 3.2 and 6) that llhttp accepts.
    """
    headers = request.headers
    encoding, length = headers.get(b"transfer-encoding"), headers.get(b"content-length")
    if request.method == "CONNECT":
        return 405, "this server is not a proxy"
    if b"host" not in headers and request.version != "1.0":
        return 400, "the Host header is missing"
    if encoding is None:
        is_number = length is None or (length.isdigit() and len(length) <= LENGTH_DIGITS_MAX)
        return None if is_number else (400, "Content-Length is not a number")
    if length is not None or request.version == "1.0":
        return 400, "Transfer-Encoding cannot be used with Content-Length or with HTTP/1.0"
    is_chunked = encoding.strip().lower() == b"chunked"
    return None if is_chunked else (501, "only the chunked transfer encoding is supported")


def report_failure(request: Request, error: BaseException) -> None:
    """Log why a response was not completed, unless the client caused the failure."""
    if isinstance(error, BodyTruncated | ConnectionError | asyncio.CancelledError):
        return
    # The headers were already sent, so the connection is closed mid-body.
    if isinstance(error, RingstackError):
        log.warning("%s %s was aborted: %s", request.method, request.path, error.message)
    else:
        log.error("request handler failed", exc_info=error)


async def _redirect_to_https(request: Request) -> Response:
    """Redirect a plain HTTP request to HTTPS."""
    target = f"{request.path}?{request.query}" if request.query else request.path
    location = request.site.replace("http:", "https:", 1) + target
    text = b"This server requires HTTPS: use an https:// URL\n"
    return Response(308, [("Location", location), ("Content-Type", "text/plain")], text)


async def close_body(body: object) -> None:
    """Close a response body iterator to release its resources."""
    close = getattr(body, "aclose", None)
    if close is not None:
        await close()


def ascii_request_line(data: bytes) -> bytes:
    """Percent-encode non-ASCII bytes in the request line, which some clients send raw."""
    end = data.find(b"\n")
    line = data if end < 0 else data[:end]
    if line.isascii() or not REQUEST_LINE.match(line):
        return data
    return NOT_ASCII.sub(lambda match: b"%%%02X" % match[0][0], line) + data[len(line) :]
