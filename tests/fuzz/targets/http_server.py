"""Both HTTP servers. The mode selects the server and the size of the pieces."""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from typing import NamedTuple

import h11

from core import limits
from core.api.server import ApiServer
from core.http.listener import Listener
from core.http.message import BodyTruncated, Request, Response
from core.http.server import HttpServer
from tests.fuzz.harness import split
from tests.fuzz.transport import MemoryTransport
from tests.support.virtual_time import run

STATUSES = {b"100", b"200", b"400", b"405", b"414", b"431", b"501"}
FILLER = b"~~~"  # Expands, so that short inputs reach the size limits.
GET = b"GET /bucket/a%20b?x=1 HTTP/1.1\r\nHost: h\r\nX-A: 1\r\nX-A: 2\r\n\r\n"
PUT = b"PUT /k HTTP/1.1\r\nHost: h\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n3;e=1\r\nabc\r\n0\r\nX-T: 1\r\n\r\n"
REQUESTS = (
    GET + b"HEAD http://h:80/k?stream HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n",
    PUT + b"Expect: 100-continue\r\nContent-Length: 5\r\n\r\nhello" + GET,
    PUT + CHUNKED + GET,
    PUT + b"Connection: upgrade\r\nUpgrade: h2c\r\n" + CHUNKED,
    b"POST /unread?stream HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab" + GET,
    b"OPTIONS * HTTP/1.0\r\nConnection: keep-alive\r\nX-Long: ~~~\r\n\r\n" + GET,
)


class Received(NamedTuple):
    method: str
    target: tuple[str, str]
    headers: dict[bytes, bytes]
    body: bytes | None  # None if the handler did not read the body.


def seeds() -> list[bytes]:
    return [bytes([mode]) + request for mode in (14, 15) for request in REQUESTS]


def check(mode: int, data: bytes) -> bool:
    server_type = ApiServer if mode & 1 else HttpServer
    data = data.replace(FILLER, b"a" * 7000, 100)
    unsplit = run(lambda _: _serve(server_type, split(data, 1 << 18)))
    pieces = run(lambda _: _serve(server_type, split(data, mode >> 1)))
    # A malformed request discards the requests that are still queued, so one list may be shorter.
    assert unsplit[: len(pieces)] == pieces[: len(unsplit)], (
        "the requests depend on the packet sizes"
    )
    requests = max(unsplit, pieces, key=len)
    for request, body in zip(requests, _reference_bodies(data), strict=False):
        assert request.body in {None, body}, "h11 finds another end of the request"
    return bool(unsplit) and unsplit == pieces


async def _serve(server_type: type[Listener], pieces: list[bytes]) -> list[Received]:
    received: list[Received] = []

    async def stream() -> AsyncIterator[bytes]:
        yield b"streamed\n"

    async def handle(request: Request) -> Response:
        try:
            body = None if request.path == "/unread" else await request.body.read_all(1 << 70)
        except BodyTruncated:
            return Response(400)
        assert body is None or request.body.length in {None, len(body)}
        fields = b"".join([*request.headers, *request.headers.values()])
        assert len(fields) <= limits.HEADER_BYTES_MAX
        assert not re.search(rb"[\0\r\n]", fields + (request.path + request.query).encode())
        assert request.path.startswith("/")
        received.append(
            Received(request.method, (request.path, request.query), request.headers, body)
        )
        return Response(200, (), stream() if request.query == "stream" else b"done\n")

    server = server_type(handle)
    transport = MemoryTransport(server._connection())
    await transport.deliver(pieces)
    await transport.finish()
    assert set(re.findall(rb"(?m)^HTTP/\d\.\d (\d+)", bytes(transport.output))) <= STATUSES
    assert not server.connections
    return received


def _reference_bodies(data: bytes) -> list[bytes]:
    """Return the bodies of the leading requests that an independent parser accepts."""
    bodies: list[bytes] = []
    with contextlib.suppress(h11.RemoteProtocolError):
        while data:
            parser, body = h11.Connection(h11.SERVER), b""
            parser.receive_data(data)
            while isinstance(event := parser.next_event(), h11.Request | h11.Data):
                body += event.data if isinstance(event, h11.Data) else b""
            if not isinstance(event, h11.EndOfMessage):
                break
            bodies.append(body)
            data = parser.trailing_data[0]
    return bodies
