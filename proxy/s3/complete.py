"""CompleteMultipartUpload: the parts become one object, moving no data.

The order makes it safe to die anywhere and to be asked again, at several proxies at once: (1) everything that can be
refused is; (2) the upload record enters `completing` with the chosen parts and the id of one request; (3) the object is composed
under that id, so once, whoever does it and how late; (4) part records go, then the upload record; (5) whoever saw
that to its end says that the object has its blobs to itself. A repetition resumes where the first try stopped, and
after (4) the object itself tells that it came from this upload.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Sequence
from typing import NamedTuple

from core import limits
from core.errors import Conflict, NotFound, PreconditionFailed, UnknownOutcome
from core.http.server import Response
from proxy.s3 import checksum, encryption, storage_class, upload
from proxy.s3.authorization import at_commit, reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.condition import write_condition
from proxy.s3.errors import S3Error
from proxy.s3.lifecycle import expiration_of
from proxy.s3.multipart import (
    CONCURRENT_MAX,
    cancelled,
    clear,
    find_upload,
    no_such_upload,
    part_rows,
)
from proxy.s3.object import render_checksum
from proxy.s3.upload import Part
from proxy.s3.versioning import new_version_headers
from proxy.s3.xml import Node, document, echo, element, url_encoded
from store.concurrent import each
from store.record import PARTS, Draft, ObjectRecord, PartMark, StoredObject

DOCUMENT_BYTES_MAX = 4 * limits.MIB
ELEMENTS_MAX = 100_000  # ten thousand parts with all that may be said of each


class Claim(NamedTuple):
    """What the client says of one part."""

    number: int
    etag: str
    checksum: str  # base64, or empty


async def complete_upload(call: Call) -> Response:
    """CompleteMultipartUpload."""
    # x-amz-checksum-* headers are about the object here, not about this document
    node = await call.document(
        "CompleteMultipartUpload",
        size_max=DOCUMENT_BYTES_MAX,
        elements_max=ELEMENTS_MAX,
        announced=False,
    )
    claims = read_claims(node)
    upload_id = call.query.get("uploadId", "")
    try:
        found = await find_upload(call, states=(upload.OPEN, upload.COMPLETING))
        made = await _complete(call, found, claims)
    except S3Error as error:
        if error.code != "NoSuchUpload" or not upload.is_id(upload_id):
            raise
        finished = await _composed(call, upload_id)
        if finished is None:
            raise
        made = finished
    if [(claim.number, claim.etag) for claim in claims] != [
        (part.number, part.etag) for part in made.record.parts
    ]:
        raise no_such_upload(upload_id)  # it was completed before, with other parts
    return _answer(call, made.record)


async def _complete(call: Call, found: StoredObject, claims: Sequence[Claim]) -> StoredObject:
    """Go all the way. Raises NoSuchUpload when somebody else has, or has ended the upload."""
    upload_id = call.query["uploadId"]
    rows = await part_rows(call, upload_id)
    made = None
    if upload.state_of(found.record) == upload.COMPLETING:
        made = await _composed(call, upload_id)
    chosen = upload.chosen_names(found.record, upload_id)
    there = [row for row in rows if row.name in chosen]
    if made is None and len(there) == len(chosen):  # else they are being removed: it is over
        parts = choose(claims, upload.current_or(there, rows))
        draft = _draft(call, found.record, parts)
        await call.room(sum(part.size for part in parts))
        pieces = await _open_parts(call, parts)
        found = await _enter(call, found, parts)
        try:
            made = await _compose(call, found, pieces, draft)
        except UnknownOutcome as error:
            if error.code != "Forgotten":
                raise
            found = await _enter(call, found, parts, forgotten=True)
            made = await _compose(call, found, pieces, draft)
    taken = () if made is None else upload.chosen_names(found.record, upload_id)
    ended = await clear(call, found, rows, taken)
    if made is None:
        raise no_such_upload(upload_id)
    if ended:
        await call.store.own_blobs(made)
    return made


def read_claims(node: Node) -> list[Claim]:
    """The part list of the request. Raises MalformedXML, InvalidPartOrder, InvalidPart."""
    claims = []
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
        claims.append(Claim(number, etag.strip().strip('"'), values[0] if values else ""))
    if not 1 <= len(claims) <= limits.MULTIPART_PARTS_MAX:
        raise S3Error("MalformedXML")
    numbers = [claim.number for claim in claims]
    if any(later <= earlier for earlier, later in itertools.pairwise(numbers)):
        raise S3Error("InvalidPartOrder")
    return claims


def choose(claims: Sequence[Claim], current: dict[int, list[Part]]) -> list[Part]:
    """The parts that the client names. Raises InvalidPart, EntityTooSmall, EntityTooLarge."""
    parts = []
    for claim in claims:
        part = next((one for one in current.get(claim.number, []) if _is(one, claim)), None)
        if part is None:
            raise S3Error(
                "InvalidPart", fields=(("PartNumber", str(claim.number)), ("ETag", claim.etag))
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


def _is(part: Part, claim: Claim) -> bool:
    """The client means this one."""
    same = not (claim.checksum and part.checksum) or claim.checksum == part.checksum
    return same and part.etag == claim.etag


def multipart_etag(parts: Sequence[Part]) -> str:
    """MD5 of the parts' MD5s, and their number."""
    digests = b"".join(bytes.fromhex(part.etag) for part in parts)
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"


def _draft(call: Call, record: ObjectRecord, parts: Sequence[Part]) -> Draft:
    """The final object. Raises what its announced size and checksum refuse."""
    size = sum(part.size for part in parts)
    announced = call.header(b"x-amz-mp-object-size")
    if announced is not None and announced.strip() != str(size):
        raise S3Error(
            "InvalidRequest",
            f"The provided 'x-amz-mp-object-size' header value {announced} does not match what was "
            f"computed: {size}",
        )
    attributes = upload.final_attributes(record, call.query["uploadId"])
    attributes.update(_checksum(call, record, parts))
    marks = tuple(PartMark(part.number, part.size, part.etag, part.checksum) for part in parts)
    return Draft(record.content_type, attributes, etag=multipart_etag(parts), parts=marks)


def _checksum(call: Call, record: ObjectRecord, parts: Sequence[Part]) -> dict[str, str]:
    """The final checksum, compared with what the client expects. Raises BadDigest, InvalidRequest."""
    algorithm = upload.algorithm_of(record.attributes)
    kind = record.attributes.get(upload.TYPE, "")
    expected = checksum.of_headers(call.headers)
    asked = call.header(b"x-amz-checksum-type")
    if asked is not None and asked.upper() != kind:
        raise S3Error(
            "InvalidRequest",
            f"The upload was created using the {kind or 'default'} checksum mode. The complete "
            "request must use the same checksum mode.",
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
    """Raises NoSuchUpload when one has gone, EntityTooLarge."""

    async def work(part: Part) -> StoredObject:
        return await call.store.get_object(call.name_of(part.record_name, PARTS))

    try:
        pieces = await each(parts, work, at_once=CONCURRENT_MAX)
    except NotFound:
        raise no_such_upload(call.query["uploadId"]) from None
    count = sum(piece.record.extent_count for piece in pieces)
    if count > limits.MANIFEST_ENTRIES_MAX:
        raise S3Error(
            "EntityTooLarge",
            f"The parts consist of {count} pieces, more than {limits.MANIFEST_ENTRIES_MAX}: "
            "copies of objects that were joined from many small parts.",
        )
    return pieces


async def _enter(
    call: Call, found: StoredObject, parts: Sequence[Part], *, forgotten: bool = False
) -> StoredObject:
    """Mark the upload `completing` with its choice of parts; the condition is looked at first.

    Another choice that was never completed is given up. `forgotten`: it began so long ago that nobody knows how far it
    came; so it is done now, and shares its blobs with what may have been made then.
    """
    condition = write_condition(call.headers)
    if condition is not None:
        now = await _current(call)
        current = None if now is None else now.record
        reauthorize(call, current)
        condition.check(current)
    chosen = ",".join(part.token for part in parts)
    known = found.record.attributes.get(upload.REQUEST, "")
    given_up = known if forgotten else ""
    if known and found.record.attributes[upload.CHOSEN] != chosen:
        given_up, forgotten = known, not await _give_up(call, known)
    request = (await call.store.new_request(call.where)).hex()
    wanted = upload.Completion(chosen, request, forgotten)
    try:
        return await call.store.update_object(
            found.where, lambda record: upload.completing(record, wanted, given_up)
        )
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        raise no_such_upload(call.query["uploadId"]) from None


async def _give_up(call: Call, request: str) -> bool:
    """See that another choice makes no object; False: nobody knows whether it had. Raises NoSuchUpload: it is there."""
    try:
        return await cancelled(call, request)
    except S3Error:
        if await _composed(call, call.query["uploadId"]) is not None:
            raise
        return False  # it was given up before, by who then died; or its object has gone


async def _compose(
    call: Call, found: StoredObject, pieces: Sequence[StoredObject], draft: Draft
) -> StoredObject | None:
    """Write the object, once; None when that was done before, and it has been replaced or deleted since.

    Raises PreconditionFailed, NoSuchUpload, UnknownOutcome("Forgotten").
    """
    condition = write_condition(call.headers)
    attributes = found.record.attributes
    try:
        return await call.store.compose_object(
            call.where,
            [(piece, 0, piece.record.size) for piece in pieces],
            draft,
            check=at_commit(call.answers, None if condition is None else condition.check),
            adopt=upload.REPEATED not in attributes,
            request_id=bytes.fromhex(attributes[upload.REQUEST]),
            policy=storage_class.policy_of(attributes, call.classes),
        )
    except Conflict as done:
        if done.code != "AlreadyDone":
            raise
        return await _composed(call, call.query["uploadId"])
    except PreconditionFailed as error:
        if error.code != "SourceChanged":
            raise
        raise no_such_upload(call.query["uploadId"]) from None  # its parts go already


async def _current(call: Call) -> StoredObject | None:
    try:
        return await call.store.get_object(call.where)
    except NotFound as error:
        if error.code != "NoSuchObject":
            raise
        return None


async def _composed(call: Call, upload_id: str) -> StoredObject | None:
    """The object at the key, if it came from this upload."""
    found = await _current(call)
    if found is not None and found.record.attributes.get(upload.UPLOAD_ID) == upload_id:
        return found
    return None


def _answer(call: Call, record: ObjectRecord) -> Response:
    return xml_response(
        document(
            "CompleteMultipartUploadResult",
            element("Location", f"{call.site}/{url_encoded(f'{call.bucket}/{call.key}')}"),
            element("Bucket", call.bucket),
            echo("Key", call.key),
            element("ETag", f'"{record.etag}"'),
            render_checksum(record.attributes),
        ),
        [
            *new_version_headers(record),
            *encryption.shown(call.store, record),
            *expiration_of(call.settings, call.key, record),
        ],
    )
