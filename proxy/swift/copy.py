"""Swift copies: `COPY` with Destination, and `PUT` with X-Copy-From.

A plain object is copied by reference, without moving data. A large object is copied as its content,
or as its manifest with `multipart-manifest=get`. The source and destination are authorized
separately. Request metadata overrides the source's, and `X-Fresh-Metadata` discards the source's.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from core import limits
from core.errors import PreconditionFailed
from core.http.server import Response
from proxy.large_objects import DLO, LINK, LINK_ACCOUNT, SLO, LargeObject, open_large
from proxy.notification.rules import COPY
from proxy.notification.selection import name_event
from proxy.snapshot import Snapshot
from proxy.swift import draft, large_object_get, manifest, slo, symlink
from proxy.swift.auth import (
    authorize_target,
    commit_check,
    may_copy_tags,
    may_expire,
    owns,
    read_authorizer,
)
from proxy.swift.call import Call
from proxy.swift.protocol import condition, metadata, ranges
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.names import check_account_header, check_object, quoted, split_pair
from proxy.swift.protocol.timestamp import http_date
from proxy.swift.quota import check_quota
from proxy.swift.version import read_version
from proxy.swift.versioning import version_headers, version_of
from store.objects.decision import source_unchanged_check
from store.record import BodyDigest, Draft, ObjectName, StoredObject

TRIES_MAX = 5
TAGS, CHECKSUM = "s3:tags", "s3:checksum-"  # S3 attributes.


async def copy(call: Call) -> Response:
    """Handle COPY of the path's object to Destination[-Account]."""
    destination = call.header(b"destination")
    if not destination:
        raise SwiftError(412, "Destination header required", html=True)
    account_header = call.header(b"destination-account")
    account = check_account_header(account_header) if account_header is not None else call.account
    container, name = split_pair(destination, "Destination")
    source = call.where
    source_object = await _read_source(call, source)
    await authorize_target(call, Snapshot(call.store, ObjectName(account, container, name)), "PUT")
    call.account, call.container, call.name = account, container, name
    call.is_owner = call.identity is not None and owns(call.identity, account)
    return await _copy(call, source, source_object)


async def put_copy(call: Call) -> Response:
    """Handle PUT of the path's object from X-Copy-From[-Account]."""
    length = call.request.body.length
    if length is None or length:
        raise SwiftError(400, "Copy requests require a zero byte body")
    account_header = call.header(b"x-copy-from-account")
    account = check_account_header(account_header) if account_header is not None else call.account
    container, name = split_pair(call.header(b"x-copy-from") or "", "X-Copy-From")
    condition.check_put_if_none_match(call.headers)
    source = ObjectName(account, container, name)
    return await _copy(call, source, await _read_source(call, source))


async def _read_source(call: Call, where: ObjectName) -> StoredObject:
    """Authorize and read the source, or the version that `version-id` names.

    The source is checked before the destination.
    """
    snapshot = Snapshot(call.store, where, version_of(call.params))
    await authorize_target(call, snapshot, "GET")
    return await read_version(call, snapshot)


async def _copy(call: Call, where: ObjectName, source_object: StoredObject) -> Response:
    """Copy the source object, retrying with its replacement if it changes meanwhile."""
    for _ in range(TRIES_MAX):
        try:
            return await _copy_once(call, where, source_object)
        except PreconditionFailed as error:
            if error.code != "SourceChanged":
                raise
            source_object = await _read_source(call, where)
    raise SwiftError(409, "The source object changed repeatedly during the copy.")


async def _copy_once(call: Call, where: ObjectName, source_object: StoredObject) -> Response:
    check_object(call.name)
    if LINK in source_object.record.attributes and call.params.get("symlink") != "get":
        source_object = await symlink.resolve(call, source_object)
    manifest_only = call.params.get("multipart-manifest") == "get"
    copy_draft = _copy_draft(call, source_object, keep_dlo=manifest_only)
    if TAGS in copy_draft.attributes:
        version_id = version_of(call.params) if source_object.where == where else None
        source = Snapshot(call.store, source_object.where, version_id, source_object)
        if not await may_copy_tags(call, source, copy_draft.attributes[TAGS]):
            del copy_draft.attributes[TAGS]
    if copy_draft.expires_s and not await may_expire(call):
        # Drop the source's expiry. A request that sets its own expiry was already denied.
        copy_draft = copy_draft._replace(expires_s=0)
    if manifest_only and SLO in source_object.record.attributes:
        response = await _copy_manifest(call, source_object, copy_draft)
    else:
        response = await _copy_body(call, source_object, copy_draft, manifest_only=manifest_only)
    if response.status < 300:
        response.headers += _copied_from_headers(where, source_object, copy_draft)
    return response


def _copy_draft(call: Call, source_object: StoredObject, *, keep_dlo: bool) -> Draft:
    """Return the draft of the copy, without its etag and size."""
    record = source_object.record
    requested = metadata.object_attributes(call.headers)
    if b"x-object-manifest" in call.headers:
        requested[DLO] = draft.validate_manifest_header(call.headers[b"x-object-manifest"])
    attributes: dict[str, str] = {}
    expires_s = draft.expiry_of(call.headers, call.now_us)
    if not call.flag(b"x-fresh-metadata"):
        attributes = {
            key: value
            for key, value in record.attributes.items()
            if key.startswith(("meta:", "header:", TAGS))
        }
        if not record.expired(call.now_us):  # An older version may already have expired.
            expires_s = expires_s or record.expires_s
    if LINK in record.attributes:
        links = {k: v for k, v in record.attributes.items() if k.startswith(LINK)}
        attributes.update(links)
        account = call.header(symlink.ACCOUNT)
        if account is not None:
            attributes[LINK_ACCOUNT] = check_account_header(account)
    if keep_dlo and DLO in record.attributes:
        attributes[DLO] = record.attributes[DLO]
    attributes.update(requested)
    metadata.check_totals((k[5:], v) for k, v in attributes.items() if k.startswith("meta:"))
    content_type = record.content_type
    if call.headers.get(b"content-type") or call.flag(b"x-detect-content-type"):
        content_type = draft.content_type_of(call.headers, call.name)
    return Draft(content_type, attributes, expires_s)


def _copied_from_headers(
    where: ObjectName, source_object: StoredObject, copy_draft: Draft
) -> list[tuple[str, str]]:
    headers = [
        ("X-Copied-From-Account", quoted(where.account)),
        ("X-Copied-From", quoted(f"{where.container}/{where.name}")),
        ("X-Copied-From-Last-Modified", http_date(source_object.record.modified_us)),
    ]
    return headers + metadata.meta_headers("object", copy_draft.attributes)


async def _copy_manifest(call: Call, source_object: StoredObject, copy_draft: Draft) -> Response:
    """Store the same manifest again, revalidating all its segments."""
    segments = await LargeObject(call.store, source_object, permit=None, depth=0).segments()
    requested_segments = await slo.parse_manifest(call, manifest.encode_raw(segments))
    return await slo.store(call, requested_segments, copy_draft, "")


async def _copy_body(
    call: Call, source_object: StoredObject, copy_draft: Draft, *, manifest_only: bool
) -> Response:
    record = source_object.record
    large = None
    if not manifest_only and LINK not in record.attributes:
        large = await open_large(call.store, source_object, permit=read_authorizer(call))
    size = record.body_size if large is None else large.size
    etags = (large.digest,) if large is not None else (record.etag,)
    if call.method == "COPY":
        status = condition.read_status(call.headers, etags, record.modified_us)
        if status is not None:
            return Response(status, [HTML])
    span = await _span(call, source_object, large, size)
    length = size if span is None else span[1]
    await check_quota(call, call.account, call.container, length)
    check = condition.write_check(call.headers) if call.method == "PUT" else None
    check = commit_check(call, call.where, check)
    name_event(COPY)
    if large is None and span is None:
        checksums = {
            key: value for key, value in record.attributes.items() if key.startswith(CHECKSUM)
        }
        shared_draft = copy_draft._replace(parts=record.parts, size=record.size, etag=record.etag)
        shared_draft.attributes.update(checksums)
        stored = await call.store.copy_object(source_object, call.where, shared_draft, check=check)
    else:
        if length > limits.PUT_BYTES_MAX:
            raise SwiftError(413)
        if source_object.where == call.where and record.versions is None:
            check = source_unchanged_check(record, check)
        start = 0 if span is None else span[0]
        body = _read(call, source_object, large, start, length)
        if large is not None:
            await large.prepare(start)

        def finish(digest: BodyDigest) -> Draft:
            del digest
            return copy_draft

        stored = await call.store.put_object(call.where, body, finish, check=check)
    modified = http_date(stored.record.modified_us)
    etag = condition.record_etags(stored.record)[0]
    headers = [HTML, ("Etag", etag), ("Last-Modified", modified)]
    return Response(201, headers + version_headers(stored.record))


def _read(
    call: Call, source_object: StoredObject, large: LargeObject | None, start: int, length: int
) -> AsyncIterator[bytes]:
    if large is not None:
        return large.read(start, length)
    return call.store.read(source_object, start, length)


async def _span(
    call: Call, source_object: StoredObject, large: LargeObject | None, size: int
) -> ranges.Span | None:
    """Return the span that Range or part-number selects, or None for the whole source."""
    if "part-number" in call.params and (large is not None or source_object.record.parts):
        number = large_object_get.part_number(call)
        spans = (
            large_object_get.spans_of(source_object.record)
            if large is None
            else await large.parts()
        )
        if number is None or number > len(spans):
            raise SwiftError(416, headers=[("Content-Range", f"bytes */{size}")])
        return spans[number - 1]
    specs = ranges.parse(call.header(b"range") or "")
    if not specs or len(specs) > 1:
        return None
    satisfied = ranges.satisfiable(specs, size)
    if not satisfied:
        raise SwiftError(416, headers=[("Content-Range", f"bytes */{size}")])
    return satisfied[0]
