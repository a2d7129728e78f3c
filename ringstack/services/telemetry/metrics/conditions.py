"""Conditional requests by ETag and modification time (RFC 9110, section 13). Pure."""

from __future__ import annotations

from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime

from core.api.fault import Fault
from core.http.server import Request

Headers = tuple[tuple[str, str], ...]


def _parse_etags(header: str | None) -> set[str] | None:
    if header is None:
        return None
    return {etag.strip().removeprefix("W/").strip('"') for etag in header.split(",")}


def _parse_http_date(header: str | None) -> datetime | None:
    """Parse an HTTP date. An invalid date is treated as absent."""
    if header is None:
        return None
    try:
        parsed = parsedate_to_datetime(header)
    except (TypeError, ValueError):
        return None
    return parsed.replace(tzinfo=UTC) if parsed.tzinfo is None else parsed


def to_datetime(changed_us: int) -> datetime:
    """Convert a timestamp to a datetime with the one-second precision of HTTP dates."""
    return datetime.fromtimestamp(changed_us // 1_000_000, UTC)


def headers(tag: str, changed_us: int) -> Headers:
    """Return the ETag and Last-Modified response headers."""
    changed = format_datetime(to_datetime(changed_us), usegmt=True)
    return (("ETag", f'"{tag}"'), ("Last-Modified", changed))


def check(request: Request, tag: str, changed_us: int) -> None:
    """Evaluate a request's conditional headers against a resource's ETag and change time.

    Raises:
        Fault: 304 for a GET or HEAD whose cached copy is current, or 412 if another
            precondition fails.
    """
    changed = to_datetime(changed_us)
    is_read = request.method in {"GET", "HEAD"}
    if_match, if_none_match = (
        _parse_etags(request.header(name)) for name in ("if-match", "if-none-match")
    )
    if if_match is not None:
        if not if_match & {tag, "*"}:
            raise Fault(412, "The resource has changed.")
    else:
        before = _parse_http_date(request.header("if-unmodified-since"))
        if before is not None and before < changed:
            raise Fault(412, "The resource has changed.")
    if if_none_match is not None:
        if if_none_match & {tag, "*"}:
            raise Fault(304 if is_read else 412, "The resource has not changed.")
    elif is_read:
        since = _parse_http_date(request.header("if-modified-since"))
        if since is not None and since >= changed:
            raise Fault(304, "The resource has not changed.")
