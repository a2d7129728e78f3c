"""Conditional requests: If-Match, If-None-Match and If-(Un)Modified-Since. Pure.

As in Swift, all conditions of a request must hold, although RFC 9110 section 13.2.2 allows ignoring
a date next to an entity tag condition. Tags are compared without quotes, because Swift responses
use both forms.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.swift.protocol.errors import SwiftError
from proxy.swift.protocol.timestamp import ceil_s, parse_http_date
from store.contract import Check
from store.record import ObjectRecord


def plain_etag(etag: str) -> str:
    """Return an entity tag without its weak prefix and quotes."""
    etag = etag.strip().removeprefix("W/")
    if len(etag) > 1 and etag[0] == '"' == etag[-1]:
        return etag[1:-1]
    return etag


def tags_of(value: bytes) -> frozenset[str]:
    """Return the entity tags in a condition header."""
    items = value.decode("latin-1").split(",")
    return frozenset(plain_etag(item) for item in items if item.strip())


def matches(value: bytes, etags: tuple[str, ...]) -> bool:
    """Return True if a condition header contains `*` or one of `etags`."""
    tags = tags_of(value)
    return "*" in tags or any(etag in tags for etag in etags)


def _date(headers: Mapping[bytes, bytes], name: bytes) -> int | None:
    value = headers.get(name)
    return None if value is None else parse_http_date(value.decode("latin-1"))


def read_status(
    headers: Mapping[bytes, bytes], etags: tuple[str, ...], modified_us: int
) -> int | None:
    """Return 304 or 412 if the conditions of a GET or HEAD fail, otherwise None.

    `etags` lists every tag of the object. A large object has two.
    """
    value = headers.get(b"if-none-match")
    if value is not None and matches(value, etags):
        return 304
    value = headers.get(b"if-match")
    if value is not None and not matches(value, etags):
        return 412
    since = _date(headers, b"if-modified-since")
    if since is not None and ceil_s(modified_us) <= since:
        return 304
    since = _date(headers, b"if-unmodified-since")
    return 412 if since is not None and ceil_s(modified_us) > since else None


def has_conditions(headers: Mapping[bytes, bytes]) -> bool:
    """Return True if any condition header is present (a cheap pre-check)."""
    return (
        b"if-none-match" in headers
        or b"if-match" in headers
        or b"if-modified-since" in headers
        or b"if-unmodified-since" in headers
    )


def range_applies(headers: Mapping[bytes, bytes], etags: tuple[str, ...], modified_us: int) -> bool:
    """Return True if If-Range allows the Range header (RFC 9110 section 13.1.5)."""
    value = headers.get(b"if-range")
    if value is None:
        return True
    text = value.decode("latin-1").strip()
    date = None if '"' in text else parse_http_date(text)
    if date is not None:
        return date == ceil_s(modified_us)
    return plain_etag(text) in etags


def check_put_if_none_match(headers: Mapping[bytes, bytes]) -> None:
    """Raise 400 if a PUT's If-None-Match is not `*`, as the Swift API requires."""
    value = headers.get(b"if-none-match")
    if value is not None and "*" not in tags_of(value):
        raise SwiftError(400, "If-None-Match only supports *")


def write_check(headers: Mapping[bytes, bytes]) -> Check | None:
    """Return a callback that enforces If-Match and If-None-Match on a PUT or DELETE.

    Return None if the request has neither header. The store calls the callback with the object's
    current record, and the callback raises SwiftError 412 if a condition fails.
    """
    none_match = headers.get(b"if-none-match")
    match = headers.get(b"if-match")
    if none_match is None and match is None:
        return None
    check_put_if_none_match(headers)

    def check(current: ObjectRecord | None) -> None:
        if none_match is not None and current is not None:
            raise SwiftError(412)
        if match is not None and (current is None or not matches(match, record_etags(current))):
            raise SwiftError(412)

    return check


def record_etags(record: ObjectRecord) -> tuple[str, ...]:
    """Return the ETags that a conditional request may match for an object.

    A static large object's stored etag is `<etag>-<manifest MD5>`. The result then has both halves
    and the whole value.
    """
    etag = record.etag
    return (etag,) if len(etag) == 32 else (etag[:32], etag[33:], etag)
