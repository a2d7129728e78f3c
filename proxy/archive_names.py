"""Names and attributes of object versions in a Swift archive container. Pure.

This covers Swift's `X-Versions-Location` and `X-History-Location`, which `proxy.archiving_store`
implements.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from store.history.versions import ATTRIBUTE as VERSIONING
from store.record import Draft, ObjectName, ObjectRecord, ObjectRow

ARCHIVE = "swift:archive"  # Container attribute that holds an `Archive`.
STACK, HISTORY = "stack", "history"
DELETED_TYPE = "application/x-deleted;swift_versions_deleted=1"
SECOND_US = 1_000_000
EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"
# On an object restored by a deletion: the archived copy that it came from.
RESTORED = "archive:restored"
# Prefixes of the attributes that are not copied with an object.
UNCOPIED_PREFIXES = ("lock:", "s3:upload-", RESTORED)
ARCHIVE_ROWS_MAX = 4  # Number of newest archived copies that one deletion examines.


class Archive(NamedTuple):
    """The container that stores older object versions in Swift's legacy versioning.

    In stack `mode`, a DELETE restores the previous version. In history `mode`, a DELETE archives
    the object and a delete marker.
    """

    mode: str
    container: str

    def encoded(self) -> str:
        """Encode the archive as an attribute value."""
        return f"{self.mode}/{self.container}"


def archive_of(attributes: Mapping[str, str]) -> Archive | None:
    """Return a container's archive, or None if it has none or uses native versioning."""
    text = attributes.get(ARCHIVE)
    if text is None or VERSIONING in attributes:
        return None
    mode, _, container = text.partition("/")
    return Archive(mode, container)


def prefix_of(name: str) -> str:
    """Return the name prefix of an object's archived versions."""
    return f"{len(name.encode()):03x}{name}/"


def draft_of(record: ObjectRecord) -> Draft:
    """Return the metadata (`Draft`) for a copy of an object.

    Attributes that start with one of `UNCOPIED_PREFIXES`, such as Object Lock settings, are
    omitted.
    """
    attributes = {k: v for k, v in record.attributes.items() if not k.startswith(UNCOPIED_PREFIXES)}
    return Draft(record.content_type, attributes, record.expires_s, parts=record.parts)


def archived_name(where: ObjectName, archive: Archive, modified_us: int) -> ObjectName:
    """Return the archive name for a version modified at `modified_us` (µs since 1970)."""
    second, rest = divmod(modified_us, SECOND_US)
    name = f"{prefix_of(where.name)}{second:010d}.{rest:06d}"
    return ObjectName(where.account, archive.container, name)


def is_delete_marker(row: ObjectRow) -> bool:
    """Return True if an archived version is a delete marker."""
    return row.summary is not None and row.summary.content_type == DELETED_TYPE
