"""Conditional requests, which return 304, 412 or 404 instead of proceeding. Pure.

Reads follow RFC 9110 section 13.2.2 (entity tags before dates). Writes follow the S3 API, where
`If-Match` on a missing key is NoSuchKey. The checks take the current record (None if absent) and
raise on failure. A write runs its check on the record that its commit is based on.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import NamedTuple

from proxy.s3.protocol.errors import S3Error, invalid_argument
from store.record import ObjectRecord

_REVEALING_HEADERS = (
    b"if-match",
    b"if-none-match",
    b"x-amz-if-match-size",
    b"x-amz-if-match-last-modified-time",
)


class NotModified(NamedTuple):
    """Result for a client that already has this version, returned as 304."""


NOT_MODIFIED = NotModified()


class ReadCondition(NamedTuple):
    """Conditions of a GET, a HEAD or a copy source. Dates are seconds since 1970."""

    match: str | None
    none_match: str | None
    modified_since_s: int | None
    unmodified_since_s: int | None

    def decide(self, etag: str, modified_us: int) -> NotModified | None:
        """Return NOT_MODIFIED for 304, or None to proceed. Raise PreconditionFailed for 412."""
        modified_s = modified_us // 1_000_000
        if self.match is not None:
            if not matches(self.match, etag):
                raise precondition_failed("If-Match")
        elif self.unmodified_since_s is not None and modified_s > self.unmodified_since_s:
            raise precondition_failed("If-Unmodified-Since")
        if self.none_match is not None:
            return NOT_MODIFIED if matches(self.none_match, etag) else None
        if self.modified_since_s is not None and modified_s <= self.modified_since_s:
            return NOT_MODIFIED
        return None


def read_condition(headers: Mapping[bytes, bytes], prefix: bytes = b"") -> ReadCondition | None:
    """Parse the read conditions in the headers, or return None if there are none.

    `prefix` is `x-amz-copy-source-` for a copy source.
    """
    fields = [
        headers.get(prefix + name)
        for name in (b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since")
    ]
    if fields == [None, None, None, None]:
        return None
    match, none_match, modified, unmodified = fields
    return ReadCondition(_text(match), _text(none_match), _date(modified), _date(unmodified))


def decide_copy_source(condition: ReadCondition, etag: str, modified_us: int) -> None:
    """Check a copy source's conditions. Every failure is 412 (CopyObject reference)."""
    if condition.decide(etag, modified_us) is not None:
        raise precondition_failed("x-amz-copy-source-If-None-Match")


class WriteCondition(NamedTuple):
    """Conditions on the object that a write replaces.

    `size` and `modified_s` apply only to deletes.
    """

    match: str | None = None
    none_match: str | None = None
    size: int | None = None
    modified_s: int | None = None

    def check(self, record: ObjectRecord | None) -> None:
        """Raise PreconditionFailed or NoSuchKey if the record fails the condition."""
        if record is None:
            if self.match is not None:
                raise S3Error("NoSuchKey")
            return  # A missing object satisfies conditions on size and time (DeleteObject).
        if self.none_match is not None and matches(self.none_match, record.etag):
            raise precondition_failed("If-None-Match")
        if self.match is not None and not matches(self.match, record.etag):
            raise precondition_failed("If-Match")
        if self.size is not None and self.size != record.size:
            raise precondition_failed("x-amz-if-match-size")
        if self.modified_s is not None and self.modified_s != record.modified_us // 1_000_000:
            raise precondition_failed("x-amz-if-match-last-modified-time")


def write_condition(headers: Mapping[bytes, bytes]) -> WriteCondition | None:
    """Parse `If-Match` and `If-None-Match` of a PUT, copy or completion, if present."""
    match = headers.get(b"if-match")
    none_match = headers.get(b"if-none-match")
    if match is None and none_match is None:
        return None
    return WriteCondition(_text(match), _text(none_match))


def delete_condition(headers: Mapping[bytes, bytes]) -> WriteCondition | None:
    """Parse the conditions of a DELETE, if any. Raise InvalidArgument if invalid."""
    match = _text(headers.get(b"if-match"))
    size = _text(headers.get(b"x-amz-if-match-size"))
    modified = _text(headers.get(b"x-amz-if-match-last-modified-time"))
    if match is None and size is None and modified is None:
        return None
    return WriteCondition(match, None, _size(size), _parse_time(modified))


def entry_condition(
    etag: str | None, size: str | None, modified: str | None
) -> WriteCondition | None:
    """Parse a DeleteObjects entry's conditions, if any.

    Raise InvalidArgument if they are invalid.
    """
    if etag is None and size is None and modified is None:
        return None
    return WriteCondition(etag, None, _size(size), _parse_time(modified))


def reveals_object(headers: Mapping[bytes, bytes]) -> bool:
    """Return True if a write's conditions test more than whether the object exists.

    A condition on the ETag, for example, reveals information about the object. Such a write also
    requires read permission.
    """
    return any(headers.get(name, b"*").strip() != b"*" for name in _REVEALING_HEADERS)


def matches(condition: str, etag: str) -> bool:
    """Return True if an etag matches `*` or a list of entity tags.

    Weak tags match too, and so do unquoted tags, as in S3.
    """
    condition = condition.strip()
    if condition == "*":
        return True
    return any(
        candidate.strip().removeprefix("W/").strip('"') == etag
        for candidate in condition.split(",")
    )


def precondition_failed(condition: str) -> S3Error:
    """Return a PreconditionFailed error that names the condition."""
    return S3Error("PreconditionFailed", fields=(("Condition", condition),))


def parse_http_date(text: str) -> int | None:
    """Parse an HTTP date into seconds since 1970.

    Return None for an invalid date, which callers ignore.
    """
    try:
        moment = parsedate_to_datetime(text)
    except (ValueError, IndexError, TypeError, OverflowError):
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return int(moment.timestamp())


def _date(value: bytes | None) -> int | None:
    return None if value is None else parse_http_date(value.decode("latin-1"))


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode("latin-1")


def _size(text: str | None) -> int | None:
    if text is None:
        return None
    text = text.strip()
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise invalid_argument("x-amz-if-match-size", text, "The size is not a number.")
    return int(text)


def _parse_time(text: str | None) -> int | None:
    """Parse an HTTP date (header) or ISO 8601 time (document) into seconds."""
    if text is None:
        return None
    seconds = parse_http_date(text)
    if seconds is None:
        try:
            moment = datetime.fromisoformat(text.strip())
        except ValueError:
            raise invalid_argument(
                "x-amz-if-match-last-modified-time", text, "The time is not valid."
            ) from None
        seconds = int((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())
    return seconds
