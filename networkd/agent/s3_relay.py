"""Relay of guests' S3 requests from the metadata address to this host's object store.

Guests therefore need no route to the object store, which may listen on loopback only. The relay
passes only requests that are signed for S3 with a temporary key. The object store routes by that
signature, so its other APIs are unreachable. Bodies are streamed, one request per connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections import Counter
from collections.abc import AsyncIterator, Callable

from core.errors import Refused
from core.http.message import with_retry_after
from core.http.server import Request, Response

SOURCE = b"169.254.169.254"  # A tenant chooses its guests' addresses, so they prove nothing.
CONCURRENT_MAX, CONCURRENT_PER_PORT_MAX = 256, 12
PAUSE_S = 120.0  # The longest wait for the object store.
READ_BYTES = 64 << 10
# The rest of the header has no slash, so it cannot hold the scope of another service.
AUTHORIZATION = re.compile(
    rb"AWS4-HMAC-SHA256 Credential=ASIA[A-Z2-7]+/[0-9]{8}/[\w-]*/s3/aws4_request,[^/]*"
)
_HOP_HEADERS = frozenset({b"connection", b"keep-alive", b"transfer-encoding", b"upgrade"})
_UPSTREAM_ERRORS = (OSError, EOFError, ValueError, asyncio.LimitOverrunError)


def is_for_s3(request: Request) -> bool:
    """Return True if a request has an AWS signature, which no metadata request has."""
    return request.headers.get(b"authorization", b"").startswith(b"AWS")


def _error(status: int, code: str, message: str) -> Response:
    body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
    return with_retry_after(Response(status, [("Content-Type", "application/xml")], body))


def _request_head(request: Request) -> bytes:
    headers = {
        name: value
        for name, value in request.headers.items()
        if name not in _HOP_HEADERS and not name.startswith((b"x-forwarded-", b"forwarded"))
    }
    headers |= {b"connection": b"close", b"x-forwarded-for": SOURCE}
    if request.body.length is None:
        headers[b"transfer-encoding"] = b"chunked"
    target = f"{request.path}?{request.query}" if request.query else request.path
    lines = [f"{request.method} {target} HTTP/1.1".encode(), *map(b": ".join, headers.items())]
    return b"\r\n".join([*lines, b"", b""])


async def _send_body(request: Request, writer: asyncio.StreamWriter) -> None:
    is_chunked = request.body.length is None
    try:
        async for chunk in request.body:
            writer.write(b"%x\r\n%s\r\n" % (len(chunk), chunk) if is_chunked else chunk)
            await writer.drain()
        if is_chunked:
            writer.write(b"0\r\n\r\n")
    except Refused:  # The guest's body is incomplete, so the object store must discard it.
        writer.transport.abort()
    except (OSError, RuntimeError):  # The object store has rejected the request early.
        return


async def _read_head(reader: asyncio.StreamReader, request: Request) -> tuple[int, list[bytes]]:
    """Return the final response's status and header lines, waiting while an upload progresses."""
    while True:
        sent_bytes = request.body.consumed_bytes
        try:
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), PAUSE_S)
        except TimeoutError:
            if request.body.consumed_bytes == sent_bytes:
                raise
            continue
        if (status := int(head[9:12])) != 100:
            return status, head.split(b"\r\n")[1:-2]


class _ResponseBody:
    """A response body whose `aclose` releases the relay's resources, even if it was never read."""

    def __init__(
        self, reader: asyncio.StreamReader, cleanup: contextlib.AsyncExitStack, *, is_chunked: bool
    ) -> None:
        self._reader, self._is_chunked, self.aclose = reader, is_chunked, cleanup.aclose

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        chunk = b""
        try:
            async with asyncio.timeout(PAUSE_S):
                if self._is_chunked:
                    size = int(await self._reader.readuntil(b"\r\n"), 16)
                    chunk = (await self._reader.readexactly(size + 2))[:-2]
                else:
                    chunk = await self._reader.read(READ_BYTES)
        finally:
            if not chunk:
                await self.aclose()
        if not chunk:
            raise StopAsyncIteration
        return chunk


class S3Relay:
    """The relay to the object store at `host` and `port`.

    The caller must set `project_of`, which returns the project of a network port. A project may
    have only as many requests as remain free, so that it cannot block other projects.
    """

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._requests_by_port: Counter[str] = Counter()
        self._requests_by_project: Counter[str] = Counter()
        self.project_of: Callable[[str], str] = lambda port_id: port_id

    async def handle(self, port_id: str, request: Request) -> Response:
        """Forward a request of the guest at a network port, and stream the response."""
        if not AUTHORIZATION.fullmatch(request.headers[b"authorization"]):
            text = "This endpoint accepts only S3 requests with Signature V4 and a temporary key."
            return _error(403, "AccessDenied", text)
        active, project_id = self._requests_by_port, self.project_of(port_id)
        free = CONCURRENT_MAX - active.total()
        if (
            active[port_id] >= CONCURRENT_PER_PORT_MAX
            or self._requests_by_project[project_id] >= free
        ):
            return _error(503, "SlowDown", "Please reduce your request rate.")
        async with contextlib.AsyncExitStack() as cleanup:
            active[port_id] += 1
            self._requests_by_project[project_id] += 1
            cleanup.callback(self._release, port_id, project_id)
            try:
                reader, writer = await asyncio.open_connection(*self._address)
                cleanup.callback(writer.transport.abort)
                writer.write(_request_head(request))
                cleanup.callback(asyncio.create_task(_send_body(request, writer)).cancel)
                status, lines = await _read_head(reader, request)
            except _UPSTREAM_ERRORS:
                return _error(503, "ServiceUnavailable", "The object store did not respond.")
            fields = [line.partition(b": ")[::2] for line in lines]
            by_name = {name.lower(): value for name, value in fields}
            headers = [
                (name.decode(), value.decode(errors="replace"))
                for name, value in fields
                if name.lower() not in {*_HOP_HEADERS, b"content-length", b"date"}
            ]
            length = int(by_name[b"content-length"]) if b"content-length" in by_name else None
            request.keep_alive &= request.body.complete  # `_send_body` may still be reading.
            is_chunked = b"transfer-encoding" in by_name
            body = _ResponseBody(reader, cleanup.pop_all(), is_chunked=is_chunked)
            return Response(status, headers, body, length=length)

    def _release(self, port_id: str, project_id: str) -> None:
        self._requests_by_project -= Counter([project_id])
        self._requests_by_port -= Counter([port_id])
