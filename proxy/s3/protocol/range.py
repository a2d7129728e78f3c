"""Byte ranges for GET, HEAD and part copies. Pure.

Only a single range is served. Multiple ranges or other units return the whole object, as RFC 9110
section 14.2 allows and S3 does.
"""

from __future__ import annotations

from typing import NamedTuple

from proxy.s3.protocol.errors import S3Error, invalid_argument


class Span(NamedTuple):
    """Bytes `start` to `start + length` of an object."""

    start: int
    length: int

    def content_range(self, size: int) -> str:
        """Return the Content-Range value for an object of `size` bytes."""
        return f"bytes {self.start}-{self.start + self.length - 1}/{size}"


def span_of(header: str, size: int) -> Span | None:
    """Return the span that a Range header selects, or None for the whole object.

    Raise InvalidRange (416) if it is unsatisfiable.
    """
    unit, equals, spec = header.partition("=")
    if not equals or unit.strip().lower() != "bytes":
        return None
    first, dash, last = (part.strip() for part in spec.strip().partition("-"))
    if not dash or not (_is_number(first) or not first) or not (_is_number(last) or not last):
        return None
    if not first:
        return _suffix(last, size, header)
    start = int(first)
    end = int(last) if last else size - 1
    if last and end < start:
        return None
    if start >= size:
        raise unsatisfiable(header, size)
    return Span(start, min(end, size - 1) - start + 1)


def _suffix(last: str, size: int, header: str) -> Span | None:
    if not last:
        return None
    count = min(int(last), size)
    if count == 0:
        raise unsatisfiable(header, size)
    return Span(size - count, count)


def copy_span(header: str, size: int) -> Span:
    """Parse x-amz-copy-source-range, which has the form `bytes=first-last`.

    Both offsets are required and must lie inside the source. Otherwise, raise InvalidArgument.
    """
    unit, equals, spec = header.partition("=")
    first, dash, last = spec.partition("-")
    if unit != "bytes" or not equals or not dash or not _is_number(first) or not _is_number(last):
        raise invalid_argument(
            "x-amz-copy-source-range",
            header,
            "The x-amz-copy-source-range value must be of the form bytes=first-last where "
            "first and last are the zero-based offsets of the first and last bytes to copy",
        )
    start, end = int(first), int(last)
    if end < start or end >= size:
        raise S3Error(
            "InvalidArgument",
            f"Range specified is not valid for source object of size: {size}",
            fields=(("ArgumentName", "x-amz-copy-source-range"), ("ArgumentValue", header)),
        )
    return Span(start, end - start + 1)


def unsatisfiable(header: str, size: int) -> S3Error:
    """Return an InvalidRange error with its documented fields."""
    return S3Error(
        "InvalidRange", fields=(("RangeRequested", header), ("ActualObjectSize", str(size)))
    )


def _is_number(text: str) -> bool:
    """Return True for a decimal number of fewer than 40 digits.

    The limit is this high because some clients read to the end of an object by requesting a range
    that ends near 2^64.
    """
    return text.isascii() and text.isdigit() and len(text) < 40
