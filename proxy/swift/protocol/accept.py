"""Content negotiation from `format=` and `Accept` (RFC 9110 section 12.5.1). Pure.

`format=` takes precedence over `Accept`, and an unknown `format=` means plain text, as it always
has in Swift. Among accepted types, higher quality wins, and then exact types win over wildcards.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.swift.protocol.errors import SwiftError

PLAIN = "text/plain"
JSON = "application/json"
XML = "application/xml"
TEXT_XML = "text/xml"
TYPES = (PLAIN, JSON, XML, TEXT_XML)
TYPE_BY_FORMAT = {"plain": PLAIN, "json": JSON, "xml": XML}
_TOKEN_EXTRA = frozenset("!#$%&'*+-.^_`|~")


def _is_token(text: str) -> bool:
    return bool(text) and all((c.isascii() and c.isalnum()) or c in _TOKEN_EXTRA for c in text)


def _quality(parameters: list[str]) -> float:
    quality = None
    for parameter in parameters:
        name, equals, value = (part.strip() for part in parameter.partition("="))
        if not equals or not _is_token(name) or not value:
            raise ValueError(f"bad parameter {parameter!r}")
        if name == "q":
            if quality is not None:
                raise ValueError("more than one q parameter")
            quality = float(value)
    return 1.0 if quality is None else quality


def _ranges(header: str) -> list[tuple[float, bool, str, str]]:
    """Parse media ranges, best first. Raise ValueError for invalid syntax."""
    ranges: list[tuple[float, bool, str, str]] = []
    for item in header.split(","):
        media, *parameters = item.split(";")
        main, slash, sub = media.strip().partition("/")
        if not slash or not _is_token(main) or not _is_token(sub):
            raise ValueError(f"bad media range {media!r}")
        exact = main != "*" and sub != "*"
        ranges.append((_quality([p for p in parameters if p.strip()]), exact, main, sub))
    ranges.sort(key=lambda r: r[:2], reverse=True)
    return ranges


def best_match(header: str | None, types: tuple[str, ...] = TYPES) -> str | None:
    """Return the client's preferred type among `types`, or None if it accepts none.

    Raises:
        ValueError: The header is malformed.
    """
    if not header or header == "*/*":
        return types[0]
    if header in types:
        return header
    for _, _, main, sub in _ranges(header):
        for candidate in types:
            known_main, _, known_sub = candidate.partition("/")
            if main in {"*", known_main} and sub in {"*", known_sub}:
                return candidate
    return None


def listing_type(
    params: Mapping[str, str], header: str | None, types: tuple[str, ...] = TYPES
) -> str:
    """Return the content type of a listing, chosen from `types`.

    Raises:
        SwiftError: 400 for a malformed header, or 406 if no type is acceptable.
    """
    requested_format = params.get("format")
    try:
        if requested_format:
            media_type = TYPE_BY_FORMAT.get(requested_format.lower(), PLAIN)
            chosen = media_type if media_type in types else None
        else:
            chosen = best_match(header, types)
    except ValueError:
        raise SwiftError(400, "Invalid Accept header", html=True) from None
    if chosen is None:
        raise SwiftError(406)
    return chosen


def report_type(header: str | None) -> str:
    """Return the content type of a bulk or manifest report, by default plain text."""
    try:
        return best_match(header) or PLAIN
    except ValueError:
        return PLAIN
