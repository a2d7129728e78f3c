"""Object drafts from PUT and POST headers: type, metadata, expiry and manifests. Pure."""

from __future__ import annotations

import mimetypes
from collections.abc import Mapping

from core.http.server import header_text
from proxy.swift.protocol import names
from proxy.swift.protocol.errors import SwiftError
from proxy.swift.protocol.metadata import object_attributes, text_of
from proxy.swift.protocol.query import TRUE
from store.record import Draft

DEFAULT_TYPE = "application/octet-stream"
DLO = "swift:dlo"
EXPIRES_S_MAX = 9_999_999_999
_types = mimetypes.MimeTypes()  # The built-in table, which is the same on every machine.


def content_type_of(headers: Mapping[bytes, bytes], name: str) -> str:
    """Return a new object's content type from its header, or guessed from its name."""
    value = headers.get(b"content-type")
    if value and not (
        b"x-detect-content-type" in headers
        and header_text(headers[b"x-detect-content-type"]).lower() in TRUE
    ):
        return text_of(value)
    guessed, _ = _types.guess_type(name, strict=True)
    return guessed or DEFAULT_TYPE


def _integer(value: bytes, message: str) -> int:
    text = value.decode("latin-1").strip()
    digits = text.removeprefix("-")
    if not (digits.isascii() and digits.isdigit()):
        raise SwiftError(400, message)
    return int(text[:20])


def expiry_of(headers: Mapping[bytes, bytes], now_us: int) -> int:
    """Return the expiry in seconds from X-Delete-After or X-Delete-At, or 0 if none.

    X-Delete-After takes precedence. Times with more than ten digits are capped at the largest
    ten-digit value.

    Raises:
        SwiftError: 400 if the value is not an integer or not in the future.
    """
    after = headers.get(b"x-delete-after")
    now_s = now_us / 1_000_000
    if after is not None:
        at = int(now_s + _integer(after, "Non-integer X-Delete-After"))
        if at <= now_s:
            raise SwiftError(400, "X-Delete-After in past")
        return min(at, EXPIRES_S_MAX)
    value = headers.get(b"x-delete-at")
    if value is None:
        return 0
    at = _integer(value, "Non-integer X-Delete-At")
    if at <= now_s:
        raise SwiftError(400, "X-Delete-At in past")
    return min(at, EXPIRES_S_MAX)


def validate_manifest_header(value: bytes) -> str:
    """Return X-Object-Manifest unchanged, or raise 400 unless it is `container/prefix`."""
    text = text_of(value)
    container, slash, prefix = names.decode(text).removeprefix("/").partition("/")
    if not (container and slash and prefix) or "?" in text or "&" in text or prefix[0] == "/":
        raise SwiftError(400, "X-Object-Manifest must be in the format container/prefix", html=True)
    return text


def draft_of(headers: Mapping[bytes, bytes], name: str, now_us: int) -> Draft:
    """Return the draft of a plain object from its PUT headers."""
    attributes = object_attributes(headers)
    if b"x-object-manifest" in headers:
        attributes[DLO] = validate_manifest_header(headers[b"x-object-manifest"])
    expires_s = 0
    if b"x-delete-at" in headers or b"x-delete-after" in headers:
        expires_s = expiry_of(headers, now_us)
    return Draft(content_type_of(headers, name), attributes, expires_s)
