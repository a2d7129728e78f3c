"""ListParts and ListMultipartUploads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

from core.aws.principal import canonical_id
from core.http.server import Response
from proxy.access import ownership
from proxy.s3 import upload
from proxy.s3.call import Call, xml_date, xml_response
from proxy.s3.listing import KEYS_MAX, NameEncoder, limit_of, name_encoder_of
from proxy.s3.operations.multipart import CONCURRENT_MAX, find_upload, part_rows
from proxy.s3.protocol.errors import invalid_argument
from proxy.s3.protocol.xml import document, echo, element, optional
from proxy.s3.storage_class import STANDARD, class_of
from proxy.s3.upload import Part
from proxy.snapshot import Snapshot
from store.concurrent import map_concurrently
from store.record import UPLOADS, ListQuery, ObjectRow


def _initiator_and_owner(call: Call, attributes: Mapping[str, str]) -> str:
    """Render the Initiator and Owner elements of an upload with these attributes."""
    account = ownership.initiator_of(call.account, attributes)
    name = optional("DisplayName", attributes.get(upload.INITIATOR_NAME, ""))
    initiator = element("ID", attributes.get(upload.INITIATOR_ARN) or canonical_id(account)) + name
    owning_account = ownership.owner_of(call.bucket_attributes, call.account, attributes)
    owner = element("ID", canonical_id(owning_account)) + (
        name if owning_account == account else ""
    )
    return f"<Initiator>{initiator}</Initiator><Owner>{owner}</Owner>"


async def list_parts(call: Call) -> Response:
    """Handle ListParts."""
    query = call.query
    limit = limit_of(query, "max-parts")
    marker = _marker(query.get("part-number-marker"))
    upload_object = await find_upload(call, states=(upload.OPEN, upload.COMPLETING))
    rows = await part_rows(call, query["uploadId"])
    parts = [
        attempts[-1] for number, attempts in upload.current_parts(rows).items() if number > marker
    ]
    page = parts[:limit]
    truncated = len(parts) > len(page) and limit > 0
    attributes = upload_object.record.attributes
    algorithm = upload.algorithm_of(attributes)
    tag = "" if algorithm is None else algorithm.tag
    checksum_xml = ""
    if algorithm is not None:
        checksum_xml = element("ChecksumAlgorithm", algorithm.name)
        checksum_xml += element("ChecksumType", attributes[upload.TYPE])
    return xml_response(
        document(
            "ListPartsResult",
            element("Bucket", call.bucket),
            echo("Key", call.key),
            element("UploadId", query["uploadId"]),
            _initiator_and_owner(call, attributes),
            element("StorageClass", class_of(attributes)),
            element("PartNumberMarker", marker),
            element("NextPartNumberMarker", page[-1].number if page else marker),
            element("MaxParts", limit),
            element("IsTruncated", "true" if truncated else "false"),
            checksum_xml,
            *[_render_part(part, tag) for part in page],
        )
    )


def _marker(text: str | None) -> int:
    if not text:
        return 0
    if text.isascii() and text.isdigit() and len(text) < 10:
        return int(text)
    raise invalid_argument(
        "part-number-marker",
        text,
        "Provided part-number-marker not an integer or within integer range",
    )


def _render_part(part: Part, tag: str) -> str:
    fields = (
        element("PartNumber", part.number)
        + element("LastModified", xml_date(part.modified_us))
        + element("ETag", f'"{part.etag}"')
        + element("Size", part.size)
    )
    if tag and part.checksum:
        fields += element(tag, part.checksum)
    return f"<Part>{fields}</Part>"


class UploadRow(NamedTuple):
    """An upload, or a common prefix if `upload_id` is empty."""

    key: str
    upload_id: str
    initiated_us: int
    storage_class: str = STANDARD


async def list_uploads(call: Call) -> Response:
    """Handle ListMultipartUploads.

    Common prefixes are computed here instead of in the store. An upload's record is named by key
    and ID, and the delimiter may occur in the ID.
    """
    query = call.query
    encoder = name_encoder_of(query)
    limit = limit_of(query, "max-uploads")
    key_marker = query.get("key-marker", "")
    id_marker = query.get("upload-id-marker", "") if key_marker else ""
    rows: list[UploadRow] = []
    truncated = False
    if limit:
        async for row in _rows(call, key_marker, id_marker):
            if len(rows) == limit:
                truncated = True
                break
            rows.append(row)
    else:
        await call.store.get_container(call.account, call.bucket)

    async def render(row: UploadRow) -> str:
        # The listing index has no initiator. An upload that has just ended keeps its row.
        where = call.name_of(upload.upload_name(row.key, row.upload_id), UPLOADS)
        return _render_upload(
            call, row, encoder, await Snapshot(call.store, where).attributes() or {}
        )

    uploads = await map_concurrently(
        [row for row in rows if row.upload_id], render, concurrency=CONCURRENT_MAX
    )
    next_markers_xml = ""
    if truncated:
        next_markers_xml = encoder.element("NextKeyMarker", rows[-1].key)
        next_markers_xml += element("NextUploadIdMarker", rows[-1].upload_id)
    return xml_response(
        document(
            "ListMultipartUploadsResult",
            element("Bucket", call.bucket),
            encoder.element("KeyMarker", key_marker),
            element("UploadIdMarker", id_marker),
            next_markers_xml,
            encoder.optional("Delimiter", query.get("delimiter")),
            encoder.element("Prefix", query.get("prefix", "")),
            element("MaxUploads", limit),
            element("IsTruncated", "true" if truncated else "false"),
            encoder.encoding_element,
            *uploads,
            *[
                f"<CommonPrefixes>{encoder.element('Prefix', row.key)}</CommonPrefixes>"
                for row in rows
                if not row.upload_id
            ],
        )
    )


def _render_upload(
    call: Call, row: UploadRow, encoder: NameEncoder, attributes: Mapping[str, str]
) -> str:
    fields = encoder.element("Key", row.key) + element("UploadId", row.upload_id)
    fields += _initiator_and_owner(call, attributes)
    return (
        f"<Upload>{fields}{element('StorageClass', row.storage_class)}"
        f"{element('Initiated', xml_date(row.initiated_us))}</Upload>"
    )


async def _rows(call: Call, key_marker: str, id_marker: str) -> AsyncIterator[UploadRow]:
    """Yield uploads and common prefixes after the markers, ordered by key and ID."""
    prefix = call.query.get("prefix", "")
    delimiter = call.query.get("delimiter", "")
    last_prefix = ""
    async for stored in _upload_records(call, prefix, key_marker, id_marker):
        key, upload_id = upload.split_name(stored.name)
        if not key.startswith(prefix):
            continue
        cut = key.find(delimiter, len(prefix)) if delimiter else -1
        if cut < 0:
            assert stored.summary is not None
            summary = stored.summary
            yield UploadRow(key, upload_id, summary.modified_us, summary.storage_class or STANDARD)
            continue
        common = key[: cut + len(delimiter)]
        if common != last_prefix and common.encode() > key_marker.encode():
            last_prefix = common
            yield UploadRow(common, "", 0)


async def _upload_records(
    call: Call, prefix: str, key_marker: str, id_marker: str
) -> AsyncIterator[ObjectRow]:
    """Yield the upload records that sort after `key_marker` and `id_marker`.

    Without `id_marker`, all uploads of `key_marker` are skipped. The listing then starts at the
    ASCII character DEL (0x7F), which sorts after every upload ID.
    """
    marker = upload.upload_name(key_marker, id_marker or "\x7f") if key_marker else ""
    while True:
        page = await call.store.list_objects(
            call.account,
            call.bucket,
            ListQuery(prefix=prefix, marker=marker, limit=KEYS_MAX),
            space=UPLOADS,
        )
        for row in page.rows:
            yield row
        if not page.truncated or not page.rows:
            return
        marker = page.rows[-1].name
