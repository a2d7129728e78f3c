"""Conditional requests (RFC 9110, section 13) for what has an entity tag and a time of its last change. Pure."""

from __future__ import annotations

from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime

from core.api.fault import Fault
from core.http.server import Request

Headers = tuple[tuple[str, str], ...]


def _tags(header: str | None) -> set[str] | None:
    if header is None:
        return None
    return {one.strip().removeprefix("W/").strip('"') for one in header.split(",")}


def _moment(header: str | None) -> datetime | None:
    """A date of a header; one that cannot be read is as if it were not there."""
    if header is None:
        return None
    try:
        found = parsedate_to_datetime(header)
    except (TypeError, ValueError):
        return None
    return found.replace(tzinfo=UTC) if found.tzinfo is None else found


def moment_of(changed_us: int) -> datetime:
    """Time of a change, to the second, as headers tell it."""
    return datetime.fromtimestamp(changed_us // 1_000_000, UTC)


def headers(tag: str, changed_us: int) -> Headers:
    """What an answer says for later conditions."""
    changed = format_datetime(moment_of(changed_us), usegmt=True)
    return (("ETag", f'"{tag}"'), ("Last-Modified", changed))


def check(request: Request, tag: str, changed_us: int) -> None:
    """Raises 412, or 304 when a reader has the newest already."""
    changed = moment_of(changed_us)
    reads = request.method in {"GET", "HEAD"}
    wanted, known = (_tags(request.header(name)) for name in ("if-match", "if-none-match"))
    if wanted is not None:
        if not wanted & {tag, "*"}:
            raise Fault(412, "The resource has changed.")
    else:
        before = _moment(request.header("if-unmodified-since"))
        if before is not None and before < changed:
            raise Fault(412, "The resource has changed.")
    if known is not None:
        if known & {tag, "*"}:
            raise Fault(304 if reads else 412, "The resource has not changed.")
    elif reads:
        since = _moment(request.header("if-modified-since"))
        if since is not None and since >= changed:
            raise Fault(304, "The resource has not changed.")
