"""GET and HEAD for static and dynamic large objects and S3 multipart objects.

Unlike plain objects, they have a different data source and a quoted etag that is not the MD5 of the
data. They also support `multipart-manifest=get` and `part-number`. A missing or changed segment
returns 409 before the first byte.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
from collections.abc import AsyncIterator

import msgspec

from core.http.server import Response
from proxy.large_objects import DLO, SLO, LargeObject, Segment, listed_etag, open_large
from proxy.swift import manifest
from proxy.swift.auth import read_authorizer
from proxy.swift.call import Call
from proxy.swift.object_response import Source, deliver
from proxy.swift.protocol import condition, ranges
from proxy.swift.protocol.errors import SwiftError
from proxy.swift.protocol.names import quoted
from store.record import ObjectRecord, StoredObject

MANIFEST_TYPE = "application/json; charset=utf-8"
Headers = list[tuple[str, str]]


def is_assembled(stored_object: StoredObject) -> bool:
    """Return True for a static, dynamic or multipart object."""
    record = stored_object.record
    return SLO in record.attributes or DLO in record.attributes or bool(record.parts)


async def get(call: Call, stored_object: StoredObject, headers: Headers) -> Response:
    """Handle GET or HEAD. `headers` are the record's headers, with the etag first."""
    record = stored_object.record
    if SLO in record.attributes:
        return await _get_static(call, stored_object, headers)
    if record.parts:
        return await _get_multipart(call, stored_object, headers)
    if call.params.get("multipart-manifest") == "get":
        return deliver(call, stored_source(call, stored_object, record.content_type), headers)
    large = await open_large(call.store, stored_object, permit=read_authorizer(call))
    assert large is not None
    headers[0] = ("Etag", f'"{large.digest}"')
    return await _deliver_content(call, large, headers, (large.digest,), one_range=True)


def stored_source(call: Call, stored_object: StoredObject, content_type: str) -> Source:
    """Return a `Source` that reads a large object's manifest itself instead of its segments."""
    record = stored_object.record
    read = functools.partial(call.store.read, stored_object)
    return Source(
        record.body_size, (listed_etag(record.etag),), record.modified_us, content_type, read
    )


async def _deliver_content(
    call: Call,
    large: LargeObject,
    headers: Headers,
    etags: tuple[str, ...],
    *,
    one_range: bool = False,
) -> Response:
    """Deliver the concatenated segments.

    With `one_range`, a multi-range request gets the whole object.
    """
    start = 0
    if call.method == "GET":
        specs = ranges.parse(call.header(b"range") or "")
        if specs and one_range and len(specs) > 1:
            call.headers.pop(b"range")
        elif specs and (spans := ranges.satisfiable(specs, large.size)):
            start = spans[0][0]
    record = large.manifest_object.record
    source = Source(large.size, etags, record.modified_us, record.content_type, large.read)
    response = deliver(call, source, headers)
    if call.method == "GET" and response.status in {200, 206} and large.size:
        await large.prepare(start)
    return response


# -- Static large objects -------------------------------------------------------------------------


async def _get_static(call: Call, stored_object: StoredObject, headers: Headers) -> Response:
    record = stored_object.record
    headers.append(("X-Static-Large-Object", "True"))
    large = LargeObject(call.store, stored_object, permit=read_authorizer(call), depth=0)
    if call.params.get("multipart-manifest") == "get":
        headers[0] = ("Etag", listed_etag(record.etag))
        if call.params.get("format") == "raw":
            body = manifest.encode_raw(await large.segments())
            return _deliver_document(
                call, stored_object, headers, body, content_type=record.content_type
            )
        return deliver(call, stored_source(call, stored_object, MANIFEST_TYPE), headers)
    headers[0] = ("Etag", f'"{large.digest}"')
    headers.append(("X-Manifest-Etag", listed_etag(record.etag)))
    number = part_number(call)
    if number is not None:
        return await _get_part(call, large, headers, number)
    return await _deliver_content(call, large, headers, (large.digest,))


def _deliver_document(
    call: Call, stored_object: StoredObject, headers: Headers, body: bytes, *, content_type: str
) -> Response:
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
    headers[0] = ("Etag", etag)

    async def read(start: int, length: int) -> AsyncIterator[bytes]:
        yield body[start : start + length]

    source = Source(len(body), (etag,), stored_object.record.modified_us, content_type, read, body)
    return deliver(call, source, headers)


def part_number(call: Call) -> int | None:
    """Return the query's `part-number`, or None if absent.

    Raise SwiftError 400 if it is invalid or combined with a Range.
    """
    text = call.params.get("part-number")
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and 0 < len(text) < 10 and int(text)):
        raise SwiftError(400, "Part number must be an integer greater than 0", html=True)
    if ranges.parse(call.header(b"range") or ""):
        raise SwiftError(
            400, "Range requests are not supported with part number queries", html=True
        )
    return int(text)


async def _get_part(call: Call, large: LargeObject, headers: Headers, number: int) -> Response:
    """Return one segment as a 206 response."""
    spans = await large.parts()
    headers.append(("X-Parts-Count", str(len(spans))))
    if number > len(spans):
        headers.append(("Content-Range", f"bytes */{large.size}"))
        text = "The requested part number is not satisfiable" if call.method == "GET" else ""
        headers.append(("Content-Type", "text/html; charset=UTF-8"))
        return Response(416, headers, text.encode())
    span = spans[number - 1]
    status = condition.read_status(call.headers, (large.digest,), large.modified_us)
    headers.append(("Content-Type", large.content_type))
    if status is not None:
        return Response(status, headers)
    headers.append(("Content-Range", ranges.content_range(span, large.size)))
    if call.method == "HEAD":
        return Response(206, headers, length=span[1])
    await large.prepare(span[0])
    return Response(206, headers, large.read(*span), length=span[1])


# -- Multipart objects ----------------------------------------------------------------------------


def spans_of(record: ObjectRecord) -> list[tuple[int, int]]:
    """Return the start and length of every part of a multipart object."""
    sizes = [part.size for part in record.parts]
    return list(zip(itertools.accumulate(sizes, initial=0), sizes, strict=False))


class _MultipartObject(LargeObject):
    """An S3 multipart object: a single body with numbered parts."""

    async def prepare(self, start: int = 0) -> None:
        del start

    async def parts(self) -> list[tuple[int, int]]:
        return spans_of(self.manifest_object.record)

    def read(self, start: int = 0, length: int | None = None) -> AsyncIterator[bytes]:
        return self._store.read(self.manifest_object, start, length)


async def _get_multipart(call: Call, stored_object: StoredObject, headers: Headers) -> Response:
    record = stored_object.record
    headers.append(("X-Static-Large-Object", "True"))
    if call.params.get("multipart-manifest") == "get":
        where = quoted(stored_object.where.name)
        items = [
            Segment(
                name=f"/{quoted(stored_object.where.container)}/{where}?part-number={part.number}",
                size=part.size,
                etag=part.etag,
                content_type=record.content_type,
            )
            for part in record.parts
        ]
        return _deliver_document(
            call, stored_object, headers, msgspec.json.encode(items), content_type=MANIFEST_TYPE
        )
    headers[0] = ("Etag", f'"{record.etag}"')
    large = _MultipartObject(call.store, stored_object, permit=None, depth=0)
    number = part_number(call)
    if number is not None:
        return await _get_part(call, large, headers, number)
    return await _deliver_content(call, large, headers, (record.etag,))
