"""Static large objects: storing a manifest, and deleting one with its segments.

A manifest is stored as its object's body. The record holds the total size and both etags, so HEAD
and listings need not read the manifest. Every segment is checked when the manifest is stored
(concurrently, each object once) and again when it is read.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator, Sequence
from functools import partial

from core.cooperative_yield import iterate_cooperatively
from core.errors import NotFound, RingstackError
from core.http.server import Response
from proxy.large_objects import (
    DEPTH_MAX,
    SLO,
    LargeObject,
    Segment,
    encode_manifest,
    etag_of,
    open_large,
    read_permitted,
)
from proxy.long_computation import compute
from proxy.swift import draft, manifest
from proxy.swift.auth import commit_check, read_authorizer
from proxy.swift.call import Call
from proxy.swift.info import MANIFEST_BYTES_MAX
from proxy.swift.protocol import condition, metadata, ranges
from proxy.swift.protocol.accept import report_type
from proxy.swift.protocol.errors import HTML, SwiftError, explanation, status_line, status_of
from proxy.swift.protocol.names import check_object, quoted
from proxy.swift.protocol.query import is_true
from proxy.swift.protocol.timestamp import http_date, iso
from proxy.swift.quota import check_quota
from proxy.swift.report import Report, render, report_response
from proxy.swift.versioning import version_headers
from store.record import BodyDigest, Draft, ObjectName, StoredObject

CONCURRENCY = 16
ITEMS_PER_TURN = 200
SHORT_MANIFEST_BYTES = 32 * 1024
# The largest size that clients can represent. Nested manifests could exceed it.
SIZE_MAX = (1 << 63) - 1


async def put(call: Call) -> Response:
    """Handle `PUT ?multipart-manifest=put`."""
    if b"x-copy-from" in call.headers:
        raise SwiftError(405, "Multipart Manifest PUTs cannot be COPY requests", html=True)
    if not call.has_length:
        raise SwiftError(411)
    check_object(call.name)
    length = call.request.body.length
    if length is not None and length > MANIFEST_BYTES_MAX:
        raise SwiftError(413, f"Manifest File > {MANIFEST_BYTES_MAX} bytes")
    body = await call.request.body.read_all(MANIFEST_BYTES_MAX)
    items = await parse_manifest(call, body)
    etag = call.headers.get(b"etag")
    expected_etag = condition.plain_etag(etag.decode("latin-1")) if etag else ""
    attributes = metadata.object_attributes(call.headers)
    expires_s = draft.expiry_of(call.headers, call.now_us)
    content_type = draft.content_type_of(call.headers, call.name)
    base_draft = Draft(content_type, attributes, expires_s)
    return await store(call, items, base_draft, expected_etag)


async def parse_manifest(call: Call, body: bytes) -> list[manifest.ManifestItem]:
    """Parse a manifest for the request's object. The errors are those of `manifest.parse`."""
    parse = partial(manifest.parse, body, (call.container, call.name))
    return await compute(call.env, call.account, parse, is_long=len(body) > SHORT_MANIFEST_BYTES)


async def store(
    call: Call, items: Sequence[manifest.ManifestItem], base_draft: Draft, expected_etag: str
) -> Response:
    """Validate all segments and store the manifest, honouring `heartbeat=on`."""
    content_type = report_type(call.header(b"accept"))
    if is_true(call.params.get("heartbeat")):
        operation = _store_and_report(call, items, base_draft, expected_etag)
        return await report_response(
            call.header(b"accept"), 202, "upload", operation, immediately=True
        )
    segments, problems = await resolve_segments(call, items)
    if problems:
        return Response(
            400, [("Content-Type", content_type)], render(content_type, "upload", {}, problems)
        )
    written, slo_etag = await _commit(call, segments, base_draft, expected_etag)
    modified = http_date(written.record.modified_us)
    headers = [HTML, ("Etag", f'"{slo_etag}"'), ("Last-Modified", modified)]
    return Response(201, headers + version_headers(written.record))


async def _store_and_report(
    call: Call, items: Sequence[manifest.ManifestItem], base_draft: Draft, expected_etag: str
) -> Report:
    segments, problems = await resolve_segments(call, items)
    if problems:
        fields = {"Response Status": status_line(400), "Response Body": explanation(400)}
        return fields, problems
    written, slo_etag = await _commit(call, segments, base_draft, expected_etag)
    return {
        "Response Status": status_line(201),
        "Response Body": "",
        "Etag": f'"{slo_etag}"',
        "Last Modified": http_date(written.record.modified_us),
    }, []


async def _commit(
    call: Call, segments: list[Segment], base_draft: Draft, expected_etag: str
) -> tuple[StoredObject, str]:
    slo_etag = etag_of([segment.digest for segment in segments])
    if expected_etag and expected_etag != slo_etag:
        raise SwiftError(422)
    body = encode_manifest(segments)
    await check_quota(call, call.account, call.container, len(body))
    size = sum(segment.piece[1] for segment in segments)
    if size > SIZE_MAX:
        raise SwiftError(413, f"Large object > {SIZE_MAX} bytes")

    def finish(digest: BodyDigest) -> Draft:
        return base_draft._replace(
            attributes={**base_draft.attributes, SLO: str(len(segments))},
            etag=f"{slo_etag}-{digest.md5}",
            size=size,
        )

    where = call.where
    check = commit_check(call, where, condition.write_check(call.headers))
    return await call.store.put_object(where, _single_chunk(body), finish, check=check), slo_etag


async def _single_chunk(body: bytes) -> AsyncIterator[bytes]:
    yield body


# -- Segment validation ---------------------------------------------------------------------------


async def resolve_segments(
    call: Call, items: Sequence[manifest.ManifestItem]
) -> tuple[list[Segment], list[tuple[str, str]]]:
    """Return the stored form of every segment, and a list of (path, problem) pairs."""
    paths = list({(item.container, item.name): None for item in items if item.path})
    semaphore = asyncio.Semaphore(CONCURRENCY)

    async def read_segment(path: tuple[str, str]) -> StoredObject | RingstackError:
        where = ObjectName(call.account, *path)
        async with semaphore:
            try:
                return await read_permitted(call.store, where, read_authorizer(call))
            except RingstackError as error:
                return error

    objects_by_path = dict(zip(paths, await asyncio.gather(*map(read_segment, paths)), strict=True))
    segments: list[Segment] = []
    problems: list[tuple[str, str]] = []
    async for index, item in iterate_cooperatively(enumerate(items), ITEMS_PER_TURN):
        if not item.path:
            segments.append(Segment(data=base64.b64encode(item.data).decode()))
            continue
        segment_object = objects_by_path[item.container, item.name]
        if isinstance(segment_object, RingstackError):
            problems.append((quoted(item.path), status_line(status_of(segment_object))))
            continue
        segment, reasons = await _check_segment(
            call, item, segment_object, last=index == len(items) - 1
        )
        segments.append(segment)
        problems += [(quoted(item.path), reason) for reason in reasons]
    return segments, problems


async def _check_segment(
    call: Call, item: manifest.ManifestItem, segment_object: StoredObject, *, last: bool
) -> tuple[Segment, list[str]]:
    """Check one segment against its manifest item, and return it with any problems."""
    record = segment_object.record
    size, etag = record.size, record.etag
    if record.attributes:
        try:
            inner = await open_large(call.store, segment_object, permit=read_authorizer(call))
        except RingstackError as error:
            return Segment(), [status_line(status_of(error))]
        if inner is not None:
            size, etag = inner.size, inner.digest
    reasons: list[str] = []
    span, length = "", size
    if item.span is not None:
        spans = ranges.satisfiable([item.span], size)
        if not spans:
            reasons.append("Unsatisfiable Range")
        elif spans[0] != (0, size):
            start, length = spans[0]
            span = f"{start}-{start + length - 1}"
    if length < 1 and not last:
        reasons.append("Too small; each segment must be at least 1 byte.")
    if item.size is not None and item.size != size:
        reasons.append("Size Mismatch")
    if item.etag is not None and item.etag != etag:
        reasons.append("Etag Mismatch")
    segment = Segment(
        name=f"/{item.container}/{item.name}",
        size=size,
        etag=etag,
        content_type=record.content_type,
        modified=iso(record.modified_us),
        span=span,
        sub_slo=SLO in record.attributes,
        version=record.version_id.hex(),
    )
    return segment, reasons


# -- Deletion -------------------------------------------------------------------------------------


async def all_segments(call: Call, manifest_object: StoredObject) -> list[str]:
    """Return the `/container/object` paths of all segments, then the manifest's."""
    paths: dict[str, None] = {}
    await _collect(call, manifest_object, paths, 0)
    return list(paths)


async def _collect(
    call: Call, manifest_object: StoredObject, paths: dict[str, None], depth: int
) -> None:
    manifest_path = f"/{manifest_object.where.container}/{manifest_object.where.name}"
    if SLO in manifest_object.record.attributes and depth < DEPTH_MAX:
        large = LargeObject(call.store, manifest_object, permit=None, depth=0)
        for segment in await large.segments():
            if not segment.name or segment.name in paths:
                continue
            if segment.sub_slo:
                container, _, name = segment.name[1:].partition("/")
                where = ObjectName(call.account, container, name)
                try:
                    inner = await read_permitted(call.store, where, read_authorizer(call))
                except NotFound:
                    paths[segment.name] = None
                    continue
                await _collect(call, inner, paths, depth + 1)
            else:
                paths[segment.name] = None
    paths.pop(manifest_path, None)
    paths[manifest_path] = None
