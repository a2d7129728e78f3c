"""Listing of object versions and delete markers through the S3 API."""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import unquote

from core.errors import Refused
from ringstack.dashboard.pages.storage.s3_client import Bucket, Element, parse

ROWS_MAX = 100
NULL_VERSION = "null"


class Version(NamedTuple):
    """Object version or delete marker.

    `changed` is ISO 8601 in UTC without a zone. A delete marker has no size.
    """

    name: str
    id: str
    changed: str
    size: int = 0
    is_newest: bool = False
    is_delete_marker: bool = False

    @property
    def form_id(self) -> str:
        """The ID with which a form selects this version, and no later one.

        While versioning is suspended, each write and deletion reuses the ID `null`. That ID
        therefore gets a suffix that starts with "@".
        """
        if self.id != NULL_VERSION:
            return self.id
        return f"{self.id}@{self.changed}@{'marker' if self.is_delete_marker else self.size}"


class VersionPage(NamedTuple):
    """Versions sorted by name, newest first.

    `after` is the (name, version ID) to continue from, and is empty on the last page.
    """

    rows: list[Version]
    after: tuple[str, str] = ("", "")

    @property
    def is_versioned(self) -> bool:
        """True if the object is versioned.

        In an unversioned bucket, the only version has the ID `null`.
        """
        return len(self.rows) > 1 or any(row.id != NULL_VERSION for row in self.rows)


async def list_versions(
    bucket: Bucket, prefix: str, limit: int, after: tuple[str, str] = ("", "")
) -> VersionPage:
    """List a page of versions under a prefix, or raise RingstackError."""
    query = {"versions": "", "encoding-type": "url", "prefix": prefix, "max-keys": str(limit)}
    markers = zip(("key-marker", "version-id-marker"), after, strict=True)
    query |= {name: value for name, value in markers if value}
    document = parse((await bucket.request("GET", query=query)).body)
    rows = [
        _version(part) for part in document.children if part.name in {"Version", "DeleteMarker"}
    ]
    return VersionPage(
        rows, (unquote(document.text_at("NextKeyMarker")), document.text_at("NextVersionIdMarker"))
    )


def _version(entry: Element) -> Version:
    return Version(
        unquote(entry.text_at("Key")),
        entry.text_at("VersionId"),
        entry.text_at("LastModified").removesuffix("Z"),
        int(entry.text_at("Size") or 0),
        is_newest=entry.text_at("IsLatest") == "true",
        is_delete_marker=entry.name == "DeleteMarker",
    )


async def object_versions(bucket: Bucket, name: str, before: str = "") -> VersionPage:
    """List up to 100 versions of an object, older than version `before` if given.

    The page is empty if the listing is denied.
    """
    try:
        page = await list_versions(bucket, name, ROWS_MAX, (name if before else "", before))
    except Refused:
        return VersionPage([])
    rows = [row for row in page.rows if row.name == name]
    return VersionPage(rows, page.after if page.after[0] == name else ("", ""))
