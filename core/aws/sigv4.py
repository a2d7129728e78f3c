"""Canonicalization and signing for AWS Signature Version 4. Pure.

Every signer and verifier uses these functions. They work on bytes, as the S3 API receives them.

Reference: AWS IAM User Guide, "Create a signed AWS API request".
"""

from __future__ import annotations

import hashlib
import hmac
from binascii import hexlify
from collections.abc import Iterable, Mapping
from urllib.parse import quote_from_bytes, unquote_to_bytes

ALGORITHM = "AWS4-HMAC-SHA256"
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
SKEW_MAX_S = 15 * 60

_UNRESERVED = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~"
_PATH_SAFE = _UNRESERVED + b"/"
_SPACE = ord(" ")  # Searching bytes for an int is several times faster than for bytes.
_INNER_PAD = bytes(byte ^ 0x36 for byte in range(256))
_OUTER_PAD = bytes(byte ^ 0x5C for byte in range(256))


def encode_path(path: str) -> str:
    """Percent-encode a path for the request line. The result is also the canonical path."""
    return quote_from_bytes(path.encode(), safe="/")


def canonical_path(path: str) -> bytes:
    """Return a received path decoded once and canonically re-encoded, but not normalized."""
    raw = path.encode("latin-1", "replace")
    if not raw.translate(None, _PATH_SAFE):
        return raw
    return quote_from_bytes(unquote_to_bytes(raw), safe="/").encode()


def canonical_query(pairs: Iterable[tuple[str, str]]) -> str:
    """Return the query string of decoded (name, value) pairs, encoded and then sorted."""
    encoded = sorted([(_uri_encode(name), _uri_encode(value)) for name, value in pairs])
    return "&".join([f"{name}={value}" for name, value in encoded])


def _uri_encode(text: str) -> str:
    raw = text.encode("utf-8", "surrogateescape")
    return quote_from_bytes(raw, safe="") if raw.translate(None, _UNRESERVED) else text


def canonical_request(
    method: str,
    path: bytes,
    query: str,
    headers: Mapping[bytes, bytes],
    signed_headers: bytes,
    payload_hash: str,
) -> bytes:
    """Return the canonical request.

    `path` and `query` must be canonical, and `headers` has lower-case names. `signed_headers`
    lists the sorted names, separated by `;`. A signed header that is missing has an empty value.
    """
    lines = [method.encode(), path, query.encode()]
    for name in signed_headers.lower().split(b";"):
        value = headers.get(name, b"").strip()
        if _SPACE in value:
            value = b" ".join([word for word in value.split(b" ") if word])
        lines.append(name + b":" + value)
    lines += (b"", signed_headers, payload_hash.encode("latin-1", "replace"))
    return b"\n".join(lines)


def string_to_sign(canonical: bytes, timestamp: str, scope: str) -> bytes:
    """Return the string to sign for a canonical request.

    `timestamp` is `YYYYMMDDTHHMMSSZ`, and `scope` is `YYYYMMDD/REGION/SERVICE/aws4_request`.
    """
    digest = hashlib.sha256(canonical).hexdigest()
    return f"{ALGORITHM}\n{timestamp}\n{scope}\n{digest}".encode("utf-8", "replace")


def signing_key(secret: str, date: str, region: str, service: str) -> bytes:
    """Derive the signing key for one date (`YYYYMMDD`), region and service."""
    key = b"AWS4" + secret.encode()
    for part in (date, region, service, "aws4_request"):
        key = hmac.digest(key, part.encode("utf-8", "replace"), "sha256")
    return key


class RequestSigner:
    """A signer of canonical requests that share a signing key, a timestamp and a scope.

    `sign(canonical)` equals `sign(key, string_to_sign(canonical, timestamp, scope))`. It is faster,
    because the two HMAC states of RFC 2104 already contain the shared input.
    """

    __slots__ = ("_inner", "_outer", "key")

    def __init__(self, key: bytes, timestamp: str, scope: str) -> None:
        self.key = key
        block = key.ljust(hashlib.sha256().block_size, b"\0")
        prefix = f"{ALGORITHM}\n{timestamp}\n{scope}\n".encode("utf-8", "replace")
        self._inner = hashlib.sha256(block.translate(_INNER_PAD) + prefix)
        self._outer = hashlib.sha256(block.translate(_OUTER_PAD))

    def sign(self, canonical: bytes) -> bytes:
        """Return the hexadecimal signature of a canonical request, in ASCII."""
        inner, outer = self._inner.copy(), self._outer.copy()
        inner.update(hexlify(hashlib.sha256(canonical).digest()))
        outer.update(inner.digest())
        return hexlify(outer.digest())


def sign(key: bytes, to_sign: bytes) -> str:
    """Return the hexadecimal signature of a string to sign."""
    return hmac.digest(key, to_sign, "sha256").hex()
