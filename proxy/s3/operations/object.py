"""S3 operations on one object: GET, HEAD, PUT, DELETE and tagging."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from core.aws.condition import request_tag_conditions
from core.errors import NotFound
from core.http.server import Response
from proxy.notification.rules import TAGGING_DELETE, TAGGING_PUT
from proxy.notification.selection import name_event
from proxy.replication.rules import status_headers
from proxy.s3 import encryption, lock_enforcement, metadata, provenance, storage_class
from proxy.s3.authorization import (
    authorize_with_body,
    commit_check,
    is_allowed,
    reauthorize,
    require_addressed,
)
from proxy.s3.call import Call, http_date, xml_response
from proxy.s3.lifecycle import expiration_headers
from proxy.s3.operations import access
from proxy.s3.payload import Payload, require_length
from proxy.s3.protocol import checksum, tagging, xml
from proxy.s3.protocol.condition import delete_condition, read_condition, write_condition
from proxy.s3.protocol.errors import S3Error, check_header_value, invalid_argument
from proxy.s3.protocol.range import Span, span_of
from proxy.s3.source import Source, open_source, prime_stream, read_object
from proxy.s3.versioning import format_version_id, new_version_headers, version_headers, version_of
from store import object_lock
from store.contract import Check
from store.record import BodyDigest, Draft, ObjectRecord, PartMark

PART_NUMBER_MAX = 10_000
_OVERRIDES = {
    "response-cache-control": "Cache-Control",
    "response-content-disposition": "Content-Disposition",
    "response-content-encoding": "Content-Encoding",
    "response-content-language": "Content-Language",
    "response-content-type": "Content-Type",
    "response-expires": "Expires",
}


async def get_object(call: Call) -> Response:
    """Handle GetObject."""
    return await _read(call, with_body=True)


async def head_object(call: Call) -> Response:
    """Handle HeadObject."""
    return await _read(call, with_body=False)


async def _read(call: Call, *, with_body: bool) -> Response:
    query = call.query
    source = await open_source(call, call.snapshot(version_of(query) if query else None))
    record = source.record
    etag = f'"{source.etag}"'
    modified = http_date(record.modified_us)
    condition = read_condition(call.headers)
    if condition is not None and condition.decide(source.etag, record.modified_us) is not None:
        return Response(304, [("ETag", etag), ("Last-Modified", modified)])
    headers = metadata.response_headers(record)
    if tagging.ATTRIBUTE in record.attributes and await _may_see_tags(call):
        count = tagging.count(record.attributes[tagging.ATTRIBUTE])
        headers.append(("x-amz-tagging-count", str(count)))
    headers += (("ETag", etag), ("Last-Modified", modified), ("Accept-Ranges", "bytes"))
    headers += version_headers(call, source.stored_object.record)
    headers += status_headers(call.bucket_attributes, source.stored_object.record)
    if "versionId" not in query:
        headers += expiration_headers(call.bucket_attributes, call.key, record)
    headers += encryption.response_headers(call.store, record)
    if object_lock.BUCKET in call.bucket_attributes:
        headers += await lock_enforcement.response_headers(call, source.stored_object.record)
    if query:
        _apply_overrides(call, headers)
    span, part = _select_span(call, source, headers)
    if wants_checksum(call.headers):
        add_checksum_headers(headers, record, part=part, whole=span is None)
    if span is None:
        status, start, length = 200, 0, source.size
    else:
        status, (start, length) = 206, span
        if length:
            headers.append(("Content-Range", span.content_range(source.size)))
    if not with_body or not length:
        return Response(status, headers, length=length)
    inline = source.stored_object.inline
    # `inline` is incomplete if the body is stored in blobs or could not be decrypted.
    if source.large is None and len(inline) == source.size:
        body = inline if length == len(inline) else inline[start : start + length]
        return Response(status, headers, body)
    return Response(status, headers, await prime_stream(source.read(start, length)), length=length)


async def _may_see_tags(call: Call) -> bool:
    version_id = version_of(call.query)
    name = "s3:GetObjectTagging" if version_id is None else "s3:GetObjectVersionTagging"
    return await is_allowed(call, name, version_id)


def _select_span(
    call: Call, source: Source, headers: list[tuple[str, str]]
) -> tuple[Span | None, PartMark | None]:
    """Return the span selected by Range or partNumber, and the part, if any.

    Raise InvalidRange or another S3Error for an invalid selection.
    """
    number = call.query.get("partNumber")
    header = call.headers.get(b"range")
    if number is not None:
        if header is not None:
            raise S3Error(
                "InvalidRequest", "Cannot specify both Range header and partNumber query parameter"
            )
        return _select_part(number, source, headers)
    if header is None or not _range_applies(call, source):
        return None, None
    return span_of(header.decode("latin-1"), source.size), None


def _range_applies(call: Call, source: Source) -> bool:
    """Return False if If-Range names another version (RFC 9110 section 13.1.5)."""
    condition = call.headers.get(b"if-range")
    if condition is None:
        return True
    text = condition.decode("latin-1").strip()
    return text in {f'"{source.etag}"', http_date(source.record.modified_us)}


def _select_part(
    text: str, source: Source, headers: list[tuple[str, str]]
) -> tuple[Span | None, PartMark | None]:
    number = parse_part_number(text)
    parts = source.record.parts
    if not parts:
        if number != 1:
            raise _invalid_part_number(number, 1)
        return Span(0, source.size), None
    headers.append(("x-amz-mp-parts-count", str(len(parts))))
    # Parts are renumbered consecutively, because an upload may have been completed without some of
    # them.
    if number > len(parts):
        raise _invalid_part_number(number, len(parts))
    part = parts[number - 1]
    return Span(sum(earlier_part.size for earlier_part in parts[: number - 1]), part.size), part


def _invalid_part_number(number: int, count: int) -> S3Error:
    fields = (("ActualPartCount", str(count)), ("PartNumberRequested", str(number)))
    return S3Error("InvalidPartNumber", fields=fields)


def parse_part_number(text: str | None) -> int:
    """Parse a part number from 1 to 10,000, or raise InvalidArgument."""
    if text is not None and text.isascii() and text.isdigit() and len(text) < 10:
        number = int(text)
        if 1 <= number <= PART_NUMBER_MAX:
            return number
    raise invalid_argument(
        "partNumber",
        text or "",
        "Part number must be an integer between 1 and 10000, inclusive",
    )


def _apply_overrides(call: Call, headers: list[tuple[str, str]]) -> None:
    """Apply the response-* header overrides.

    Raise InvalidRequest for an anonymous request, because any client can craft an unsigned URL.
    """
    for name, header in _OVERRIDES.items():
        value = call.query.get(name)
        if value is not None:
            if call.identity.principal.anonymous:
                text = (
                    "Request specific response headers cannot be used for anonymous GET requests."
                )
                raise S3Error("InvalidRequest", text)
            check_header_value(name, value)
            headers[:] = [pair for pair in headers if pair[0] != header]
            headers.append((header, value))


def wants_checksum(headers: Mapping[bytes, bytes]) -> bool:
    """Return True if a read requests the object's stored checksum."""
    return headers.get(b"x-amz-checksum-mode", b"").upper() == b"ENABLED"


def add_checksum_headers(
    headers: list[tuple[str, str]], record: ObjectRecord, *, part: PartMark | None, whole: bool
) -> None:
    """Add the checksum headers for a whole object or part. Other ranges have none."""
    stored_checksum = checksum.stored_checksum_of(record.attributes)
    if stored_checksum is None:
        return
    algorithm, value, kind = stored_checksum
    if part is not None:
        # Amazon S3 omits the checksum of a part if the object has a full-object checksum.
        value = part.checksum if kind == checksum.COMPOSITE else ""
    elif not whole:
        return
    if value:
        headers.append((algorithm.header, value))
    # Amazon omits the type together with the value. The conformance page lists this difference.
    headers.append(("x-amz-checksum-type", kind))


async def put_object(call: Call) -> Response:
    """Handle PutObject."""
    headers = call.headers
    require_length(call.body, headers)
    attributes = metadata.parse_attributes(headers) | access.new_object_attributes(call, headers)
    attributes |= await lock_enforcement.requested_lock(call, needs_checksum=True)
    origin = await provenance.requested(call)
    payload = Payload(call.body, headers, call.verified)
    condition = write_condition(headers)
    content_type = metadata.content_type(headers)

    def finish(digest: BodyDigest) -> Draft:
        payload.check_md5(digest.md5)
        if payload.algorithm is not None:
            attributes.update(checksum.attributes_of(payload.algorithm, payload.checksum))
        return provenance.applied(Draft(content_type, attributes), origin)

    payload.limit_size(await call.remaining_quota(payload.size))
    written = await call.store.put_object(
        call.where,
        payload.stream(),
        finish,
        check=commit_check(call.authorizations, None if condition is None else condition.check),
        policy=storage_class.policy_of(attributes, call.storage_classes),
    )
    response_headers = [
        ("ETag", f'"{written.record.etag}"'),
        *new_version_headers(written.record),
        *encryption.response_headers(call.store, written.record),
        *expiration_headers(call.bucket_attributes, call.key, written.record),
    ]
    if payload.algorithm is not None:
        response_headers += [
            (payload.algorithm.header, payload.checksum),
            ("x-amz-checksum-type", checksum.FULL_OBJECT),
        ]
    return Response(200, response_headers)


async def delete_object(call: Call) -> Response:
    """Handle DeleteObject. Deleting a missing key succeeds, unless a condition is set."""
    condition = delete_condition(call.headers)
    version_id = version_of(call.query)
    bypass = version_id is not None and await may_bypass(call, version_id)
    origin = await provenance.requested(call)
    check = commit_check(call.authorizations, None if condition is None else condition.check)
    outcome = await delete_object_or_version(
        call, call.key, version_id, check, bypass=bypass, origin=origin
    )
    headers: list[tuple[str, str]] = []
    if outcome.version_id is not None:
        headers.append(("x-amz-version-id", format_version_id(outcome.version_id)))
    if outcome.is_marker:
        headers.append(("x-amz-delete-marker", "true"))
    return Response(204, headers)


class DeleteResult(NamedTuple):
    """The version that a deletion removed, or the delete marker that it created.

    `version_id` is None in an unversioned bucket.
    """

    version_id: bytes | None = None
    is_marker: bool = False


async def delete_object_or_version(
    call: Call,
    key: str,
    version_id: bytes | None,
    check: Check | None,
    *,
    bypass: bool = False,
    origin: Draft | None = None,
) -> DeleteResult:
    """Delete an object or one version of it, treating a missing one as success.

    `origin` is the provenance of a delete marker. Raise S3Error or RingstackError on failure.
    """
    where = call.name_of(key)
    try:
        if version_id is None:
            marker = await call.store.delete_object(where, check=check, marker=origin)
            return (
                DeleteResult()
                if marker is None
                else DeleteResult(marker.version_id, is_marker=True)
            )
        deleted = await call.store.delete_version(
            where, version_id, check=check, bypass_lock=bypass
        )
    except NotFound as error:
        if error.code == "NoSuchContainer":
            raise
        return DeleteResult(version_id)
    return DeleteResult(version_id, deleted.is_marker)


def wants_bypass(call: Call) -> bool:
    """Return True if the request has x-amz-bypass-governance-retention: true."""
    return call.headers.get(b"x-amz-bypass-governance-retention", b"").lower() == b"true"


async def may_bypass(call: Call, version_id: bytes | None) -> bool:
    """Return True if the request bypasses governance retention.

    Raise AccessDenied if the caller requests the bypass without permission.
    """
    if not wants_bypass(call):
        return False
    await require_addressed(call, "s3:BypassGovernanceRetention", version_id)
    return True


# -- Tags -----------------------------------------------------------------------------------------


async def get_object_tagging(call: Call) -> Response:
    """Handle GetObjectTagging. An object without tags returns an empty set."""
    stored_object = await read_object(call, call.snapshot(version_of(call.query)))
    encoded_tags = stored_object.record.attributes.get(tagging.ATTRIBUTE, "")
    return xml_response(tagging.render(encoded_tags), version_headers(call, stored_object.record))


async def put_object_tagging(call: Call) -> Response:
    """Handle PutObjectTagging."""

    async def read() -> str:
        return tagging.parse_document(await call.read_document("Tagging"), tagging.OBJECT_TAGS_MAX)

    encoded_tags = await authorize_with_body(
        call, "PutObjectTagging", read(), request_tag_conditions
    )
    return Response(200, await _set_tags(call, encoded_tags))


async def delete_object_tagging(call: Call) -> Response:
    """Handle DeleteObjectTagging."""
    return Response(204, await _set_tags(call, ""))


async def _set_tags(call: Call, encoded_tags: str) -> list[tuple[str, str]]:
    """Replace an object's tags without changing Last-Modified.

    Otherwise, sync clients would download every object that a scanner has tagged.
    """

    def change(record: ObjectRecord) -> Draft:
        reauthorize(call, record)
        attributes = dict(record.attributes)
        attributes.pop(tagging.ATTRIBUTE, None)
        if encoded_tags:
            attributes[tagging.ATTRIBUTE] = encoded_tags
        return metadata.redraft(record, attributes)

    version_id = version_of(call.query)
    await read_object(call, call.snapshot(version_id))
    name_event(TAGGING_PUT if call.method == "PUT" else TAGGING_DELETE)
    updated = await call.store.update_object(call.where, change, touch=False, version_id=version_id)
    return version_headers(call, updated.record)


def render_checksum(attributes: Mapping[str, str], *, counted: bool = True) -> str:
    """Render the XML elements of a stored checksum.

    With `counted`, a composite value keeps its part count suffix.
    """
    stored_checksum = checksum.stored_checksum_of(attributes)
    if stored_checksum is None:
        return ""
    algorithm, value, kind = stored_checksum
    if not counted:
        value = value.partition("-")[0]
    return xml.element(algorithm.tag, value) + xml.element("ChecksumType", kind)
