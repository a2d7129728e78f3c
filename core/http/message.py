"""HTTP request and response types for handlers, with streaming bodies.

A body has one reader, which pulls data and signals the connection when it can take more. Only the
framing marks the end of a body, so a disconnect is never mistaken for completion.
"""

from __future__ import annotations

import asyncio
import collections
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any, Protocol

from core import limits
from core.errors import Refused

Headers = Sequence[tuple[str, str]]
STALLED = "RequestTimeout"  # Error code that clients treat as retryable.
RETRY_AFTER = ("Retry-After", "2")  # In seconds, for a 503 response.
TOKEN = re.compile(r"[0-9A-Za-z!#$%&'*+.^_`|~-]+")


class Flow(Protocol):
    """The flow control interface that a connection offers to a body."""

    def want_body(self) -> None:
        """Signal that the reader is waiting for more data."""
        ...

    def resume_input(self) -> None:
        """Signal that the buffer has space for more data."""
        ...


class BodyTruncated(Refused):
    """The client disconnected or broke the framing before the body was complete.

    The code `STALLED` means that the client was too slow.
    """


class Body:
    """A request body as a stream of chunks, with back-pressure and a single reader."""

    __slots__ = (
        "_chunks",
        "_connection",
        "_error",
        "_waiter",
        "buffered",
        "complete",
        "consumed_bytes",
        "length",
    )

    def __init__(self, connection: Flow | None, length: int | None) -> None:
        self._connection = connection
        self._chunks: collections.deque[bytes] = collections.deque()
        self._waiter: asyncio.Future[None] | None = None
        self._error: BodyTruncated | None = None
        self.buffered = 0
        self.consumed_bytes = 0  # Bytes consumed by the reader.
        self.complete = False
        self.length = length  # Content-Length in bytes, or None if chunked.

    async def read(self) -> bytes:
        """Return the next chunk, or empty bytes at the end of the body.

        Raises:
            BodyTruncated: The body ended early or stalled.
        """
        while not self._chunks:
            if self.complete:
                return b""
            if self._error is not None:
                raise self._error
            if self._connection is not None:
                self._connection.want_body()
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(limits.UPLOAD_PAUSE_S):
                    await self._waiter
            except TimeoutError:
                self.fail("the client stopped sending the body", code=STALLED)
            finally:
                self._waiter = None
        chunk = self._chunks.popleft()
        self.buffered -= len(chunk)
        self.consumed_bytes += len(chunk)
        if self._connection is not None and self.buffered < limits.BODY_BUFFER_LOW_BYTES:
            self._connection.resume_input()
        return chunk

    async def read_all(self, size_max: int) -> bytes:
        """Read the entire body.

        Raises:
            Refused: With code EntityTooLarge, if it exceeds `size_max` bytes.
        """
        if self.length is not None and self.length > size_max:
            raise Refused("EntityTooLarge", f"the body is larger than {size_max} bytes")
        parts: list[bytes] = []
        total = 0
        while chunk := await self.read():
            total += len(chunk)
            if total > size_max:
                raise Refused("EntityTooLarge", f"the body is larger than {size_max} bytes")
            parts.append(chunk)
        return b"".join(parts)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield all chunks in order."""
        while chunk := await self.read():
            yield chunk

    def feed(self, chunk: bytes) -> None:
        """Buffer a chunk from the parser."""
        self._chunks.append(chunk)
        self.buffered += len(chunk)
        self._wake()

    def finish(self) -> None:
        """Mark the body as complete."""
        self.complete = True
        self._wake()

    def fail(self, message: str, *, code: str = "BodyTruncated") -> None:
        """Fail the stream; the reader still receives buffered chunks first."""
        if not self.complete and self._error is None:
            self._error = BodyTruncated(code, message)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class Request:
    """An HTTP request.

    Attributes:
        path: The path of the target, still percent-encoded.
        query: The query string, still percent-encoded.
        headers: Byte values by lower-case name. Repeated headers are joined with commas.
        peer: The client's address.
        scheme: "http" or "https".
        tls_version: "1.2" or "1.3" if the client's TLS connection ends here, otherwise empty.
        context: Request ID, identity and timings. Set by the server, never from headers.
    """

    __slots__ = (
        "body",
        "context",
        "headers",
        "keep_alive",
        "method",
        "path",
        "peer",
        "query",
        "scheme",
        "tls_version",
        "version",
    )

    def __init__(self, method: str, path: str, query: str, headers: dict[bytes, bytes]) -> None:
        self.version = "1.1"
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.body = Body(None, 0)
        self.keep_alive = True
        self.peer = ""
        self.scheme = "http"
        self.tls_version = ""
        self.context: dict[str, Any] = {}

    @property
    def site(self) -> str:
        """The scheme and host that the client used, as a URL prefix."""
        return f"{self.scheme}://{self.headers.get(b'host', b'localhost').decode('latin-1')}"

    def header(self, name: str) -> str | None:
        """Return a header's value as text (UTF-8, else Latin-1), or None."""
        value = self.headers.get(name.lower().encode("latin-1"))
        return None if value is None else header_text(value)


def header_text(value: bytes) -> str:
    """Decode a header value as UTF-8, falling back to the historical Latin-1 (RFC 9110)."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def is_header_name(name: str) -> bool:
    """Return True if a name is a valid header name (a token, RFC 9110 section 5.6.2)."""
    return TOKEN.fullmatch(name) is not None


class Response:
    """An HTTP response whose `body` is bytes or an async iterator of chunks.

    For an iterator, `length` is the total size in bytes, sent as Content-Length, or None for
    chunked encoding. For HEAD, `length` is the Content-Length to report.

    An abort after the headers closes the connection, which is the only way to signal that a body
    cannot be completed.
    """

    __slots__ = ("body", "headers", "length", "status")

    def __init__(
        self,
        status: int,
        headers: Headers = (),
        body: bytes | AsyncIterator[bytes] = b"",
        *,
        length: int | None = None,
    ) -> None:
        self.status = status
        self.headers: list[tuple[str, str]] = list(headers)
        self.body = body
        self.length = length


def with_retry_after(response: Response) -> Response:
    """Add a Retry-After header to a 503 response that has none, and return the response."""
    if response.status == 503 and all(name != RETRY_AFTER[0] for name, _ in response.headers):
        response.headers.append(RETRY_AFTER)
    return response
