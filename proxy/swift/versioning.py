"""Swift object versioning: version IDs, headers and listings. Pure.

Swift and S3 expose the same versions under the same IDs. The two legacy modes copy replaced objects
into another container. A container can use only one of the three modes. Reference: OpenStack Swift,
"Object Versioning".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import quote

import msgspec

from proxy.archive_names import ARCHIVE, DELETED_TYPE, HISTORY, STACK, Archive, archive_of
from proxy.replication.rules import ATTRIBUTE as REPLICATION
from proxy.swift.protocol.errors import SwiftError
from proxy.swift.protocol.listing import object_entries
from proxy.swift.protocol.names import check_container, decode
from proxy.swift.protocol.query import is_true
from store import object_lock
from store.history.versions import ATTRIBUTE, ENABLED, ID_BYTES, NULL, SUSPENDED
from store.record import ObjectRecord, ObjectRow, Summary, VersionRow, VersionSummary

LISTING = "versions"
PARAMETER = "version-id"
NULL_VERSION_TEXT = "null"
EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"
ENABLED_HEADER = b"x-versions-enabled"
LOCATIONS = {b"x-versions-location": STACK, b"x-history-location": HISTORY}
REMOVALS = (b"x-remove-versions-location", b"x-remove-history-location")


def parse_version_id(text: str, message: str = "Invalid version parameter") -> bytes:
    """Parse a client-supplied version ID, or raise SwiftError 400."""
    if text == NULL_VERSION_TEXT:
        return NULL
    if len(text) == 2 * ID_BYTES and text.isascii() and text.isalnum() and text == text.lower():
        try:
            return bytes.fromhex(text)
        except ValueError:
            pass
    raise SwiftError(400, message)


def version_of(params: Mapping[str, str]) -> bytes | None:
    """Return the requested version ID, or None for the newest version.

    Raises:
        SwiftError: 400 if the ID is malformed.
    """
    text = params.get(PARAMETER)
    return parse_version_id(text) if text else None


def format_version_id(version_id: bytes) -> str:
    """Format a version ID for clients."""
    return version_id.hex() if version_id else NULL_VERSION_TEXT


def version_headers(
    record: ObjectRecord, container: Mapping[str, str] | None = None
) -> list[tuple[str, str]]:
    """Return the X-Object-Version-Id header if versioning is or was enabled.

    Either the record or the container's attributes can indicate versioning.
    """
    if record.versions is None and (container is None or ATTRIBUTE not in container):
        return []
    return [("X-Object-Version-Id", format_version_id(record.version_id))]


def container_headers(attributes: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the headers that report a container's versioning mode."""
    state = attributes.get(ATTRIBUTE)
    if state is not None:
        return [("X-Versions-Enabled", "True" if state == ENABLED else "False")]
    archive = archive_of(attributes)
    if archive is None:
        return []
    name = "X-History-Location" if archive.mode == HISTORY else "X-Versions-Location"
    return [(name, quote(archive.container))]


# -- Enabling and disabling versioning ------------------------------------------------------------


def change_of(headers: Mapping[bytes, bytes]) -> dict[str, str | None]:
    """Return the versioning attribute changes from container PUT or POST headers.

    Raises:
        SwiftError: 400 or 412 if the headers conflict or are invalid.
    """
    change: dict[str, str | None] = {}
    locations = {mode: headers[name] for name, mode in LOCATIONS.items() if headers.get(name)}
    if len(locations) > 1:
        raise SwiftError(
            400, "Only one of x-versions-location or x-history-location may be specified"
        )
    for mode, value in locations.items():
        change[ARCHIVE] = Archive(mode, _location(value)).encoded()
    if not locations and any(name in headers for name in (*LOCATIONS, *REMOVALS)):
        change[ARCHIVE] = None
    if ENABLED_HEADER in headers:
        is_enabled = is_true(headers[ENABLED_HEADER].decode("latin-1"))
        change[ATTRIBUTE] = ENABLED if is_enabled else SUSPENDED
    return change


def _location(value: bytes) -> str:
    """Decode a percent-encoded container name, or raise SwiftError 412."""
    try:
        container = decode(value.decode())
    except UnicodeDecodeError:
        container = ""
    if not container or "/" in container:
        raise SwiftError(412, "Container name cannot be empty or contain slashes", html=True)
    check_container(container)
    return container


def validate_change(change: dict[str, str | None], attributes: Mapping[str, str]) -> None:
    """Validate a versioning change against the container's current attributes.

    If the container was never versioned, a request to suspend versioning is removed from `change`.

    Raises:
        SwiftError: 400 if versioning modes conflict, or 409 if versioning must stay enabled.
    """
    if change.get(ATTRIBUTE) == SUSPENDED:
        if ATTRIBUTE not in attributes:
            del change[ATTRIBUTE]
        elif object_lock.BUCKET in attributes:
            raise SwiftError(409, "Versioning cannot be disabled on a container with object lock.")
        elif REPLICATION in attributes:
            raise SwiftError(409, "Versioning cannot be disabled on a replicated container.")
    has_versions = change.get(ATTRIBUTE) or attributes.get(ATTRIBUTE)
    has_archive = change[ARCHIVE] if ARCHIVE in change else attributes.get(ARCHIVE)
    if has_versions and has_archive:
        raise SwiftError(
            400,
            (
                "Cannot enable object versioning on a container that is already using the "
                "legacy versioned writes feature."
            )
            if change.get(ATTRIBUTE)
            else (
                "Cannot set a location for older versions on a container that has object "
                "versioning."
            ),
        )


# -- Listing --------------------------------------------------------------------------------------


def render(rows: Sequence[VersionRow]) -> bytes:
    """Render a listing of versions as JSON."""
    entries = object_entries([ObjectRow(row.name, _summary(row.summary)) for row in rows])
    documents = []
    for row, entry in zip(rows, entries, strict=True):
        fields = msgspec.to_builtins(entry)
        if row.summary is not None:
            fields |= {
                "version_id": format_version_id(row.summary.version_id),
                "is_latest": row.is_latest,
            }
        documents.append(fields)
    return msgspec.json.encode(documents)


def _summary(version: VersionSummary | None) -> Summary | None:
    if version is None:
        return None
    if version.marker:
        return Summary(version.modified_us, 0, EMPTY_MD5, DELETED_TYPE)
    return Summary(version.modified_us, version.size, version.etag, version.content_type)
