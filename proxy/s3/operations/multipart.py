"""Multipart uploads: creation, part uploads, part copies and abort.

Completion is in `complete.py`, and the records and their states are in `upload.py`.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import AsyncIterator, Collection, Sequence

from core.errors import NotFound, UnknownOutcome
from core.http.server import Response
from core.limits import LISTING_LIMIT_MAX
from proxy.s3 import encryption, lock_enforcement, metadata, storage_class, upload
from proxy.s3.call import Call, xml_date, xml_response
from proxy.s3.lifecycle import abort_headers
from proxy.s3.operations import access
from proxy.s3.operations.copy import compute_checksum, source_headers, with_source
from proxy.s3.operations.object import parse_part_number
from proxy.s3.payload import PUT_BYTES_MAX, Payload, require_length, too_large
from proxy.s3.protocol import checksum
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.range import Span, copy_span
from proxy.s3.protocol.xml import document, echo, element
from proxy.s3.source import Source
from store import upload_journal
from store.concurrent import map_concurrently
from store.record import (
    PARTS,
    UPLOADS,
    BodyDigest,
    Draft,
    ListQuery,
    ObjectName,
    ObjectRecord,
    ObjectRow,
    StoredObject,
)

CONCURRENT_MAX = 16
# Part records per call. Other requests wait for the replicas during a call.
DISCARD_BATCH_MAX = 32
RANK_MAX = 9999  # Limit on how often one part may be uploaded.


async def empty_body() -> AsyncIterator[bytes]:
    """Return an empty body stream."""
    pieces: tuple[bytes, ...] = ()
    for piece in pieces:
        yield piece


async def create_upload(call: Call) -> Response:
    """Handle CreateMultipartUpload."""
    attributes = metadata.parse_attributes(call.headers)
    attributes |= access.new_object_attributes(
        call, call.headers
    ) | await lock_enforcement.requested_lock(call)
    attributes |= upload.origin_attributes(call.identity.principal, call.headers)
    algorithm_name = call.header(b"x-amz-checksum-algorithm")
    checksum_type = call.header(b"x-amz-checksum-type")
    response_headers = abort_headers(call.bucket_attributes, call.key, call.env.wall_us())
    if algorithm_name is not None:
        algorithm = checksum.algorithm_by_name(algorithm_name)
        checksum_type = checksum.multipart_type(algorithm, checksum_type)
        attributes[upload.ALGORITHM] = algorithm.name
        attributes[upload.TYPE] = checksum_type
        response_headers += [
            ("x-amz-checksum-algorithm", algorithm.name),
            ("x-amz-checksum-type", checksum_type),
        ]
    elif checksum_type is not None:
        raise S3Error(
            "InvalidRequest",
            "The x-amz-checksum-type header can only be used with the "
            "x-amz-checksum-algorithm header.",
        )
    upload_id = call.env.random_bytes(upload.ID_DIGITS // 2).hex()
    if grant := upload_journal.grant_of(call.identity):
        await upload_journal.add_bucket(call.store, grant, call.account, call.bucket)
        attributes[upload.GRANT] = grant
    draft = Draft(metadata.content_type(call.headers), attributes)
    where = call.name_of(upload.upload_name(call.key, upload_id), UPLOADS)
    upload_object = await call.store.put_object(where, empty_body(), lambda _: draft)
    if grant and await upload_journal.read_open(call.store, grant) is None:
        call.query = {"uploadId": upload_id}
        await delete_upload(call, upload_object, ())
        raise upload_journal.ended()
    response_headers += encryption.response_headers(call.store, upload_object.record)
    return xml_response(
        document(
            "InitiateMultipartUploadResult",
            element("Bucket", call.bucket),
            echo("Key", call.key),
            element("UploadId", upload_id),
        ),
        response_headers,
    )


async def find_upload(call: Call, *, states: Collection[str] = (upload.OPEN,)) -> StoredObject:
    """Return the query's upload, or raise NoSuchUpload unless it is in `states`."""
    upload_id = call.query.get("uploadId", "")
    if not upload.is_id(upload_id):
        raise no_such_upload(upload_id)
    try:
        upload_object = await call.store.get_object(
            call.name_of(upload.upload_name(call.key, upload_id), UPLOADS)
        )
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        raise no_such_upload(upload_id) from None
    if upload.state_of(upload_object.record) not in states:
        raise no_such_upload(upload_id)
    return upload_object


def no_such_upload(upload_id: str) -> S3Error:
    """Return a NoSuchUpload error that names the upload ID."""
    return S3Error("NoSuchUpload", fields=(("UploadId", upload_id),))


# -- Parts ----------------------------------------------------------------------------------------


async def upload_part(call: Call) -> Response:
    """Handle UploadPart."""
    number = parse_part_number(call.query.get("partNumber"))
    require_length(call.body, call.headers)
    upload_object = await find_upload(call)
    await encryption.enter_upload(call, upload_object, number)
    expected = upload.algorithm_of(upload_object.record.attributes)
    payload = Payload(call.body, call.headers, call.verified, algorithm=expected)
    actual = payload.algorithm
    if expected is not None and actual is not expected:
        raise S3Error(
            "InvalidRequest",
            "Checksum Type mismatch occurred, expected checksum Type: "
            f"{expected.name.lower()}, actual checksum Type: "
            f"{actual.name.lower() if actual else 'null'}",
        )

    def finish(digest: BodyDigest) -> Draft:
        payload.check_md5(digest.md5)
        value = "" if actual is None else payload.checksum
        return Draft(upload.part_content_type(actual, value), {}, part_of=upload_object.where)

    payload.limit_size(await call.remaining_quota(payload.size, part=True))
    where = await _new_part_name(call, number)
    policy = storage_class.policy_of(upload_object.record.attributes, call.storage_classes)
    part = await call.store.put_object(where, payload.stream(), finish, policy=policy)
    await _confirm_part(call, part)
    response_headers = [
        ("ETag", f'"{part.record.etag}"'),
        *encryption.response_headers(call.store, upload_object.record),
    ]
    if actual is not None:
        response_headers.append((actual.header, payload.checksum))
    return Response(200, response_headers)


async def _new_part_name(call: Call, number: int) -> ObjectName:
    """Return a record name that supersedes all existing parts with this number.

    Raise InvalidRequest if the part was uploaded too often.
    """
    upload_id = call.query["uploadId"]
    existing_rows = await _list_part_rows(call, upload.part_prefix(upload_id, number))
    rank = max((upload.rank_of(row.name) for row in existing_rows), default=-1) + 1
    if rank > RANK_MAX:
        raise S3Error(
            "InvalidRequest", "This part was uploaded too many times; start a new multipart upload."
        )
    nonce = call.env.random_bytes(5).hex()
    return call.name_of(upload.part_name(upload_id, number, rank, nonce), PARTS)


async def _confirm_part(call: Call, part: StoredObject) -> None:
    """Delete a newly stored part and raise NoSuchUpload if its upload is no longer open.

    The part is not deleted if a CompleteMultipartUpload in progress has already selected it. That
    can happen if the client got the part's ETag from a retried UploadPart.
    """
    upload_id = call.query["uploadId"]
    try:
        upload_object = await find_upload(call, states=(upload.OPEN, upload.COMPLETING))
        chosen = upload.chosen_names(upload_object.record, upload_id)
        if upload.state_of(upload_object.record) != upload.OPEN and part.where.name not in chosen:
            raise no_such_upload(upload_id)
    except (S3Error, NotFound):
        await delete_part(call, part.where.name)
        raise


async def upload_part_copy(call: Call) -> Response:
    """Handle UploadPartCopy.

    It references the source's bytes where possible, and reads them to compute a checksum.
    """
    number = parse_part_number(call.query.get("partNumber"))
    upload_object = await find_upload(call)
    await encryption.enter_upload(call, upload_object, number)
    header = call.header(b"x-amz-copy-source-range")

    source_version_headers: list[tuple[str, str]] = []

    async def work(source: Source) -> StoredObject:
        source_version_headers[:] = source_headers(source)
        span = Span(0, source.size) if header is None else copy_span(header, source.size)
        if span.length > PUT_BYTES_MAX:
            raise too_large(span.length, PUT_BYTES_MAX)
        return await _store_copy(call, source, span, upload_object, number=number)

    part = await with_source(call, work)
    await _confirm_part(call, part)
    algorithm = upload.algorithm_of(upload_object.record.attributes)
    value = part.record.content_type.partition(":")[2]
    return xml_response(
        document(
            "CopyPartResult",
            element("LastModified", xml_date(part.record.modified_us)),
            element("ETag", f'"{part.record.etag}"'),
            "" if algorithm is None else element(algorithm.tag, value),
        ),
        [*source_version_headers, *encryption.response_headers(call.store, upload_object.record)],
    )


async def _store_copy(
    call: Call, source: Source, span: Span, upload_object: StoredObject, *, number: int
) -> StoredObject:
    await call.remaining_quota(span.length, part=True)
    where = await _new_part_name(call, number)
    algorithm, value = upload.algorithm_of(upload_object.record.attributes), ""
    if algorithm is not None:
        value = await compute_checksum(source, algorithm, span.start, span.length)
    content_type = upload.part_content_type(algorithm, value)
    policy = storage_class.policy_of_copy(
        source.record.attributes, upload_object.record.attributes, call.storage_classes
    )
    if source.large is None and policy is None:
        draft = Draft(content_type, {}, etag=_part_etag(source, span), part_of=upload_object.where)
        return await call.store.compose_object(where, [(source.stored_object, *span)], draft)

    def finish(digest: BodyDigest) -> Draft:
        if digest.size != span.length:
            raise S3Error("OperationAborted", "The source object changed during the copy.")
        return Draft(content_type, {}, part_of=upload_object.where)

    return await call.store.put_object(where, source.read(*span), finish, policy=policy or "")


def _part_etag(source: Source, span: Span) -> str:
    """Return the ETag of a part that references its source's data instead of copying it.

    If the part is the whole source and the source's ETag has the form of an MD5, that ETag is
    reused. Otherwise, the ETag is a hash of the source's version, its ETag and the byte range.
    """
    etag = source.etag
    # `is_id` also recognizes a plain MD5, because both have 32 hexadecimal digits.
    if span.length == source.size and upload.is_id(etag):
        return etag
    fingerprint = source.stored_object.version + f":{span.start}:{span.length}:{etag}".encode()
    return hashlib.md5(fingerprint, usedforsecurity=False).hexdigest()


async def part_rows(call: Call, upload_id: str) -> list[ObjectRow]:
    """Return all part records of an upload by number, including superseded ones."""
    return await _list_part_rows(call, f"{upload_id}/")


async def _list_part_rows(call: Call, prefix: str) -> list[ObjectRow]:
    rows: list[ObjectRow] = []
    marker = ""
    while True:
        page = await call.store.list_objects(
            call.account,
            call.bucket,
            ListQuery(prefix=prefix, marker=marker, limit=LISTING_LIMIT_MAX),
            space=PARTS,
        )
        rows += page.rows
        if not page.truncated or not page.rows:
            return rows
        marker = page.rows[-1].name


async def delete_part(call: Call, name: str) -> None:
    """Delete a part record if it exists, and its blobs if nothing else uses them."""
    with contextlib.suppress(NotFound):
        await call.store.delete_object(call.name_of(name, PARTS))


async def _discard_parts(call: Call, names: Sequence[str]) -> None:
    """Delete the records of parts whose blobs now belong to the completed object.

    The records are deleted in one batch, or one by one if the outcome of the batch is unknown.
    """
    try:
        await call.store.discard_objects(call.account, call.bucket, names, space=PARTS)
    except UnknownOutcome:  # Another completion is running concurrently.
        for name in names:
            await delete_part(call, name)


async def delete_upload(
    call: Call,
    upload_object: StoredObject,
    rows: Sequence[ObjectRow],
    used_parts: Collection[str] = (),
) -> bool:
    """Delete an upload's part records and then the upload record.

    `used_parts` names the parts that became the object. Return False if the upload record has
    changed or was already deleted.
    """

    async def work(row: ObjectRow) -> None:
        await delete_part(call, row.name)

    def same(record: ObjectRecord | None) -> None:
        request = upload_object.record.attributes.get(upload.REQUEST)
        if record is None or record.attributes.get(upload.REQUEST) != request:
            raise no_such_upload(call.query["uploadId"])

    adopted_names = [row.name for row in rows if row.name in used_parts]
    for start in range(0, len(adopted_names), DISCARD_BATCH_MAX):
        await _discard_parts(call, adopted_names[start : start + DISCARD_BATCH_MAX])
    await map_concurrently(
        [row for row in rows if row.name not in used_parts], work, concurrency=CONCURRENT_MAX
    )
    try:
        await call.store.delete_object(upload_object.where, check=same)
    except (S3Error, NotFound):
        return False
    return True


async def cancel_completion(call: Call, request: str) -> bool:
    """Prevent a completion request from creating an object from now on.

    Returns:
        False if it is unknown whether the request already created one.

    Raises:
        S3Error: The request has already created the object (NoSuchUpload).
    """
    try:
        if await call.store.cancel_request(call.where, bytes.fromhex(request)):
            return True
    except UnknownOutcome as error:
        if error.code != "Forgotten":
            raise
        return False
    raise no_such_upload(call.query["uploadId"])


async def abort_upload(call: Call) -> Response:
    """Handle AbortMultipartUpload.

    An object that a completion has already created remains, and no new one can appear.
    """
    upload_object = await find_upload(
        call, states=(upload.OPEN, upload.COMPLETING, upload.ABORTING)
    )
    try:
        upload_object = await call.store.update_object(upload_object.where, upload.aborting_draft)
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        raise no_such_upload(call.query["uploadId"]) from None
    request = upload_object.record.attributes.get(upload.REQUEST)
    if request is not None:
        with contextlib.suppress(S3Error):  # The completion's object remains.
            await cancel_completion(call, request)
    await delete_upload(call, upload_object, await part_rows(call, call.query["uploadId"]))
    return Response(204)
