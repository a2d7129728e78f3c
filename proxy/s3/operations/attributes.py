"""GetObjectAttributes, which returns an object's metadata as one document."""

from __future__ import annotations

from core.http.server import Response
from proxy.s3.call import Call, http_date, xml_response
from proxy.s3.listing import KEYS_MAX
from proxy.s3.operations.object import render_checksum
from proxy.s3.protocol import checksum
from proxy.s3.protocol.errors import invalid_argument
from proxy.s3.protocol.xml import document, element
from proxy.s3.source import open_source
from proxy.s3.storage_class import class_of
from proxy.s3.versioning import version_headers, version_of
from store.record import ObjectRecord, PartMark

NAMES = frozenset({"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"})


async def get_object_attributes(call: Call) -> Response:
    """Handle GetObjectAttributes."""
    requested = _requested_attributes(call)
    source = await open_source(call, call.snapshot(version_of(call.query)))
    record = source.record
    parts: list[str] = []
    if "ETag" in requested:
        parts.append(element("ETag", source.etag))
    if "Checksum" in requested:
        checksum_xml = render_checksum(record.attributes, counted=False)
        parts.append(f"<Checksum>{checksum_xml}</Checksum>" if checksum_xml else "")
    if "ObjectParts" in requested and record.parts:
        parts.append(_render_parts(call, record))
    if "StorageClass" in requested:
        parts.append(element("StorageClass", class_of(record.attributes)))
    if "ObjectSize" in requested:
        parts.append(element("ObjectSize", source.size))
    return xml_response(
        document("GetObjectAttributesResponse", *parts),
        [
            ("Last-Modified", http_date(record.modified_us)),
            *version_headers(call, source.stored_object.record),
        ],
    )


def _requested_attributes(call: Call) -> frozenset[str]:
    header = call.header(b"x-amz-object-attributes") or ""
    names = frozenset(name.strip() for name in header.split(",") if name.strip())
    if not names or not names <= NAMES:
        raise invalid_argument(
            "x-amz-object-attributes", header, "Invalid attribute name specified."
        )
    return names


def _number_header(call: Call, name: bytes, default: int) -> int:
    text = call.header(name)
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise invalid_argument(name.decode(), text, "The value is not a number.")
    return int(text)


def _render_parts(call: Call, record: ObjectRecord) -> str:
    """Render `<ObjectParts>`. As in S3, parts are listed only if they have checksums."""
    limit = min(_number_header(call, b"x-amz-max-parts", KEYS_MAX), KEYS_MAX)
    marker = _number_header(call, b"x-amz-part-number-marker", 0)
    total = element("PartsCount", len(record.parts))
    stored_checksum = checksum.stored_checksum_of(record.attributes)
    if stored_checksum is None:
        return f"<ObjectParts>{total}</ObjectParts>"
    rest = [part for part in record.parts if part.number > marker]
    page = rest[:limit]
    fields = (
        total
        + element("PartNumberMarker", marker)
        + element("NextPartNumberMarker", page[-1].number if page else marker)
        + element("MaxParts", limit)
        + element("IsTruncated", "true" if len(rest) > len(page) else "false")
    )
    tag = stored_checksum[0].tag
    return f"<ObjectParts>{fields}{''.join(_render_part(part, tag) for part in page)}</ObjectParts>"


def _render_part(part: PartMark, tag: str) -> str:
    value = element(tag, part.checksum) if part.checksum else ""
    return f"<Part>{element('PartNumber', part.number)}{element('Size', part.size)}{value}</Part>"
