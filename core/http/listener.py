"""Listening for HTTP, whoever parses it: the engine of the object port (`core.http.server`) or aiohttp (`core.api.server`).

It promises: connections are shared out among addresses (`core.http.admission`), and one whose client dawdles is ended. A request that may
change something is finished once all of it has arrived, whether its client stays or not, and counts as a connection until then; one that
only reads is cancelled with its connection. With a certificate, HTTPS and HTTP come in by the same port; HTTP is then served to the
machine itself and to trusted proxies, others are led to HTTPS.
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

# A parser keeps an unfinished header line or trailer to itself; this is how much of it we let come.
BARREN_BYTES_MAX = limits.URL_BYTES_MAX + limits.HEADER_BYTES_MAX + 512 * limits.KIB
NOT_ASCII = re.compile(rb"[\x80-\xff]")
REQUEST_LINE = re.compile(rb"[A-Z]+ (/|http)")
LENGTH_DIGITS_MAX = 64  # llhttp takes any number of zeros before a length, and `int` does not
REASONS = {status.value: status.phrase for status in HTTPStatus}
SWEEP_S = 1.0
BODYLESS = frozenset({204, 304})
READING = frozenset({"GET", "HEAD", "OPTIONS"})  # the safe methods of RFC 9110, section 9.2.1
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

Handler = Callable[[Request], Awaitable[Response]]


class Connection(asyncio.Protocol, ABC):
    """One client: who it is, its TLS, how long it may take, and the request at work."""

    def __init__(self, server: Listener) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._task: asyncio.Task[object] | None = None
        self._at_work: Request | None = None  # what the task answers
        self._deadline = 0.0  # loop time at which it goes unless the client acts; 0 = none
        self._body_from = 0.0  # loop time since when the client could have sent the body
        self._body_bytes = 0
        self._lost = self._closing = self._ended = False
        self._peer = self.origin = ""
        self._tls: TlsTransport | None = None
        self._begun = False  # something has come

    @abstractmethod
    def _take(self, data: bytes) -> None:
        """What the client says, decrypted."""

    @abstractmethod
    def _awaited_body(self) -> Body | None:
        """The body that the client is to send now."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register and start the idle clock."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        self._peer = _address_of(transport.get_extra_info("peername"))
        self.origin = origin_of(self._peer)
        self._transport.set_write_buffer_limits(high=1 << 20)
        self._arm(limits.HEADER_TIMEOUT_S)
        if not self._server.admit(self):
            self._transport.write(refusal(503, "too many connections"))
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Nobody reads on for a client that has gone; a change counts until it is finished, see `_rest`."""
        del exc
        self._closing = self._lost = True
        self._disarm()
        if self._changes:
            return
        if self._task is not None:
            self._task.cancel()  # one that has not begun does nothing more, so it is not left to the task to discard us
        self._server.connections.discard(self)

    def data_received(self, data: bytes) -> None:
        """Decrypt, if the connection began with TLS."""
        if self._closing:
            return
        # later it would be too late: who sits in between could have asked for an answer that the client then takes for its own
        if self._tls is not None or (not self._begun and data[0] == HANDSHAKE):
            data = self._decrypt(data)
        self._begun = True
        if data:
            self._take(data)
        if (
            self._tls is not None
            and self._tls.ended
            and not self._ended
            and not self.eof_received()
        ):
            self.close()

    def _decrypt(self, data: bytes) -> bytes:
        """What a client that speaks TLS says; empty when that is nothing yet, or when it is no TLS that we speak."""
        transport = self._transport
        assert transport is not None
        if self._tls is None:
            if self._server.tls is None:
                return data
            self._transport = self._tls = TlsTransport(transport, self._server.tls)
        try:
            data = self._tls.receive(data)
        except ssl.SSLError as error:
            log.debug("no TLS with %s: %s", self._peer, error)
            self.close()
            return b""
        return data

    def _introduce(self, request: Request) -> None:
        """Tell a request who sent it, and how."""
        request.peer = self._peer
        if self._tls is not None:
            request.scheme, request.tls_version = "https", self._tls.version
        self._server.proxies.apply(request)

    def _handler(self) -> Handler:
        """The server's, unless strangers on the way could read this connection, and need not."""
        if self._server.tls is None or self._tls is not None or self._transport is None:
            return self._server.handler
        is_near = self._peer == _address_of(self._transport.get_extra_info("sockname"))
        may = is_near or self._server.proxies.trusts(self._peer)
        return self._server.handler if may else _lead_to_https

    @property
    def _changes(self) -> bool:
        """The request at work may change something, so it is not left half done."""
        return self._at_work is not None and self._at_work.method not in READING

    def _rest(self) -> None:
        """The request at work has ended."""
        self._task = self._at_work = None
        if self._lost:
            self._server.connections.discard(self)

    def _arm(self, seconds: float) -> None:
        self._deadline = self._loop.time() + seconds

    def _disarm(self) -> None:
        self._deadline = 0.0

    def due(self) -> float:
        """Loop time by which the client must have acted; infinity while it waits for us.

        A head has a time of its own. A body may take a while to begin, and must then come at a least rate, of which a
        fast client has soon put by enough for a long pause.
        """
        if self._deadline:
            return self._deadline
        if self._awaited_body() is None:
            return math.inf
        return (
            self._body_from + limits.BODY_GRACE_S + self._body_bytes / limits.BODY_BYTES_PER_S_MIN
        )

    def sweep(self, now: float) -> None:
        """End what the client has kept waiting for too long (called by the server now and then)."""
        if now < self.due():
            return
        if self._deadline and self._task is None and not self._closing:
            self.close()
        elif self._deadline:
            self.abort()
        elif (body := self._awaited_body()) is not None:
            body.fail("the client sends the body too slowly", code=STALLED)

    def abort(self) -> None:
        """Close at once; what is written may be lost."""
        self._closing = True
        self._disarm()
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """Close after what is written has been sent."""
        self._closing = True
        if self._transport is not None:
            unsent = self._transport.get_write_buffer_size()
            self._arm(limits.BODY_TIMEOUT_S if unsent else limits.LINGER_S)
            self._transport.close()

    @property
    def busy(self) -> bool:
        """A handler is at work."""
        return self._task is not None


class Listener(ABC):
    """Listening sockets and their connections. `tls` is the context for HTTPS, None for none."""

    def __init__(
        self,
        handler: Handler,
        connections_max: int | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        proxies: TrustedProxies | None = None,
    ) -> None:
        self.handler = handler
        self.tls = tls
        self.proxies = proxies or TrustedProxies()
        most = most_connections() if connections_max is None else connections_max
        self.connections: Admission[Connection] = Admission(most)
        self.draining = False
        self._servers: list[asyncio.Server] = []
        self._sweeper: asyncio.TimerHandle | None = None

    async def listen(
        self, host: str = "", port: int = 0, *, listener: socket.socket | None = None
    ) -> int:
        """Listen on host:port (0 = any free port), or on a socket that listens; returns the port."""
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
        """What speaks with a new client."""

    def admit(self, connection: Connection) -> bool:
        """Take a new connection; False when there is no room."""
        return self.connections.admit(connection, asyncio.get_running_loop().time())

    def _sweep(self) -> None:
        """Look for idle connections once a second: cheaper than a timer for each request."""
        loop = asyncio.get_running_loop()
        for connection in list(self.connections):
            connection.sweep(loop.time())
        self._sweeper = loop.call_later(SWEEP_S, self._sweep)

    async def stop(self, grace_s: float = 5.0) -> None:
        """Stop listening, let running requests finish for `grace_s`, then close."""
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
        while self.connections and loop.time() < deadline:  # noqa: ASYNC110 - they end one by one
            await asyncio.sleep(0.02)
        for connection in list(self.connections):
            connection.close()


def _address_of(end: object) -> str:
    """An end of a socket as policies name it: one of IPv4 as such, also where a socket of IPv6 took it."""
    if not isinstance(end, tuple):
        return "local"
    return str(end[0]).removeprefix("::ffff:") if "." in end[0] else str(end[0])


def most_connections() -> int:
    """How many clients a process can serve at once: it needs some of the files that it may open for other things."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files == resource.RLIM_INFINITY:
        return limits.CONNECTIONS_MAX
    return max(1, min(limits.CONNECTIONS_MAX, files - min(limits.OTHER_FILES, files // 2)))


def reason(status: int) -> bytes:
    """Reason phrase of a status code."""
    return REASONS.get(status, "Status").encode()


def refusal(status: int, message: str) -> bytes:
    """The last answer on a connection, to what no handler gets to see."""
    text = f"{message}\n".encode("ascii", "replace")
    return (
        b"HTTP/1.1 %d %s\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n"
        b"Connection: close\r\nDate: %s\r\n\r\n%s"
        % (status, reason(status), len(text), formatdate(usegmt=True).encode(), text)
    )


def fault_of_framing(request: Request) -> tuple[int, str] | None:
    """Status and reason for a head that llhttp lets pass and RFC 9112 does not (sections 3.2 and 6), or that is not for us. Pure."""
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
        return 400, "Transfer-Encoding goes neither with Content-Length nor with HTTP/1.0"
    is_chunked = encoding.strip().lower() == b"chunked"
    return None if is_chunked else (501, "only the chunked transfer encoding is supported")


def report_failure(request: Request, error: BaseException) -> None:
    """Log why a request got no whole answer, unless the reason is its client."""
    if isinstance(error, BodyTruncated | ConnectionError | asyncio.CancelledError):
        return
    if isinstance(error, RingstackError):  # in mid-body: the head is sent, so the connection is cut
        log.warning("%s %s was cut short: %s", request.method, request.path, error.message)
    else:
        log.error("request handler failed", exc_info=error)


async def _lead_to_https(request: Request) -> Response:
    """The answer to who came by HTTP and must not."""
    target = f"{request.path}?{request.query}" if request.query else request.path
    where = request.site.replace("http:", "https:", 1) + target
    text = b"This server speaks HTTPS: begin its address with https://\n"
    return Response(308, [("Location", where), ("Content-Type", "text/plain")], text)


async def close_body(body: object) -> None:
    """Let the body of an answer give back what it holds."""
    close = getattr(body, "aclose", None)
    if close is not None:
        await close()


def ascii_request_line(data: bytes) -> bytes:
    """Percent-encode bytes outside ASCII in the first line: some clients send their targets raw."""
    end = data.find(b"\n")
    line = data if end < 0 else data[:end]
    if line.isascii() or not REQUEST_LINE.match(line):
        return data
    return NOT_ASCII.sub(lambda found: b"%%%02X" % found[0][0], line) + data[len(line) :]
