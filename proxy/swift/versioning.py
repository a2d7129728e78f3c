"""Versions of objects as Swift shows them: their ids, the headers that switch them on and tell of them, and their listing. Pure.

They are the versions that S3 shows, under the same ids. Reference: OpenStack Swift, "Object Versioning". The two older modes, which copy
what is replaced into another container, exclude this one and each other.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import quote

import msgspec

from proxy.archive_names import ARCHIVE, DELETED_TYPE, HISTORY, STACK, Archive, archive_of
from proxy.swift.errors import SwiftError
from proxy.swift.listing import object_entries
from proxy.swift.names import check_container, decode
from proxy.swift.query import is_true
from store import object_lock
from store.record import ObjectRecord, ObjectRow, Summary, VersionRow, VersionSummary
from store.versions import ATTRIBUTE, ENABLED, ID_BYTES, NULL, SUSPENDED

LISTING = "versions"
PARAMETER = "version-id"
SHOWN_NULL = "null"
EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"
ENABLED_HEADER = b"x-versions-enabled"
LOCATIONS = {b"x-versions-location": STACK, b"x-history-location": HISTORY}
REMOVALS = (b"x-remove-versions-location", b"x-remove-history-location")


def version_named(text: str, message: str = "Invalid version parameter") -> bytes:
    """The version that a client names; SwiftError 400."""
    if text == SHOWN_NULL:
        return NULL
    if len(text) == 2 * ID_BYTES and text.isascii() and text.isalnum() and text == text.lower():
        try:
            return bytes.fromhex(text)
        except ValueError:
            pass
    raise SwiftError(400, message)


def version_of(params: Mapping[str, str]) -> bytes | None:
    """The version that a request is about, None for the newest; SwiftError 400."""
    text = params.get(PARAMETER)
    return version_named(text) if text else None


def shown(version_id: bytes) -> str:
    """A version id as clients know it."""
    return version_id.hex() if version_id else SHOWN_NULL


def headers_of(
    record: ObjectRecord, container: Mapping[str, str] | None = None
) -> list[tuple[str, str]]:
    """The header that names a version, where versions are or were kept: by the record, or by the container's attributes."""
    if record.versions is None and (container is None or ATTRIBUTE not in container):
        return []
    return [("X-Object-Version-Id", shown(record.version_id))]


def container_headers(attributes: Mapping[str, str]) -> list[tuple[str, str]]:
    """What a container says of how it keeps versions."""
    state = attributes.get(ATTRIBUTE)
    if state is not None:
        return [("X-Versions-Enabled", "True" if state == ENABLED else "False")]
    archive = archive_of(attributes)
    if archive is None:
        return []
    name = "X-History-Location" if archive.mode == HISTORY else "X-Versions-Location"
    return [(name, quote(archive.container))]


# -- switching -----------------------------------------------------------------------------------


def change_of(headers: Mapping[bytes, bytes]) -> dict[str, str | None]:
    """Attribute change that the headers of a container PUT or POST ask for; SwiftError 400 or 412."""
    change: dict[str, str | None] = {}
    given = {mode: headers[name] for name, mode in LOCATIONS.items() if headers.get(name)}
    if len(given) > 1:
        raise SwiftError(
            400, "Only one of x-versions-location or x-history-location may be specified"
        )
    for mode, value in given.items():
        change[ARCHIVE] = Archive(mode, _location(value)).encoded()
    if not given and any(name in headers for name in (*LOCATIONS, *REMOVALS)):
        change[ARCHIVE] = None
    if ENABLED_HEADER in headers:
        is_enabled = is_true(headers[ENABLED_HEADER].decode("latin-1"))
        change[ATTRIBUTE] = ENABLED if is_enabled else SUSPENDED
    return change


def _location(value: bytes) -> str:
    """The container that a header names, percent-encoded; SwiftError 412."""
    try:
        container = decode(value.decode())
    except UnicodeDecodeError:
        container = ""
    if not container or "/" in container:
        raise SwiftError(412, "Container name cannot be empty or contain slashes", html=True)
    check_container(container)
    return container


def check(change: dict[str, str | None], attributes: Mapping[str, str]) -> None:
    """See that a change fits what a container with these attributes does already; SwiftError 400 or 409.

    Where there never were versions nothing is suspended, and `change` loses what asks for it.
    """
    if change.get(ATTRIBUTE) == SUSPENDED:
        if ATTRIBUTE not in attributes:
            del change[ATTRIBUTE]
        elif object_lock.BUCKET in attributes:
            raise SwiftError(409, "Versioning cannot be disabled on a container with object lock.")
    has_versions = change.get(ATTRIBUTE) or attributes.get(ATTRIBUTE)
    has_archive = change[ARCHIVE] if ARCHIVE in change else attributes.get(ARCHIVE)
    if has_versions and has_archive:
        raise SwiftError(
            400,
            "Cannot enable object versioning on a container that is already using the legacy "
            "versioned writes feature."
            if change.get(ATTRIBUTE)
            else "Cannot set a location for older versions on a container that has object versioning.",
        )


# -- listing -------------------------------------------------------------------------------------


def render(rows: Sequence[VersionRow]) -> bytes:
    """The JSON listing of versions."""
    entries = object_entries([ObjectRow(row.name, _summary(row.summary)) for row in rows])
    told = []
    for row, entry in zip(rows, entries, strict=True):
        fields = msgspec.to_builtins(entry)
        if row.summary is not None:
            fields |= {"version_id": shown(row.summary.version_id), "is_latest": row.is_latest}
        told.append(fields)
    return msgspec.json.encode(told)


def _summary(version: VersionSummary | None) -> Summary | None:
    if version is None:
        return None
    if version.marker:
        return Summary(version.modified_us, 0, EMPTY_MD5, DELETED_TYPE)
    return Summary(version.modified_us, version.size, version.etag, version.content_type)
