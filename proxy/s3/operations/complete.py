"""CompleteMultipartUpload, which joins parts into one object without moving data.

The order of steps makes it safe to crash anywhere and to retry, even at several proxies
concurrently:

- First, the request is fully validated.
- The upload record enters `completing`, with the chosen parts and one request ID.
- The object is composed under that ID, so it is written only once, regardless of retries or delays.
- The part records are deleted, and then the upload record.
- The request that finished the cleanup marks the object as the sole owner of its blobs.

A retry resumes where the first attempt stopped. After the cleanup, the object records which upload
created it.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Sequence
from typing import NamedTuple

from core import limits
from core.errors import Conflict, NotFound, PreconditionFailed, UnknownOutcome
from core.http.server import Response
from proxy.long_computation import compute
from proxy.s3 import encryption, provenance, storage_class, upload
from proxy.s3.authorization import commit_check, reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.lifecycle import expiration_headers
from proxy.s3.operations.multipart import (
    CONCURRENT_MAX,
    cancel_completion,
    delete_upload,
    find_upload,
    no_such_upload,
    part_rows,
)
from proxy.s3.operations.object import render_checksum
from proxy.s3.protocol import checksum
from proxy.s3.protocol.condition import write_condition
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import Node, document, echo, element, url_encoded
from proxy.s3.upload import Part
from proxy.s3.versioning import new_version_headers
from store.concurrent import map_concurrently
from store.record import PARTS, Draft, ObjectRecord, PartMark, StoredObject

DOCUMENT_BYTES_MAX = 4 * limits.MIB
ELEMENTS_MAX = 100_000  # Enough for ten thousand parts with all their elements.
SHORT_LIST_PARTS = 500


class RequestedPart(NamedTuple):
    """One entry of the client's part list."""

    number: int
    etag: str
    checksum: str  # Base64, or empty.


async def complete_upload(call: Call) -> Response:
    """Handle CompleteMultipartUpload."""
    # Here, the x-amz-checksum-* headers describe the object, not this document.
    node = await call.read_document(
        "CompleteMultipartUpload",
        size_max=DOCUMENT_BYTES_MAX,
        elements_max=ELEMENTS_MAX,
        use_checksum_headers=False,
    )
    is_long = len(node.children) > SHORT_LIST_PARTS
    requested_parts = await compute(
        call.env, call.identity.account, lambda: parse_part_list(node), is_long=is_long
    )
    upload_id = call.query.get("uploadId", "")
    try:
        upload_object = await find_upload(call, states=(upload.OPEN, upload.COMPLETING))
        completed = await _complete(call, upload_object, requested_parts)
    except S3Error as error:
        if error.code != "NoSuchUpload" or not upload.is_id(upload_id):
            raise
        finished = await _completed_object(call, upload_id)
        if finished is None:
            raise
        completed = finished
    if [(requested.number, requested.etag) for requested in requested_parts] != [
        (part.number, part.etag) for part in completed.record.parts
    ]:
        # The upload was already completed with different parts.
        raise no_such_upload(upload_id)
    return _result_response(call, completed.record)


async def _complete(
    call: Call, upload_object: StoredObject, requested_parts: Sequence[RequestedPart]
) -> StoredObject:
    """Run all completion steps.

    Raise NoSuchUpload if another request has already completed or aborted the upload.
    """
    upload_id = call.query["uploadId"]
    rows = await part_rows(call, upload_id)
    completed = None
    if upload.state_of(upload_object.record) == upload.COMPLETING:
        completed = await _completed_object(call, upload_id)
    chosen = upload.chosen_names(upload_object.record, upload_id)
    remaining_rows = [row for row in rows if row.name in chosen]
    # If a chosen part is missing, the parts are being removed and the upload has ended.
    if completed is None and len(remaining_rows) == len(chosen):
        parts = select_parts(
            requested_parts, upload.current_parts_with_chosen(remaining_rows, rows)
        )
        draft = _final_draft(call, upload_object.record, parts)
        draft = provenance.applied(draft, await provenance.requested(call))
        await call.remaining_quota(sum(part.size for part in parts))
        pieces = await _open_parts(call, parts)
        upload_object = await _mark_completing(call, upload_object, parts)
        try:
            completed = await _compose(call, upload_object, pieces, draft)
        except UnknownOutcome as error:
            if error.code != "Forgotten":
                raise
            upload_object = await _mark_completing(call, upload_object, parts, forgotten=True)
            completed = await _compose(call, upload_object, pieces, draft)
    used_parts = () if completed is None else upload.chosen_names(upload_object.record, upload_id)
    ended = await delete_upload(call, upload_object, rows, used_parts)
    if completed is None:
        raise no_such_upload(upload_id)
    if ended:
        await call.store.own_blobs(completed)
    return completed


def parse_part_list(node: Node) -> list[RequestedPart]:
    """Parse the request's part list.

    Raises:
        S3Error: MalformedXML or InvalidPartOrder.
    """
    requested_parts = []
    for child in node.all("Part"):
        number = child.number("PartNumber")
        etag = child.value("ETag")
        if number is None or etag is None:
            raise S3Error("MalformedXML")
        values = [
            value
            for algorithm in checksum.ALGORITHMS.values()
            if (value := child.value(algorithm.tag))
        ]
        requested_parts.append(
            RequestedPart(number, etag.strip().strip('"'), values[0] if values else "")
        )
    if not 1 <= len(requested_parts) <= limits.MULTIPART_PARTS_MAX:
        raise S3Error("MalformedXML")
    numbers = [requested.number for requested in requested_parts]
    if any(later <= earlier for earlier, later in itertools.pairwise(numbers)):
        raise S3Error("InvalidPartOrder")
    return requested_parts


def select_parts(
    requested_parts: Sequence[RequestedPart], current: dict[int, list[Part]]
) -> list[Part]:
    """Return the stored parts that the client's list selects.

    Raises:
        S3Error: InvalidPart, EntityTooSmall or EntityTooLarge.
    """
    parts = []
    for requested in requested_parts:
        part = next(
            (
                candidate
                for candidate in current.get(requested.number, [])
                if _matches(candidate, requested)
            ),
            None,
        )
        if part is None:
            raise S3Error(
                "InvalidPart",
                fields=(("PartNumber", str(requested.number)), ("ETag", requested.etag)),
            )
        parts.append(part)
    for part in parts[:-1]:
        if part.size < upload.PART_BYTES_MIN:
            raise S3Error(
                "EntityTooSmall",
                fields=(
                    ("ProposedSize", str(part.size)),
                    ("MinSizeAllowed", str(upload.PART_BYTES_MIN)),
                    ("PartNumber", str(part.number)),
                    ("ETag", part.etag),
                ),
            )
    if sum(part.size for part in parts) > limits.OBJECT_BYTES_MAX:
        raise S3Error("EntityTooLarge")
    return parts


def _matches(part: Part, requested: RequestedPart) -> bool:
    """Return True if a stored part matches the client's entry."""
    same = not (requested.checksum and part.checksum) or requested.checksum == part.checksum
    return same and part.etag == requested.etag


def multipart_etag(parts: Sequence[Part]) -> str:
    """Return the multipart etag: the MD5 of the parts' MD5s, and the part count."""
    digests = b"".join(bytes.fromhex(part.etag) for part in parts)
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"


def _final_draft(call: Call, record: ObjectRecord, parts: Sequence[Part]) -> Draft:
    """Return the draft of the final object.

    Raise S3Error if the declared size or checksum does not match.
    """
    size = sum(part.size for part in parts)
    declared_size = call.header(b"x-amz-mp-object-size")
    if declared_size is not None and declared_size.strip() != str(size):
        raise S3Error(
            "InvalidRequest",
            f"The provided 'x-amz-mp-object-size' header value {declared_size} does not match "
            f"what was computed: {size}",
        )
    attributes = upload.final_attributes(record, call.query["uploadId"])
    attributes.update(_final_checksum(call, record, parts))
    marks = tuple(PartMark(part.number, part.size, part.etag, part.checksum) for part in parts)
    return Draft(record.content_type, attributes, etag=multipart_etag(parts), parts=marks)


def _final_checksum(call: Call, record: ObjectRecord, parts: Sequence[Part]) -> dict[str, str]:
    """Return the final checksum attributes, verified against the client's value.

    Raise BadDigest or InvalidRequest on a mismatch.
    """
    algorithm = upload.algorithm_of(record.attributes)
    kind = record.attributes.get(upload.TYPE, "")
    expected = checksum.parse_headers(call.headers)
    requested_type = call.header(b"x-amz-checksum-type")
    if requested_type is not None and requested_type.upper() != kind:
        raise S3Error(
            "InvalidRequest",
            f"The upload was created using the {kind or 'default'} checksum mode. The "
            "complete request must use the same checksum mode.",
        )
    if algorithm is None:
        return {}
    if kind == checksum.COMPOSITE:
        value = checksum.composite(algorithm, [part.checksum for part in parts])
    else:
        value = checksum.combined(algorithm, [(part.checksum, part.size) for part in parts])
    if expected is not None:
        same = expected[1] in {value, value.partition("-")[0]}
        if expected[0] is not algorithm or not same:
            raise checksum.mismatch(expected[0])
    return checksum.attributes_of(algorithm, value, kind)


async def _open_parts(call: Call, parts: Sequence[Part]) -> list[StoredObject]:
    """Read the part records.

    Raise NoSuchUpload if one is missing, or EntityTooLarge if they have too many extents.
    """

    async def work(part: Part) -> StoredObject:
        return await call.store.get_object(call.name_of(part.record_name, PARTS))

    try:
        pieces = await map_concurrently(parts, work, concurrency=CONCURRENT_MAX)
    except NotFound:
        raise no_such_upload(call.query["uploadId"]) from None
    count = sum(piece.record.extent_count for piece in pieces)
    if count > limits.MANIFEST_ENTRIES_MAX:
        raise S3Error(
            "EntityTooLarge",
            f"The parts consist of {count} pieces, which exceeds the limit of "
            f"{limits.MANIFEST_ENTRIES_MAX}. This happens when parts are copied from objects "
            "that have many small parts.",
        )
    return pieces


async def _mark_completing(
    call: Call, upload_object: StoredObject, parts: Sequence[Part], *, forgotten: bool = False
) -> StoredObject:
    """Check the write condition, then set the upload to `completing` with the chosen parts.

    If an unfinished earlier attempt chose different parts, that attempt is cancelled.

    `forgotten` means that an earlier attempt is so old that the store no longer has its outcome.
    The object is then composed again under a new request ID. If the earlier attempt did create an
    object, both objects share the same blobs.
    """
    condition = write_condition(call.headers)
    if condition is not None:
        current_object = await _current_object(call)
        current = None if current_object is None else current_object.record
        reauthorize(call, current)
        condition.check(current)
    chosen = ",".join(part.token for part in parts)
    previous_request = upload_object.record.attributes.get(upload.REQUEST, "")
    abandoned_request = previous_request if forgotten else ""
    if previous_request and upload_object.record.attributes[upload.CHOSEN] != chosen:
        abandoned_request, forgotten = (
            previous_request,
            not await _cancel_previous(call, previous_request),
        )
    request = (await call.store.new_request(call.where)).hex()
    completion = upload.Completion(chosen, request, forgotten)
    try:
        return await call.store.update_object(
            upload_object.where,
            lambda record: upload.completing_draft(record, completion, abandoned_request),
        )
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        raise no_such_upload(call.query["uploadId"]) from None


async def _cancel_previous(call: Call, request: str) -> bool:
    """Prevent an earlier completion attempt from creating an object.

    Returns:
        True if the attempt created no object, or False if its outcome is unknown.

    Raises:
        S3Error: NoSuchUpload if an object created by this upload already exists.
    """
    try:
        return await cancel_completion(call, request)
    except S3Error:
        if await _completed_object(call, call.query["uploadId"]) is not None:
            raise
        # A request that later crashed already cancelled it, or its object has been deleted.
        return False


async def _compose(
    call: Call, upload_object: StoredObject, pieces: Sequence[StoredObject], draft: Draft
) -> StoredObject | None:
    """Create the final object from a multipart upload's parts, at most once across retries.

    Returns:
        The object, or None if it was written earlier and has since been replaced or deleted.

    Raises:
        PreconditionFailed: A write condition failed.
        S3Error: The upload has ended (NoSuchUpload).
        UnknownOutcome: The request ID is too old (Forgotten).
    """
    condition = write_condition(call.headers)
    attributes = upload_object.record.attributes
    try:
        return await call.store.compose_object(
            call.where,
            [(piece, 0, piece.record.size) for piece in pieces],
            draft,
            check=commit_check(call.authorizations, None if condition is None else condition.check),
            adopt=upload.REPEATED not in attributes,
            request_id=bytes.fromhex(attributes[upload.REQUEST]),
            policy=storage_class.policy_of(attributes, call.storage_classes),
        )
    except Conflict as done:
        if done.code != "AlreadyDone":
            raise
        return await _completed_object(call, call.query["uploadId"])
    except PreconditionFailed as error:
        if error.code != "SourceChanged":
            raise
        # The parts are already being removed.
        raise no_such_upload(call.query["uploadId"]) from None


async def _current_object(call: Call) -> StoredObject | None:
    try:
        return await call.store.get_object(call.where)
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        return None


async def _completed_object(call: Call, upload_id: str) -> StoredObject | None:
    """Return the object at the key if this upload created it, otherwise None."""
    current = await _current_object(call)
    if current is None or current.record.attributes.get(upload.UPLOAD_ID) != upload_id:
        return None
    return current


def _result_response(call: Call, record: ObjectRecord) -> Response:
    return xml_response(
        document(
            "CompleteMultipartUploadResult",
            element("Location", f"{call.base_url}/{url_encoded(f'{call.bucket}/{call.key}')}"),
            element("Bucket", call.bucket),
            echo("Key", call.key),
            element("ETag", f'"{record.etag}"'),
            render_checksum(record.attributes),
        ),
        [
            *new_version_headers(record),
            *encryption.response_headers(call.store, record),
            *expiration_headers(call.bucket_attributes, call.key, record),
        ],
    )
