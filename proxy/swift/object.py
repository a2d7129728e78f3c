"""Swift object operations: PUT, GET, HEAD, POST and DELETE.

PUT streams the body to the store, which computes its MD5, and GET streams verified bytes back. POST
replaces the user metadata and preserves the rest (content type, static manifest). Copies, large
objects and symbolic links have their own modules.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Mapping

from core import limits
from core.errors import NotFound
from core.http.server import Response
from proxy.large_objects import LINK, listed_etag
from proxy.swift import bulk, copy, draft, large_object_get, slo, symlink, version, versioning
from proxy.swift.auth import commit_check
from proxy.swift.call import Call
from proxy.swift.object_response import SINGLE_WRITE_BYTES_MAX, Source, deliver
from proxy.swift.protocol import condition, metadata
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.names import check_object
from proxy.swift.protocol.timestamp import http_date, x_timestamp
from proxy.swift.quota import check_quota
from store.contract import Check
from store.history.versions import ATTRIBUTE as VERSIONING
from store.object_lock import BUCKET as LOCKING
from store.record import BodyDigest, Draft, ObjectRecord, StoredObject

MANIFEST_IS_FIXED = (
    "POST cannot add, change or remove X-Object-Manifest in a versioned container, because "
    "that changes the content of a stored version. Repeat the current value, or PUT a new "
    "version."
)

# -- Headers --------------------------------------------------------------------------------------


def plain_headers(record: ObjectRecord, etag: str) -> list[tuple[str, str]]:
    """Return the GET and HEAD headers, without Content-Type and Content-Length."""
    modified_us = record.modified_us
    headers = [
        ("Etag", etag),
        ("Last-Modified", http_date(modified_us)),
        ("X-Timestamp", x_timestamp(modified_us)),
        ("Accept-Ranges", "bytes"),
    ]
    if record.attributes:
        headers += metadata.object_headers(record.attributes)
        dlo_manifest = record.attributes.get(draft.DLO)
        if dlo_manifest is not None:
            headers.append(("X-Object-Manifest", dlo_manifest))
    if record.expires_s:
        headers.append(("X-Delete-At", str(record.expires_s)))
    return headers


def created_response(written: StoredObject, etag: str) -> Response:
    """Return the 201 response for a PUT."""
    modified = http_date(written.record.modified_us)
    headers = [HTML, ("Etag", etag), ("Last-Modified", modified)]
    return Response(201, headers + versioning.version_headers(written.record))


# -- GET and HEAD ------------------------------------------------------------------------------


async def get(call: Call) -> Response:
    """Handle GET and HEAD."""
    if call.params:
        stored_object = await version.read_version(
            call, call.snapshot(versioning.version_of(call.params))
        )
    else:
        stored_object = await call.snapshot().read()
    record = stored_object.record
    attributes = record.attributes
    version_headers = versioning.version_headers(record, call.container_attributes)
    if record.parts or (attributes and any(key.startswith("swift:") for key in attributes)):
        return await _get_special(call, stored_object, version_headers)
    headers = plain_headers(record, record.etag) + version_headers
    return deliver(call, plain_source(call, stored_object), headers)


async def _get_special(
    call: Call, stored_object: StoredObject, extra: list[tuple[str, str]]
) -> Response:
    """Serve a symbolic link, large object or S3 multipart object.

    `extra` holds the headers common to all of them.
    """
    if LINK in stored_object.record.attributes:
        if call.params.get("symlink") == "get":
            extra += symlink.link_headers(stored_object.record.attributes)
        else:
            stored_object = await symlink.resolve(call, stored_object)
            extra.append(("Content-Location", symlink.location_of(stored_object.where)))
    record = stored_object.record
    headers = plain_headers(record, listed_etag(record.etag)) + extra
    if large_object_get.is_assembled(stored_object):
        return await large_object_get.get(call, stored_object, headers)
    return deliver(call, plain_source(call, stored_object), headers)


def plain_source(call: Call, stored_object: StoredObject) -> Source:
    """Return a `Source` that reads an object's own body, without following links or manifests."""
    record = stored_object.record
    size = record.body_size
    # This is False if a required decryption key is missing.
    is_in_memory = len(stored_object.inline) == size <= SINGLE_WRITE_BYTES_MAX
    inline_body = stored_object.inline if is_in_memory and not record.manifest else None
    return Source(
        size,
        (listed_etag(record.etag),),
        record.modified_us,
        record.content_type,
        functools.partial(call.store.read, stored_object),
        inline_body,
    )


# -- PUT ---------------------------------------------------------------------------------------


async def put(call: Call) -> Response:
    """Handle PUT of a body, copy, manifest or link."""
    headers = call.headers
    if b"x-copy-from" in headers:
        return await copy.put_copy(call)
    if call.params and call.params.get(versioning.PARAMETER):
        return await version.restore(call)
    if call.params and call.params.get("multipart-manifest") == "put":
        return await slo.put(call)
    if symlink.TARGET in headers:
        return await symlink.put(call)
    if not call.has_length:
        raise SwiftError(411, "Missing Content-Length header.")
    length = call.request.body.length
    if length is not None and length > limits.PUT_BYTES_MAX:
        raise SwiftError(413, "Your request is too large.")
    check_object(call.name)
    object_draft = draft.draft_of(headers, call.name, call.now_us)
    etag = headers.get(b"etag")
    expected = condition.plain_etag(etag.decode("latin-1")).lower() if etag else ""

    def finish(digest: BodyDigest) -> Draft:
        if expected and digest.md5 != expected:
            raise SwiftError(422)
        return object_draft

    remaining = await check_quota(call, call.account, call.container, length)
    if length is not None:
        body = call.request.body.__aiter__()
    else:
        body = limited_body(call, limits.PUT_BYTES_MAX if remaining is None else remaining)
    written = await call.store.put_object(
        call.where,
        body,
        finish,
        check=commit_check(call, call.where, condition.write_check(headers)),
    )
    return created_response(written, written.record.etag)


async def limited_body(call: Call, remaining: int) -> AsyncIterator[bytes]:
    """Yield a chunked body, and raise 413 if it exceeds `remaining` bytes."""
    body = call.request.body
    while chunk := await body.read():
        remaining -= len(chunk)
        if remaining < 0:
            raise SwiftError(413, "Your request is too large.")
        yield chunk


# -- POST and DELETE ---------------------------------------------------------------------------


async def post(call: Call) -> Response:
    """Handle POST by replacing the metadata, and return 202."""
    headers = call.headers
    if call.params.get(versioning.PARAMETER):
        raise SwiftError(400, "POST to a specific version is not allowed")
    if symlink.TARGET in headers:
        raise SwiftError(400, "A PUT request is required to set a symlink target")
    attributes = metadata.object_attributes(headers)
    if b"x-object-manifest" in headers:
        attributes[draft.DLO] = draft.validate_manifest_header(headers[b"x-object-manifest"])
    expires_s = draft.expiry_of(headers, call.now_us)
    content_type = draft.content_type_of(headers, "") if headers.get(b"content-type") else ""

    check = commit_check(call, call.where)

    def change(record: ObjectRecord) -> Draft:
        if check is not None:
            check(record)
        is_version = record.versions is not None or VERSIONING in call.container_attributes
        changes_content = attributes.get(draft.DLO) != record.attributes.get(draft.DLO)
        # In a bucket with object lock, the store rejects a new manifest with a specific error.
        is_rejected_by_store = LOCKING in call.container_attributes and draft.DLO in attributes
        if is_version and changes_content and not is_rejected_by_store:
            raise SwiftError(409, MANIFEST_IS_FIXED)
        preserved = {key: value for key, value in record.attributes.items() if survives_post(key)}
        return Draft(
            content_type or record.content_type,
            {**attributes, **preserved},
            expires_s,
            etag=record.etag,
            size=record.size,
            parts=record.parts,
        )

    updated = await call.store.update_object(call.where, change, unless_locked=True)
    if LINK in updated.record.attributes:
        raise symlink.redirect(call, updated.record.attributes)
    return Response(202, [HTML], b"<html><h1>Accepted</h1></html>")


def survives_post(key: str) -> bool:
    """Return True for an attribute that a POST must preserve.

    These are the static manifest, object lock and S3 attributes. A POST therefore never changes the
    owner, ACL, tags or retention.
    """
    return key.startswith(("s3:", "lock:")) or (key.startswith("swift:") and key != draft.DLO)


async def delete(call: Call) -> Response:
    """Handle DELETE. A missing object returns 404."""
    if call.params.get("multipart-manifest") == "delete":
        return await bulk.delete_large(call)
    check = commit_check(call, call.where, delete_check(call.headers))
    if call.params.get(versioning.PARAMETER):
        return await version.delete(call, check)
    try:
        marker = await call.store.delete_object(
            call.where, check=version.require_existing(call.container_attributes, check)
        )
    except NotFound:
        raise SwiftError(404) from None
    return Response(204, [HTML, *([] if marker is None else versioning.version_headers(marker))])


def delete_check(headers: Mapping[bytes, bytes]) -> Check | None:
    """Return the condition of a DELETE.

    With X-If-Delete-At, the object must expire at exactly that second.
    """
    check = condition.write_check(headers)
    value = headers.get(b"x-if-delete-at")
    if value is None:
        return check
    text = value.decode("latin-1").strip()
    if not (text.isascii() and text.isdigit()):
        raise SwiftError(400, "Bad X-If-Delete-At header value", html=True)

    def check_expiry(current: ObjectRecord | None) -> None:
        if check is not None:
            check(current)
        if current is None:
            raise SwiftError(404)
        if str(current.expires_s) != text.lstrip("0"):
            raise SwiftError(412, "X-If-Delete-At and X-Delete-At do not match", html=True)

    return check_expiry
