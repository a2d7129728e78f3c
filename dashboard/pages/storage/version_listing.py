"""Versions of objects, and marks of their deletion, as the S3 API lists them."""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import unquote

from core.errors import Refused
from dashboard.pages.storage.s3_client import Bucket, Element, parse

ROWS_MAX = 100


class Version(NamedTuple):
    """One version. `changed` is ISO 8601 without its zone, UTC; a mark of a deletion has no size."""

    name: str
    id: str
    changed: str
    size: int = 0
    is_newest: bool = False
    is_mark: bool = False


class Page(NamedTuple):
    """Rows by name, the newest of each first. `after`: name and version id to go on from, empty at the end."""

    rows: list[Version]
    after: tuple[str, str] = ("", "")

    @property
    def is_kept(self) -> bool:
        """Whether an object has more than what everybody sees: a bucket without versions calls its only one `null`."""
        return len(self.rows) > 1 or any(one.id != "null" for one in self.rows)


async def listed(
    bucket: Bucket, prefix: str, limit: int, after: tuple[str, str] = ("", "")
) -> Page:
    """What names that begin with a prefix have. Raises RingstackError."""
    query = {"versions": "", "encoding-type": "url", "prefix": prefix, "max-keys": str(limit)}
    markers = zip(("key-marker", "version-id-marker"), after, strict=True)
    query |= {name: value for name, value in markers if value}
    found = parse((await bucket.ask("GET", query=query)).body)
    rows = [_version(one) for one in found.parts if one.name in {"Version", "DeleteMarker"}]
    return Page(rows, (unquote(found.at("NextKeyMarker")), found.at("NextVersionIdMarker")))


def _version(one: Element) -> Version:
    return Version(
        unquote(one.at("Key")),
        one.at("VersionId"),
        one.at("LastModified").removesuffix("Z"),
        int(one.at("Size") or 0),
        is_newest=one.at("IsLatest") == "true",
        is_mark=one.name == "DeleteMarker",
    )


async def of_object(bucket: Bucket, name: str, before: str = "") -> Page:
    """A hundred versions of one object, older than a given one; none for who may not list them."""
    try:
        page = await listed(bucket, name, ROWS_MAX, (name if before else "", before))
    except Refused:
        return Page([])
    rows = [one for one in page.rows if one.name == name]
    return Page(rows, page.after if page.after[0] == name else ("", ""))
