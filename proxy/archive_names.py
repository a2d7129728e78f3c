"""Archives of containers: where the older versions of objects go, under which names, and what goes along. Pure.

Swift's `X-Versions-Location` and `X-History-Location`; `proxy.archiving_store` acts on them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from store.record import Draft, ObjectName, ObjectRecord, ObjectRow
from store.versions import ATTRIBUTE as VERSIONING

ARCHIVE = "swift:archive"  # of a container: an `Archive`
STACK, HISTORY = "stack", "history"
DELETED_TYPE = "application/x-deleted;swift_versions_deleted=1"
SECOND_US = 1_000_000
EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"
RESTORED = "archive:restored"  # of an object that a deletion has brought back: which copy it was
OWN_PREFIXES = ("lock:", "s3:upload-", RESTORED)  # what a copy of an object does not take along
ARCHIVE_ROWS_MAX = 4  # The newest archived copies that one deletion examines.


class Archive(NamedTuple):
    """Where a container's older versions go. `mode`: what a deletion does."""

    mode: str
    container: str

    def encoded(self) -> str:
        """As one attribute."""
        return f"{self.mode}/{self.container}"


def archive_of(attributes: Mapping[str, str]) -> Archive | None:
    """The archive of a container by its attributes; one that keeps versions itself has none."""
    text = attributes.get(ARCHIVE)
    if text is None or VERSIONING in attributes:
        return None
    mode, _, container = text.partition("/")
    return Archive(mode, container)


def prefix_of(name: str) -> str:
    """What names of an object's older versions begin with."""
    return f"{len(name.encode()):03x}{name}/"


def draft_of(record: ObjectRecord) -> Draft:
    """A copy that is all that the object is, but for its lock."""
    attributes = {k: v for k, v in record.attributes.items() if not k.startswith(OWN_PREFIXES)}
    return Draft(record.content_type, attributes, record.expires_s, parts=record.parts)


def archived(where: ObjectName, archive: Archive, modified_us: int) -> ObjectName:
    """Where a version goes that was made at a moment, in microseconds since 1970."""
    second, rest = divmod(modified_us, SECOND_US)
    name = f"{prefix_of(where.name)}{second:010d}.{rest:06d}"
    return ObjectName(where.account, archive.container, name)


def is_end(row: ObjectRow) -> bool:
    """Whether an archived version notes a deletion."""
    return row.summary is not None and row.summary.content_type == DELETED_TYPE
