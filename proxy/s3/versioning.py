"""S3 versioning: version IDs, bucket versioning state and version listings."""

from __future__ import annotations

from collections.abc import Mapping

from core.aws.principal import canonical_id
from core.http.server import Headers, Response
from proxy.archive_names import archive_of
from proxy.replication.rules import ATTRIBUTE as REPLICATION
from proxy.s3.call import Call, xml_date, xml_response
from proxy.s3.listing import NameEncoder, limit_of, name_encoder_of
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.xml import document, element, escape, optional
from proxy.s3.storage_class import STANDARD
from store import object_lock
from store.history import version_order
from store.history.versions import ATTRIBUTE, ENABLED, ID_BYTES, NULL, SUSPENDED
from store.record import ListQuery, ObjectRecord, VersionPage, VersionRow, VersionSummary

_STATES = {"Enabled": ENABLED, "Suspended": SUSPENDED}
_STATE_NAMES = {state: text for text, state in _STATES.items()}


def parse_version_id(text: str) -> bytes:
    """Parse a client's version ID, or raise InvalidArgument."""
    if text == "null":
        return NULL
    if len(text) == 2 * ID_BYTES and text.isascii() and text.isalnum() and text == text.lower():
        try:
            return bytes.fromhex(text)
        except ValueError:
            pass
    raise invalid_argument("versionId", text, "Invalid version id specified")


def version_of(query: Mapping[str, str]) -> bytes | None:
    """Return a request's version ID, or None for the current version.

    Raise InvalidArgument if it is malformed.
    """
    text = query.get("versionId")
    return None if text is None else parse_version_id(text)


def format_version_id(version_id: bytes) -> str:
    """Format a version ID for clients."""
    return version_id.hex() if version_id else "null"


def version_headers(
    call: Call, record: ObjectRecord, name: str = "x-amz-version-id"
) -> list[tuple[str, str]]:
    """Return the version ID header, if versioning is or was enabled."""
    if record.versions is None and ATTRIBUTE not in call.bucket_attributes:
        return []
    return [(name, format_version_id(record.version_id))]


def new_version_headers(record: ObjectRecord) -> list[tuple[str, str]]:
    """Return an upload response's version header, which S3 omits for the null version."""
    return [("x-amz-version-id", format_version_id(record.version_id))] if record.version_id else []


def marker_headers(marker: ObjectRecord) -> Headers:
    """Return the headers that report a delete marker."""
    return [
        ("x-amz-delete-marker", "true"),
        ("x-amz-version-id", format_version_id(marker.version_id)),
    ]


async def get_bucket_versioning(call: Call) -> Response:
    """Handle GetBucketVersioning. A bucket that was never versioned has no status."""
    record = await call.store.get_container(call.account, call.bucket)
    state = _STATE_NAMES.get(record.attributes.get(ATTRIBUTE, ""))
    status = "" if state is None else element("Status", state)
    return xml_response(document("VersioningConfiguration", status))


async def put_bucket_versioning(call: Call) -> Response:
    """Handle PutBucketVersioning."""
    record = await call.store.get_container(call.account, call.bucket)
    node = await call.read_document("VersioningConfiguration")
    if node.only("Status", "MfaDelete").value("MfaDelete") == "Enabled":
        raise not_implemented("MfaDelete")
    state = _STATES.get(node.value("Status") or "")
    if state is None:
        raise S3Error(
            "IllegalVersioningConfigurationException",
            "The Versioning element must be specified",
        )
    if state == SUSPENDED and object_lock.BUCKET in record.attributes:
        raise S3Error(
            "InvalidBucketState",
            "An Object Lock configuration is present on this bucket, so the versioning state "
            "cannot be changed.",
        )
    if state == SUSPENDED and REPLICATION in record.attributes:
        raise S3Error(
            "InvalidBucketState",
            "A replication configuration is present on this bucket, so you cannot change the "
            "versioning state. Delete the replication configuration first.",
        )
    if archive_of(record.attributes) is not None:
        raise S3Error(
            "InvalidBucketState",
            "The bucket archives older versions in another container (X-Versions-Location); "
            "remove that setting first.",
        )
    await call.store.update_container(call.account, call.bucket, {ATTRIBUTE: state})
    return Response(200)


async def list_object_versions(call: Call) -> Response:
    """Handle ListObjectVersions: list versions and delete markers, then prefixes."""
    query = call.query
    encoder = name_encoder_of(query)
    limit = limit_of(query, "max-keys")
    key_marker = query.get("key-marker", "")
    version_marker = query.get("version-id-marker", "")
    if version_marker and not key_marker:
        raise invalid_argument(
            "version-id-marker",
            version_marker,
            "A version-id marker cannot be specified without a key marker.",
        )
    list_query = ListQuery(
        prefix=query.get("prefix", ""),
        delimiter=query.get("delimiter", ""),
        marker=key_marker,
        limit=limit,
    )
    page = VersionPage([], truncated=False)
    if limit:
        after = parse_version_id(version_marker) if version_marker else None
        page = await call.store.list_versions(call.account, call.bucket, list_query, after=after)
    next_markers_xml = ""
    if page.truncated and page.rows:
        last = page.rows[-1]
        next_markers_xml = encoder.element("NextKeyMarker", last.name)
        if last.summary is not None:
            marker = version_order.paging_marker(last.summary, is_latest=last.is_latest)
            next_markers_xml += element("NextVersionIdMarker", format_version_id(marker))
    return xml_response(
        document(
            "ListVersionsResult",
            element("Name", call.bucket),
            encoder.element("Prefix", list_query.prefix),
            encoder.element("KeyMarker", key_marker),
            element("VersionIdMarker", version_marker),
            next_markers_xml,
            element("MaxKeys", limit),
            encoder.optional("Delimiter", query.get("delimiter")),
            element("IsTruncated", "true" if page.truncated else "false"),
            encoder.encoding_element,
            *(_render_version(call, row, row.summary, encoder) for row in page.rows if row.summary),
            *(
                f"<CommonPrefixes>{encoder.element('Prefix', row.name)}</CommonPrefixes>"
                for row in page.rows
                if row.summary is None
            ),
        )
    )


def _render_version(
    call: Call, row: VersionRow, summary: VersionSummary, encoder: NameEncoder
) -> str:
    name = call.identity.user if call.identity.account == call.account else ""
    fields = (
        encoder.element("Key", row.name)
        + element("VersionId", format_version_id(summary.version_id))
        + element("IsLatest", "true" if row.is_latest else "false")
        + element("LastModified", xml_date(summary.modified_us))
        + (
            f"<Owner>{element('ID', canonical_id(call.account))}"
            f"{optional('DisplayName', name)}</Owner>"
        )
    )
    if summary.marker:
        return f"<DeleteMarker>{fields}</DeleteMarker>"
    details = f"<ETag>&quot;{escape(summary.etag)}&quot;</ETag>" + element("Size", summary.size)
    details += element("StorageClass", summary.storage_class or STANDARD)
    return f"<Version>{fields}{details}</Version>"
