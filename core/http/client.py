"""Minimal HTTP client for calls within this cloud.

It sends JSON or bytes and uses one connection per call. For external servers, use
`core.http.external_client`.

The client connects only to the base URL that an operator configured, follows no redirects, and
limits time and response size. With `https`, the system must trust the certificate for that host
name.

A connection failure or timeout raises Unavailable. A response with any status is returned normally.
"""

from __future__ import annotations

import asyncio
import ssl
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import httptools
import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Unavailable, describe
from core.http.message import header_text
from core.observability.trace import Span

TIMEOUT_S = 60.0
CONNECT_TIMEOUT_S = 5.0
BODY_BYTES_MAX = 64 << 20
READ_BYTES = 256 << 10


class Reply(NamedTuple):
    """An HTTP response, with header names in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """Return the decoded JSON body, or None if the body is not JSON."""
        try:
            return msgspec.json.decode(self.body)
        except DECODE_ERRORS:
            return None


class _Collector:
    """Parser callbacks that accumulate a response."""

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.pieces: list[bytes] = []
        self.size = 0
        self.head_done = self.done = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = header_text(value)

    def on_headers_complete(self) -> None:
        self.head_done = True

    def on_body(self, piece: bytes) -> None:
        self.size += len(piece)
        if self.size > BODY_BYTES_MAX:
            raise Unavailable("LongAnswer", "the response exceeds the size limit")
        self.pieces.append(piece)

    def on_message_complete(self) -> None:
        self.done = True


class Client:
    """An HTTP client for paths below one base URL (`http://host:port/prefix`)."""

    def __init__(self, base: str) -> None:
        parts = urlsplit(base)
        assert parts.scheme in {"http", "https"}, "the base address must be an HTTP URL"
        assert parts.hostname is not None
        self._tls = ssl.create_default_context() if parts.scheme == "https" else None
        self._host, self._port = parts.hostname, parts.port or (443 if self._tls else 80)
        self._authority = parts.netloc
        self._path = parts.path.rstrip("/")

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> Reply:
        """Send one request; `body` is bytes or a value to encode as JSON.

        Raises:
            Unavailable: The server is unreachable, times out or sends an incomplete response.
        """
        data = b"" if body is None else body
        request_headers = {"Host": self._authority, "Connection": "close", **(headers or {})}
        if not isinstance(data, bytes):
            data = msgspec.json.encode(data)
            request_headers.setdefault("Content-Type", "application/json")
        if data or method not in {"GET", "HEAD", "DELETE"}:
            request_headers["Content-Length"] = str(len(data))
        head = f"{method} {self._path}{path} HTTP/1.1\r\n" + "".join(
            f"{name}: {value}\r\n" for name, value in request_headers.items()
        )
        if not head.count("\n") == head.count("\r") == len(request_headers) + 1:
            raise ValueError("a request path or header contains a line break")
        try:
            async with (
                Span(f"{method} {path.partition('?')[0]}", self._authority),
                asyncio.timeout(timeout_s),
            ):
                return await self._exchange(head.encode("latin-1") + b"\r\n", data, method)
        except (OSError, TimeoutError, httptools.HttpParserError) as error:
            raise Unavailable(
                "NoAnswer", f"{self._authority} does not respond: {describe(error)}"
            ) from None

    async def _exchange(self, head: bytes, data: bytes, method: str) -> Reply:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(self._host, self._port, ssl=self._tls)
        try:
            writer.write(head)
            if data:
                writer.write(data)
            await writer.drain()
            return await _receive(reader, method)
        finally:
            writer.close()


async def _receive(reader: asyncio.StreamReader, method: str) -> Reply:
    collector = _Collector()
    parser = httptools.HttpResponseParser(collector)
    while not collector.done:
        piece = await reader.read(READ_BYTES)
        if not piece:
            break
        parser.feed_data(piece)
        if method == "HEAD" and collector.head_done:
            break
    status = parser.get_status_code()
    length = collector.headers.get("content-length")
    complete = collector.done or (method == "HEAD" and collector.head_done)
    if not status or (not complete and (length is None or int(length) != collector.size)):
        raise Unavailable("CutAnswer", "the connection closed before the response was complete")
    return Reply(status, collector.headers, b"".join(collector.pieces))
