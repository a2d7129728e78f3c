"""Listings of all versions of a bucket, for any S3 service."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, TypeVar
from urllib.parse import unquote_plus

import msgspec

from core.errors import Refused, Unavailable
from core.limits import MIB
from core.timestamps import parse_time
from proxy.transfer.client import RemoteBucket, parse_xml
from proxy.transfer.mutable import Mutable
from ringstack.importer.plan import NULL, Version

PAGE_BYTES_MAX = 64 * MIB
RETRY_DELAYS_S = (0.2, 1.0, 3.0, 6.0)
T = TypeVar("T")


async def with_retries(attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat an operation for about ten seconds while it raises Unavailable."""
    for delay_s in RETRY_DELAYS_S:
        try:
            return await attempt()
        except Unavailable:
            await asyncio.sleep(delay_s)
    return await attempt()


async def list_pages(
    bucket: RemoteBucket, prefix: str = "", *, versioned: bool = True, is_minio: bool = False
) -> AsyncIterator[list[Version]]:
    """Yield the pages of a listing. Keys with invalid UTF-8 contain surrogate escapes.

    Raises:
        RingstackError: The listing is incomplete.
    """
    query = {"versions": ""} if versioned else {"list-type": "2"}
    query |= {"encoding-type": "url"} | ({"prefix": prefix} if prefix else {})
    position: dict[str, str] = {}
    while True:
        root, has_tags = await with_retries(
            partial(_fetch, bucket, query | position, is_minio=is_minio)
        )
        top = _fields(root)
        if "IsTruncated" not in top:
            raise Unavailable("BadListing", "the response is not a bucket listing")
        decode = partial(unquote_plus, errors="surrogateescape") if top.get("EncodingType") else str
        rows = root.iterchildren("{*}Version", "{*}DeleteMarker", "{*}Contents")
        yield [_version(row, decode, has_tags=has_tags) for row in rows]
        if top["IsTruncated"].lower() != "true":
            return
        markers = {
            "continuation-token": top.get("NextContinuationToken"),
            "key-marker": decode(top.get("NextKeyMarker", "")),
            "version-id-marker": top.get("NextVersionIdMarker"),
        }
        previous, position = position, {name: value for name, value in markers.items() if value}
        if position in ({}, previous):
            raise Unavailable("BadListing", "a truncated listing names no next page")


async def _fetch(
    bucket: RemoteBucket, query: dict[str, str], *, is_minio: bool
) -> tuple[Any, bool]:
    """Return a page, and whether it includes the tags and locks, as only MinIO's can."""
    extension = {"metadata": "true"} if is_minio else {}
    reply = await bucket.call("GET", "", query | extension, size_max=PAGE_BYTES_MAX)
    try:
        root = parse_xml(reply.body)
    except Unavailable:
        if not is_minio:
            raise
        # MinIO uses the names of metadata as element names, even if they are invalid in XML.
        return await _fetch(bucket, query, is_minio=False)
    return root, is_minio and root.find("*/{*}Internal") is not None


def _fields(node: Any) -> dict[str, str]:
    return {child.tag.rpartition("}")[2]: child.text or "" for child in node.iterchildren("*")}


def _version(row: Any, decode: Callable[[str], str], *, has_tags: bool) -> Version:
    fields, is_marker, listed = _fields(row), row.tag.endswith("DeleteMarker"), ""
    modified_us, size = parse_time(fields.get("LastModified")), fields.get("Size") or "0"
    if modified_us is None or not size.isdecimal() or not fields.get("Key"):
        raise Unavailable("BadListing", f"the listing of {fields.get('Key')!r} is malformed")
    if has_tags and "UserMetadata" in fields:
        headers = {
            name.lower(): text for name, text in _fields(row.find("{*}UserMetadata")).items()
        }
        try:
            listed = encode_mutable(Mutable.of_headers(headers, fields.get("UserTags", "")))
        except Refused:
            listed = ""  # The import of this version reports the invalid lock.
    return Version(
        decode(fields["Key"]),
        fields.get("VersionId") or NULL,
        max(modified_us, 0),
        "" if is_marker else fields.get("ETag", "").strip('"'),
        0 if is_marker else int(size),
        is_marker,
        fields.get("IsLatest") == "true",
        listed,
    )


def encode_mutable(mutable: Mutable) -> str:
    """Return the value of `Version.listed` and `Version.applied`."""
    return msgspec.json.encode(mutable).decode()


async def list_buckets(service: RemoteBucket) -> list[str]:
    """Return the names of all buckets."""
    reply = await service.call("GET", size_max=PAGE_BYTES_MAX)
    return [_fields(row)["Name"] for row in parse_xml(reply.body).iter("{*}Bucket")]
