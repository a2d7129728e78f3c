"""Object responses: conditions, ranges and multipart/byteranges.

The bytes come from a `Source`, so plain objects, large objects and manifests share one code path. A
small object is served from memory without a generator.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from core.http.server import Headers, Response
from proxy.swift.call import Call
from proxy.swift.protocol import condition, ranges
from proxy.swift.protocol.errors import HTML, SwiftError

# In-memory bodies up to this size are sent with the head in one write.
SINGLE_WRITE_BYTES_MAX = 64 * 1024


class Source(NamedTuple):
    """The content of a GET: `buffered` if in memory, otherwise `read(start, length)`."""

    size: int
    etags: tuple[str, ...]  # The primary tag, followed by any alternative tags.
    modified_us: int
    content_type: str
    read: Callable[[int, int], AsyncIterator[bytes]]
    buffered: bytes | None = None


def deliver(call: Call, source: Source, headers: list[tuple[str, str]]) -> Response:
    """Build a GET or HEAD response.

    `headers` must hold all headers except Content-Type and Content-Length.
    """
    if condition.has_conditions(call.headers):
        status = condition.read_status(call.headers, source.etags, source.modified_us)
        if status is not None:
            return _condition_failed_response(status, headers)
    if call.method == "HEAD":
        headers.append(("Content-Type", source.content_type))
        return Response(200, headers, length=source.size)
    value = call.header(b"range")
    if value is not None:
        specs = ranges.parse(value)
        if specs and condition.range_applies(call.headers, source.etags, source.modified_us):
            return _range_response(call, source, headers, specs)
    headers.append(("Content-Type", source.content_type))
    if source.buffered is not None:
        return Response(200, headers, source.buffered)
    return Response(200, headers, source.read(0, source.size), length=source.size)


def _condition_failed_response(status: int, headers: Headers) -> Response:
    if status == 304:
        return Response(304, headers)
    return Response(412, [*headers, HTML])


def _range_response(
    call: Call, source: Source, headers: list[tuple[str, str]], specs: list[ranges.Spec]
) -> Response:
    size = source.size
    spans = ranges.satisfiable(specs, size)
    if not spans:
        validators = [(n, v) for n, v in headers if n in {"Etag", "Last-Modified", "X-Timestamp"}]
        extra = [*validators, ("Accept-Ranges", "bytes"), ("Content-Range", f"bytes */{size}")]
        raise SwiftError(416, headers=extra)
    if size == 0:
        headers.append(("Content-Type", source.content_type))
        return Response(200, headers)
    if len(spans) == 1:
        start, length = spans[0]
        headers.append(("Content-Type", source.content_type))
        headers.append(("Content-Range", ranges.content_range(spans[0], size)))
        if source.buffered is not None:
            return Response(206, headers, source.buffered[start : start + length])
        return Response(206, headers, source.read(start, length), length=length)
    boundary = call.env.random_bytes(16).hex()
    headers.append(("Content-Type", f"multipart/byteranges;boundary={boundary}"))
    length = ranges.multipart_length(boundary, source.content_type, spans, size)
    return Response(206, headers, _parts(source, spans, boundary), length=length)


async def _parts(source: Source, spans: list[ranges.Span], boundary: str) -> AsyncIterator[bytes]:
    for span in spans:
        yield ranges.part_head(boundary, source.content_type, span, source.size)
        start, length = span
        if source.buffered is not None:
            yield source.buffered[start : start + length]
        else:
            async for chunk in source.read(start, length):
                yield chunk
        yield b"\r\n"
    yield f"--{boundary}--".encode()
