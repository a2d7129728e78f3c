"""CopyObject, and source handling for all copy operations.

A copy references the source's blobs and moves no data, unless it needs a new checksum or the source
is a Swift large object. CopyObject and UploadPartCopy both use `open_copy_source` to find and
authorize the source and check its conditions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from core.aws.condition import request_tag_conditions
from core.errors import NotFound, PreconditionFailed
from core.http.server import Response
from proxy.archive_names import ARCHIVE
from proxy.bucket_directory import BucketLocation
from proxy.encryption.bucket_default import default_encryption_of
from proxy.notification.rules import COPY as COPY_EVENT
from proxy.notification.selection import name_event
from proxy.s3 import encryption, lock_enforcement, metadata, storage_class
from proxy.s3.authorization import (
    SECONDARY,
    commit_check,
    hide_if_missing,
    require,
    require_addressed,
)
from proxy.s3.call import Call, xml_date, xml_response
from proxy.s3.lifecycle import expiration_headers
from proxy.s3.operations import access
from proxy.s3.operations.object import render_checksum
from proxy.s3.payload import PUT_BYTES_MAX
from proxy.s3.protocol import checksum, tagging
from proxy.s3.protocol.checksum import Algorithm
from proxy.s3.protocol.condition import decide_copy_source, read_condition, write_condition
from proxy.s3.protocol.errors import S3Error, invalid_argument, to_s3_error
from proxy.s3.protocol.route import check_key, source_path
from proxy.s3.protocol.xml import document, element
from proxy.s3.source import Source, open_source
from proxy.s3.versioning import format_version_id, parse_version_id, version_headers
from proxy.snapshot import Snapshot
from store.history.versions import ATTRIBUTE as VERSIONING
from store.objects.decision import source_unchanged_check
from store.record import STORAGE_CLASS, BodyDigest, Draft, ObjectName, StoredObject

COPY = "COPY"
REPLACE = "REPLACE"
TRIES_MAX = 5


def parse_copy_source(header: str) -> tuple[str, str, bytes | None]:
    """Parse an x-amz-copy-source header into bucket, key and version ID.

    The format is `[/]bucket/key[?versionId=ID]`, percent-encoded. Raise InvalidArgument for any
    other value.
    """
    path, version = source_path(header)
    version_id = None if version is None else parse_version_id(version)
    bucket, slash, key = path.partition("/")
    if not bucket or not slash or not key or "\0" in path:
        raise invalid_argument(
            "x-amz-copy-source",
            header,
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
        )
    check_key(key)
    return bucket, key, version_id


async def open_copy_source(call: Call) -> Source:
    """Find and authorize the source, and check the x-amz-copy-source-if-* headers."""
    bucket, key, version_id = parse_copy_source(call.header(b"x-amz-copy-source") or "")
    location = await call.directory.find(bucket, call.identity.account)
    if location is None:
        raise S3Error("NoSuchBucket")
    owner = call.headers.get(b"x-amz-source-expected-bucket-owner")
    if owner is not None:
        await call.check_owner_of(location.account, owner)
    action = "s3:GetObject" if version_id is None else "s3:GetObjectVersion"
    snapshot = Snapshot(call.store, ObjectName(location.account, location.name, key), version_id)
    await require(call, action, location, snapshot)
    if version_id is None:
        await hide_if_missing(call, location, snapshot)
    try:
        source = await open_source(call, snapshot)
    except NotFound as error:
        fields = [
            ("Key", key),
            *([] if version_id is None else [("VersionId", format_version_id(version_id))]),
        ]
        raise S3Error(to_s3_error(error).code, fields=tuple(fields)) from None
    condition = read_condition(call.headers, b"x-amz-copy-source-")
    if condition is not None:
        decide_copy_source(condition, source.etag, source.record.modified_us)
    return source


async def with_source(
    call: Call, copy: Callable[[Source], Awaitable[StoredObject]]
) -> StoredObject:
    """Run `copy` on the source, and retry if the source is replaced meanwhile."""
    for _ in range(TRIES_MAX):
        source = await open_copy_source(call)
        try:
            return await copy(source)
        except PreconditionFailed as error:
            if error.code != "SourceChanged":
                raise
    raise S3Error("OperationAborted", "The source object changed repeatedly during the copy.")


async def copy_object(call: Call) -> Response:
    """Handle CopyObject."""
    headers = call.headers
    if b"range" in headers:
        raise S3Error(
            "InvalidRequest", "CopyObject does not accept a Range header. Use UploadPartCopy."
        )
    replace = _directive(call, b"x-amz-metadata-directive") == REPLACE
    replace_tags = _directive(call, b"x-amz-tagging-directive") == REPLACE
    new = metadata.parse_attributes(headers, tags=replace_tags)
    initial_attributes = access.new_object_attributes(
        call, headers
    ) | await lock_enforcement.requested_lock(call)
    algorithm_name = call.header(b"x-amz-checksum-algorithm")
    algorithm = None if algorithm_name is None else checksum.algorithm_by_name(algorithm_name)

    source_version_headers: list[tuple[str, str]] = []

    async def work(source: Source) -> StoredObject:
        source_version_headers[:] = source_headers(source)
        _check_source(call, source, changes=replace or _self_copy_changes(call, algorithm))
        if not replace_tags:
            await _authorize_tags(call, source)
        attributes = _copy_attributes(source, new, replace=replace, replace_tags=replace_tags)
        content_type = metadata.content_type(headers) if replace else source.record.content_type
        return await _store_copy(
            call, source, Draft(content_type, attributes | initial_attributes), algorithm
        )

    new_object = await with_source(call, work)
    return xml_response(
        document(
            "CopyObjectResult",
            element("LastModified", xml_date(new_object.record.modified_us)),
            element("ETag", f'"{new_object.record.etag}"'),
            render_checksum(new_object.record.attributes),
        ),
        [
            *version_headers(call, new_object.record),
            *source_version_headers,
            *encryption.response_headers(call.store, new_object.record),
            *expiration_headers(call.bucket_attributes, call.key, new_object.record),
        ],
    )


async def _authorize_tags(call: Call, source: Source) -> None:
    """Authorize reading the source's tags and writing them to the copy.

    Raise AccessDenied if either is not allowed.
    """
    source_tags = source.record.attributes.get(tagging.ATTRIBUTE)
    if source_tags is None:
        return
    tagged = source.stored_object if source.large is None else source.large.manifest_object
    where = tagged.where
    version_id = parse_copy_source(call.header(b"x-amz-copy-source") or "")[2]
    if version_id is None or where != source.stored_object.where:
        action, version_id = "s3:GetObjectTagging", None
    else:
        action = "s3:GetObjectVersionTagging"
    attributes = await call.store.container_attributes(where.account, where.container)
    location = BucketLocation(where.account, attributes)
    await require(
        call, action, location, Snapshot(call.store, where, version_id, tagged), SECONDARY
    )
    request_values = call.condition_values
    call.condition_values = {**request_values, **request_tag_conditions(source_tags)}
    await require_addressed(call, "s3:PutObjectTagging", extra=SECONDARY)
    call.condition_values = request_values


def source_headers(source: Source) -> list[tuple[str, str]]:
    """Return the header that names the copied version, if the source is versioned."""
    record = source.stored_object.record
    if record.versions is None:
        return []
    return [("x-amz-copy-source-version-id", format_version_id(record.version_id))]


def _check_source(call: Call, source: Source, *, changes: bool) -> None:
    """Raise InvalidRequest if the source is too large or a self-copy changes nothing."""
    if source.size > PUT_BYTES_MAX:
        raise S3Error(
            "InvalidRequest",
            "The specified copy source is larger than the maximum allowable size for a copy "
            f"source: {PUT_BYTES_MAX}",
        )
    if source.stored_object.where == call.where and not changes:
        raise S3Error(
            "InvalidRequest",
            "This copy request is illegal because it is trying to copy an object to itself "
            "without changing the object's metadata, storage class, website redirect location "
            "or encryption attributes.",
        )


def _self_copy_changes(call: Call, algorithm: Algorithm | None) -> bool:
    """Return True if a self-copy changes something other than metadata.

    That includes restoring an old version and applying the bucket's default encryption.
    """
    names_version = b"?versionId=" in call.headers.get(b"x-amz-copy-source", b"")
    changing = (storage_class.HEADER.encode(), metadata.REDIRECT_HEADER.encode())
    has_change_headers = encryption.is_requested(call) or any(
        name in call.headers for name in changing
    )
    has_default_encryption = default_encryption_of(call.location.attributes) is not None
    return names_version or has_change_headers or has_default_encryption or algorithm is not None


def _directive(call: Call, name: bytes) -> str:
    value = call.headers.get(name, b"COPY").decode("latin-1")
    if value not in {COPY, REPLACE}:
        raise invalid_argument(name.decode(), value, f"Unknown directive: {value}")
    return value


def _copy_attributes(
    source: Source, new: dict[str, str], *, replace: bool, replace_tags: bool
) -> dict[str, str]:
    """Return a copy's attributes, merged from the source's and the request's (`new`).

    `replace` and `replace_tags` are True if x-amz-metadata-directive and x-amz-tagging-directive,
    respectively, are REPLACE. The source's checksums are always copied.
    """
    result = {}
    for key, value in source.record.attributes.items():
        if metadata.is_metadata(key):
            keep = not replace
        elif key == tagging.ATTRIBUTE:
            keep = not replace_tags
        else:
            keep = key.startswith(checksum.ATTRIBUTE_PREFIX)
        if keep:
            result[key] = value
    return result | {
        key: value
        for key, value in new.items()
        if key in {metadata.REDIRECT, STORAGE_CLASS}
        or (replace if metadata.is_metadata(key) else replace_tags)
    }


async def _store_copy(
    call: Call, source: Source, draft: Draft, algorithm: Algorithm | None
) -> StoredObject:
    """Store the copy by referencing the source's blobs, or by streaming if necessary."""
    name_event(COPY_EVENT)
    keeps_old_version = VERSIONING in call.bucket_attributes or ARCHIVE in call.bucket_attributes
    if source.stored_object.where != call.where or source.large is not None or keeps_old_version:
        await call.remaining_quota(source.size)
    condition = write_condition(call.headers)
    check = commit_check(call.authorizations, None if condition is None else condition.check)
    if algorithm is not None:
        stored_checksum = checksum.stored_checksum_of(draft.attributes)
        if stored_checksum is not None and (
            stored_checksum[0] is not algorithm or stored_checksum[2] != checksum.FULL_OBJECT
        ):
            for key in (stored_checksum[0].attribute, checksum.TYPE_ATTRIBUTE):
                draft.attributes.pop(key)
            stored_checksum = None
        if stored_checksum is None:
            value = await compute_checksum(source, algorithm)
            draft.attributes.update(checksum.attributes_of(algorithm, value))
    policy = storage_class.policy_of_copy(
        source.record.attributes, draft.attributes, call.storage_classes
    )
    if source.large is None:
        draft = draft._replace(parts=source.record.parts, expires_s=0)
        return await call.store.copy_object(
            source.stored_object, call.where, draft, check=check, policy=policy
        )
    is_self_copy = (
        source.stored_object.where == call.where and source.stored_object.record.versions is None
    )
    write_check = (
        source_unchanged_check(source.stored_object.record, check) if is_self_copy else check
    )
    final = draft

    def finish(digest: BodyDigest) -> Draft:
        if digest.size != source.size:
            raise S3Error("OperationAborted", "The source object changed during the copy.")
        return final

    body = source.read(0, source.size)
    return await call.store.put_object(
        call.where, body, finish, check=write_check, policy=policy or ""
    )


async def compute_checksum(
    source: Source, algorithm: Algorithm, start: int = 0, length: int = -1
) -> str:
    """Read a range of a source (all of it by default) and return its base64 checksum."""
    hasher = algorithm.new()
    async for piece in source.read(start, source.size if length < 0 else length):
        hasher.update(piece)
    return checksum.encode(hasher.digest())
