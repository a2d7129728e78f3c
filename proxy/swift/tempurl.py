"""Temporary URLs, where a query-string signature replaces the auth token. Pure.

See Swift API, "TempURL".

The signed text has these lines: `ip=<range>` (optional), the method, the expiry and the path. The
path is `/v1/<account>/<container>/<object>`, or `prefix:` followed by the path up to the prefix.

The key is stored in account or container metadata. With an account key, a GET can follow manifests
and symlinks within the whole account. A container key limits this to the container. A URL that is
not for reading grants access only to its own object.

SHA-1, SHA-256 and SHA-512 are accepted, as hex or as `<algorithm>:<base64>`. A signature for GET,
PUT or POST also allows HEAD.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import ipaddress
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote, urlencode

from proxy.swift.protocol.names import Target

METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")
DIGESTS = {"sha1": hashlib.sha1, "sha256": hashlib.sha256, "sha512": hashlib.sha512}
ALGORITHM_BY_HEX_LENGTH = {40: "sha1", 64: "sha256", 128: "sha512"}
KEYS = ("meta:temp-url-key", "meta:temp-url-key-2")
FORBIDDEN_HEADERS = (b"x-object-manifest", b"x-symlink-target")
ISO_FORMATS = ("%Y-%m-%d", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%dT%H:%M:%SZ")
PUBLIC_META_PREFIX = "x-object-meta-public-"
INVALID = "401 Unauthorized: Temp URL invalid\n"


class TempUrlParams(NamedTuple):
    """Unverified temporary URL parameters from the query string."""

    algorithm: str
    digest: bytes
    expires_s: int
    prefix: str | None
    ip_range: str | None
    filename: str
    inline: bool


def is_temp_url(params: Mapping[str, str]) -> bool:
    """Return True if the query has a temporary URL signature or expiry."""
    return "temp_url_sig" in params or "temp_url_expires" in params


def parse_params(params: Mapping[str, str]) -> TempUrlParams:
    """Parse the temporary URL parameters, or raise ValueError if they are malformed."""
    algorithm, digest = parse_digest(params.get("temp_url_sig", ""))
    return TempUrlParams(
        algorithm,
        digest,
        _expiry(params.get("temp_url_expires", "")),
        params.get("temp_url_prefix"),
        params.get("temp_url_ip_range"),
        params.get("filename", ""),
        "inline" in params,
    )


def parse_digest(text: str) -> tuple[str, bytes]:
    """Parse a hex or `algorithm:base64` signature into its algorithm and digest.

    Raises:
        ValueError: The signature is malformed.
    """
    algorithm, colon, value = text.partition(":")
    try:
        if not colon:
            return ALGORITHM_BY_HEX_LENGTH[len(text)], binascii.unhexlify(text)
        value = value.replace("-", "+").replace("_", "/").rstrip("=")
        digest = base64.b64decode(value + "=" * (-len(value) % 4), validate=True)
    except (binascii.Error, ValueError, KeyError):
        raise ValueError("bad signature") from None
    if algorithm not in DIGESTS or len(digest) != DIGESTS[algorithm]().digest_size:
        raise ValueError("bad signature")
    return algorithm, digest


def _expiry(text: str) -> int:
    if text.isascii() and text.isdigit() and len(text) < 16:
        return int(text)
    for form in ISO_FORMATS:
        try:
            return int(datetime.strptime(text, form).replace(tzinfo=UTC).timestamp())
        except (ValueError, OverflowError):
            continue
    raise ValueError("bad expiry")


def _signed_texts(url_params: TempUrlParams, method: str, target: Target) -> Iterator[bytes]:
    """Yield the candidate texts that a valid signature may cover."""
    base = f"/v1/{target.account}/{target.container}/"
    path = base + target.name if url_params.prefix is None else f"prefix:{base}{url_params.prefix}"
    methods = ("HEAD", "GET", "POST", "PUT") if method == "HEAD" else (method,)
    for signed in methods:
        text = f"{signed}\n{url_params.expires_s}\n{path}"
        if url_params.ip_range:
            text = f"ip={url_params.ip_range}\n{text}"
        yield text.encode()


def is_applicable(url_params: TempUrlParams, target: Target, *, now_s: float, peer: str) -> bool:
    """Return True if the expiry, prefix and client address allow the request.

    The signature is not checked here.
    """
    is_web_root = bool(target.container) and not target.name and url_params.prefix == ""
    if url_params.expires_s <= now_s or not (target.name.strip("/") or is_web_root):
        return False
    if url_params.prefix is not None and not target.name.startswith(url_params.prefix):
        return False
    if url_params.ip_range:
        try:
            return ipaddress.ip_address(peer) in ipaddress.ip_network(url_params.ip_range)
        except ValueError:
            return False
    return True


def signing_scope(
    url_params: TempUrlParams, method: str, target: Target, keys: Mapping[str, list[str]]
) -> str | None:
    """Return the scope of the key that signed the URL, or None if no key matches.

    `keys` maps each scope (account or container) to its keys. All keys are tried even after a
    match, so that the response time does not reveal which key matched.
    """
    matched_scope: str | None = None
    for scope, secrets in keys.items():
        for secret in secrets:
            for text in _signed_texts(url_params, method, target):
                actual = hmac.digest(secret.encode(), text, url_params.algorithm)
                if hmac.compare_digest(actual, url_params.digest):
                    matched_scope = matched_scope or scope
    return matched_scope


def link_query(params: Mapping[str, str]) -> str:
    """Return the temporary URL parameters as a query string that starts with `?`.

    An HTML listing appends it to its links, so that a prefix-based signature also covers them.
    """
    names = ("temp_url_prefix", "temp_url_expires", "temp_url_sig", "temp_url_ip_range", "inline")
    return "?" + urlencode({name: params[name] for name in names if name in params}, safe="/")


def keys_of(attributes: Mapping[str, str]) -> list[str]:
    """Return the signing keys from account or container metadata."""
    return [attributes[key] for key in KEYS if attributes.get(key)]


def disposition(kind: str, filename: str) -> str:
    """Build a Content-Disposition value with the filename in both RFC 6266 forms."""
    plain = filename.replace("\\", "\\\\").replace('"', "%22")
    plain = quote(plain, safe=" !#$&'()*+,-./:;<=>?@[\\]^_`{|}~%\\")
    return f"{kind}; filename=\"{plain}\"; filename*=UTF-8''{quote(filename, safe=' /')}"


def filter_response_headers(
    headers: list[tuple[str, str]], url_params: TempUrlParams, name: str, expires: str
) -> list[tuple[str, str]]:
    """Return the response headers for a successful GET or HEAD.

    Non-public metadata is removed, and Content-Disposition and Expires are set.
    """
    visible_headers: list[tuple[str, str]] = []
    existing = ""
    for header, value in headers:
        lower = header.lower()
        if lower == "content-disposition":
            existing = value
        elif lower != "expires" and (
            not lower.startswith("x-object-meta-") or lower.startswith(PUBLIC_META_PREFIX)
        ):
            visible_headers.append((header, value))
    if url_params.inline:
        value = disposition("inline", url_params.filename) if url_params.filename else "inline"
    elif url_params.filename:
        value = disposition("attachment", url_params.filename)
    else:
        value = existing or disposition("attachment", name.rstrip("/").rpartition("/")[2])
    value = value.replace("\r", "%0D").replace("\n", "%0A")
    return [*visible_headers, ("Content-Disposition", value), ("Expires", expires)]
