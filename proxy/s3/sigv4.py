"""Verification of AWS Signature Version 4. Pure.

`parse` extracts a request's authorization from the header or query and checks its syntax, and
`verify` checks the signature. Neither reads the payload. The signed payload hash identifies the
body and its signing mode, so a wrong secret always fails before any body is read.

The comparison takes constant time, and an unknown key follows the same path as a known one until
the final step.

Reference: Amazon S3 API, "Authenticating Requests (AWS Signature Version 4)".
"""

from __future__ import annotations

import hmac
from calendar import timegm
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from email.utils import parsedate_tz
from functools import lru_cache
from typing import NamedTuple

from core.aws import sigv4
from core.aws.sigv4 import ALGORITHM, SKEW_MAX_S, UNSIGNED_PAYLOAD
from proxy.s3.protocol.errors import S3Error, check_header_value

DAY_S = 24 * 3600
EXPIRES_MAX_S = 7 * DAY_S
SIGNED_HEADERS_MAX = 128
CACHE_ENTRIES_MAX = 1024
CACHED_BYTES_MAX = 1024

# Signature parameters and body transfer settings, which are never promoted to headers.
_NOT_PROMOTED = frozenset(
    {
        b"x-amz-algorithm",
        b"x-amz-checksum-crc32",
        b"x-amz-checksum-crc32c",
        b"x-amz-checksum-crc64nvme",
        b"x-amz-checksum-sha1",
        b"x-amz-checksum-sha256",
        b"x-amz-content-sha256",
        b"x-amz-credential",
        b"x-amz-date",
        b"x-amz-decoded-content-length",
        b"x-amz-expires",
        b"x-amz-sdk-checksum-algorithm",
        b"x-amz-security-token",
        b"x-amz-signature",
        b"x-amz-signedheaders",
        b"x-amz-trailer",
    }
)
_PREFIX = b"AWS4-HMAC-SHA256 "
SECURITY_TOKEN = b"x-amz-security-token"
_NO_SECRET = "unknown"  # noqa: S105 - dummy secret for unknown keys, which are always rejected

Pairs = Sequence[tuple[str, str]]


class Scope(NamedTuple):
    """The credential scope of a signature and the names of its signed headers."""

    access_key: str
    date: str
    region: str
    service: str
    signed_set: frozenset[bytes]
    joined: bytes  # The signed header names as sent, separated by `;`.

    @property
    def text(self) -> str:
        """The scope as it appears in the string to sign."""
        return f"{self.date}/{self.region}/{self.service}/aws4_request"


class ParsedSignature(NamedTuple):
    """A parsed authorization.

    `timestamp` is in ISO 8601 basic format, and `expires_s` is set only for presigned URLs.
    """

    scope: Scope
    timestamp: str
    signature: str
    payload_hash: str
    expires_s: int | None = None

    @property
    def presigned(self) -> bool:
        """Whether the signature was in the query string."""
        return self.expires_s is not None


class Verified(NamedTuple):
    """A verified signature. `key` is the signing key, needed for chunk signatures."""

    signed: ParsedSignature
    key: bytes


def unsigned(headers: Mapping[bytes, bytes]) -> Verified:
    """Return a placeholder signature for an unsigned request.

    Raise AccessDenied if the body uses signed chunks.
    """
    payload = _text(headers.get(b"x-amz-content-sha256", UNSIGNED_PAYLOAD.encode()))
    if payload.startswith("STREAMING-AWS4"):
        raise S3Error("AccessDenied")
    scope = Scope("", "", "", "s3", frozenset(), b"")
    return Verified(ParsedSignature(scope, "", "", payload), b"")


class Message(NamedTuple):
    """The signed parts of a request: method, raw path, decoded query and headers."""

    method: str
    path: str
    pairs: Pairs
    headers: Mapping[bytes, bytes]

    @property
    def token(self) -> str:
        """The session token of a temporary key, or "" if there is none."""
        token = self.headers.get(SECURITY_TOKEN)
        if token is not None:
            return _text(token)
        for name, value in self.pairs:
            if name.lower() == "x-amz-security-token":
                return value
        return ""


# -- Parsing --------------------------------------------------------------------------------------


def parse(message: Message) -> ParsedSignature | None:
    """Parse a request's authorization, or return None if it has none.

    A malformed one raises S3Error with the code that the reference specifies.
    """
    authorization = message.headers.get(b"authorization")
    in_query = bool(message.pairs) and any(
        name in {"X-Amz-Algorithm", "X-Amz-Signature", "X-Amz-Credential"}
        for name, _ in message.pairs
    )
    if authorization:
        if in_query:
            raise S3Error(
                "InvalidArgument",
                "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, "
                "Signature query string parameter or the Authorization header should be "
                "specified",
                fields=(("ArgumentName", "Authorization"),),
            )
        return _parse_header(authorization, message.headers)
    if in_query:
        return _parse_query(message)
    return None


def _parse_header(authorization: bytes, headers: Mapping[bytes, bytes]) -> ParsedSignature:
    if not authorization.startswith(_PREFIX):
        raise _unsupported(authorization)
    prefix, separator, tail = authorization.rpartition(b"Signature=")
    if not separator or tail.find(b",") >= 0:  # The components are not in the usual order.
        prefix, tail = _split_reordered(authorization)
    # Cache only headers of realistic size, so that the cache stays small.
    read = _scope_of_header if len(prefix) <= CACHED_BYTES_MAX else _scope_of_header.__wrapped__
    scope = read(prefix)
    signature = _signature(tail, _malformed)
    payload_hash = headers.get(b"x-amz-content-sha256")
    if payload_hash is None:
        raise S3Error(
            "InvalidRequest", "Missing required header for this request: x-amz-content-sha256"
        )
    return ParsedSignature(scope, _header_time(headers), signature, _text(payload_hash))


def _split_reordered(authorization: bytes) -> tuple[bytes, bytes]:
    """Split an Authorization header as if `Signature` were its last component."""
    parts = [part.strip() for part in authorization[len(_PREFIX) :].split(b",")]
    tails = [part[10:] for part in parts if part.startswith(b"Signature=")]
    if len(tails) != 1:
        raise _malformed("the Signature component is missing or repeated.")
    rest = [part for part in parts if not part.startswith(b"Signature=")]
    return _PREFIX + b",".join(rest) + b",", tails[0]


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def _scope_of_header(prefix: bytes) -> Scope:
    """Parse the scope from an Authorization header without its signature.

    The result is cached, because many requests share it.
    """
    fields: dict[str, str] = {}
    for part in _text(prefix[len(_PREFIX) :]).split(","):
        name, equals, value = part.strip().partition("=")
        if not name and not equals:
            continue
        if name not in {"Credential", "SignedHeaders"} or name in fields or not equals:
            raise _malformed("the authorization header has an unknown or repeated component.")
        fields[name] = value
    if len(fields) != 2:
        raise _malformed("a non-empty Credential and SignedHeaders must be provided.")
    return _scope(fields["Credential"], fields["SignedHeaders"], _malformed)


def _scope(credential: str, signed_headers: str, malformed: Callable[[str], S3Error]) -> Scope:
    parts = credential.rsplit("/", 4)
    if len(parts) != 5 or not parts[0] or parts[4] != "aws4_request":
        raise malformed(
            "the Credential is mal-formed; expecting "
            '"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request".'
        )
    names = signed_headers.encode("latin-1", "replace").split(b";")
    if names != sorted(set(names)) or b"" in names or len(names) > SIGNED_HEADERS_MAX:
        names = sorted({name for name in names if name})
        if not names or len(names) > SIGNED_HEADERS_MAX:
            raise malformed("SignedHeaders is not a list of header names.")
    lowered = frozenset(name.lower() for name in names)
    access_key, date, region, service, _ = parts
    return Scope(access_key, date, region, service, lowered, b";".join(names))


def _header_time(headers: Mapping[bytes, bytes]) -> str:
    stamp = headers.get(b"x-amz-date")
    if stamp is not None:
        text = _text(stamp)
        if parse_time(text) is not None:
            return text
    date = headers.get(b"date")
    if stamp is None and date is not None:
        text = _text(date)
        if parse_time(text) is not None:
            return text
        seconds = parse_http_date(text)
        if seconds is not None:
            return basic_time(seconds)
    raise S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header")


def _parse_query(message: Message) -> ParsedSignature:
    fields: dict[str, str] = {}
    for name, value in message.pairs:
        if name.startswith("X-Amz-"):
            if name in fields:
                raise _bad_query(f"{name} is given more than once")
            fields[name] = value
    if fields.get("X-Amz-Algorithm") != ALGORITHM:
        raise _bad_query(f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    required = ("X-Amz-Credential", "X-Amz-Date", "X-Amz-SignedHeaders", "X-Amz-Signature")
    if any(not fields.get(name) for name in (*required, "X-Amz-Expires")):
        raise _bad_query("")
    scope = _scope(fields["X-Amz-Credential"], fields["X-Amz-SignedHeaders"], _bad_query)
    timestamp = fields["X-Amz-Date"]
    if parse_time(timestamp) is None:
        raise _bad_query("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    header_hash = message.headers.get(b"x-amz-content-sha256")
    payload_hash = fields.get("X-Amz-Content-Sha256") or UNSIGNED_PAYLOAD
    return ParsedSignature(
        scope,
        timestamp,
        _signature(fields["X-Amz-Signature"].encode("latin-1", "replace"), _bad_query),
        payload_hash if header_hash is None else _text(header_hash),
        _expires(fields["X-Amz-Expires"]),
    )


def _expires(text: str) -> int:
    digits = text.removeprefix("-")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 10):
        raise _bad_query("X-Amz-Expires should be a number")
    seconds = int(text)
    if seconds < 0:
        raise _bad_query("X-Amz-Expires must be non-negative")
    if seconds > EXPIRES_MAX_S:
        raise _bad_query(
            "X-Amz-Expires must be less than a week (in seconds); that is, the given "
            f"X-Amz-Expires must be less than {EXPIRES_MAX_S} seconds"
        )
    return seconds


def _signature(value: bytes, malformed: Callable[[str], S3Error]) -> str:
    text = _text(value).strip()
    if not text:
        raise malformed("the Signature is empty.")
    return text


def _text(value: bytes) -> str:
    return value.decode("latin-1")


def parse_time(text: str) -> int | None:
    """Parse `YYYYMMDDTHHMMSSZ` into seconds since 1970, or return None if invalid."""
    return _parse_time(text) if len(text) == 16 and text.isascii() else None


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def _parse_time(text: str) -> int | None:
    if text[8] != "T" or text[15] != "Z":
        return None
    digits = text[:8] + text[9:15]
    if not digits.isdigit():
        return None
    fields = [int(digits[:4]), *(int(digits[at : at + 2]) for at in range(4, 14, 2))]
    return _seconds(fields)


def _seconds(fields: Sequence[int]) -> int | None:
    year, month, day, hour, minute, second = fields
    if not (1970 <= year < 9999 and 1 <= month <= 12 and 1 <= day <= 31):
        return None
    if hour > 23 or minute > 59 or second > 60:
        return None
    return timegm((year, month, day, hour, minute, second, 0, 0, 0))


def parse_http_date(text: str) -> int | None:
    """Parse an HTTP date into seconds since 1970, or return None if invalid."""
    try:
        parsed = parsedate_tz(text)
    except (ValueError, IndexError, TypeError):
        return None
    if parsed is None or abs(parsed[9] or 0) >= DAY_S:
        return None
    seconds = _seconds(parsed[:6])
    return None if seconds is None else seconds - (parsed[9] or 0)


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def basic_time(seconds: int) -> str:
    """Format a time as `YYYYMMDDTHHMMSSZ`."""
    return iso_time(seconds).replace("-", "").replace(":", "").replace(".000", "")


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def iso_time(seconds: int) -> str:
    """Format a time as `YYYY-MM-DDTHH:MM:SS.000Z`, as in all S3 documents."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")


def merge_query_headers(headers: Mapping[bytes, bytes], pairs: Pairs) -> Mapping[bytes, bytes]:
    """Merge the x-amz-* parameters of a presigned query into the request headers.

    SDKs move x-amz-* headers into the query when presigning, and S3 reads them from there. A real
    header of the same name takes precedence. Body checksums are ignored, because SDKs compute them
    over an empty body when signing.

    Raises:
        S3Error: A value cannot be used as a header (InvalidArgument).
    """
    promoted = {}
    for name, value in pairs:
        header = name.lower().encode("utf-8", "replace")
        if not header.startswith(b"x-amz-") or header in _NOT_PROMOTED or header in headers:
            continue
        check_header_value(name, value)
        promoted[header] = value.encode()
    return {**headers, **promoted} if promoted else headers


# -- Signature ------------------------------------------------------------------------------------


def canonical_request(
    message: Message, signed: ParsedSignature, path: bytes | None = None
) -> bytes:
    """Return the canonical request as bytes. `path` overrides the canonical path."""
    if path is None:
        path = sigv4.canonical_path(message.path)
    query = ""
    if message.pairs:
        query = sigv4.canonical_query(
            [pair for pair in message.pairs if pair[0] != "X-Amz-Signature"]
        )
    return sigv4.canonical_request(
        message.method, path, query, message.headers, signed.scope.joined, signed.payload_hash
    )


_signing_key = lru_cache(maxsize=CACHE_ENTRIES_MAX)(sigv4.signing_key)


def verify(
    message: Message, signed: ParsedSignature, *, secret: str | None, region: str, now_s: int
) -> Verified:
    """Verify a request's scope, time and signature, raising S3Error on failure.

    `secret` is the secret of the scope's access key, or None if the key is unknown.
    """
    scope, timestamp, signature, _, expires_s = signed
    # Cache only scopes of realistic size, so that the cache stays small.
    is_small = len(scope.access_key) + len(scope.joined) <= CACHED_BYTES_MAX
    prepare = _prepare if is_small else _prepare.__wrapped__
    signer, signed_s = prepare(scope, timestamp, expires_s, secret, region)
    _check_signed_headers(message.headers, scope)
    _check_time(signed, signed_s, now_s)
    canonical = canonical_request(message, signed)
    provided = signature.encode("latin-1", "replace")
    # Many clients sign the path exactly as they send it, which covers the same bytes.
    is_valid = hmac.compare_digest(signer.sign(canonical), provided) or hmac.compare_digest(
        signer.sign(canonical_request(message, signed, message.path.encode("latin-1", "replace"))),
        provided,
    )
    if secret is None:
        raise S3Error("InvalidAccessKeyId", fields=(("AWSAccessKeyId", scope.access_key),))
    if not is_valid:
        raise _mismatch(signed, canonical, sigv4.string_to_sign(canonical, timestamp, scope.text))
    return Verified(signed, signer.key)


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def _prepare(
    scope: Scope,
    timestamp: str,
    expires_s: int | None,
    secret: str | None,
    region: str,
) -> tuple[sigv4.RequestSigner, int]:
    """Check a scope, and return its signer and the timestamp in seconds.

    The result is cached, because a client's requests of one second share it.
    """
    _check_scope(scope, timestamp, _malformed if expires_s is None else _bad_credential, region)
    key = _signing_key(secret or _NO_SECRET, scope.date, scope.region, scope.service)
    seconds = parse_time(timestamp)
    assert seconds is not None
    return sigv4.RequestSigner(key, timestamp, scope.text), seconds


def region_matches(signed_region: str, region: str) -> bool:
    """Return True if a signature's region is acceptable for this region.

    Clients for region-less stores send an empty region or "auto".
    """
    return signed_region in {region, "", "auto"}


def _check_scope(
    scope: Scope, timestamp: str, malformed: Callable[..., S3Error], region: str
) -> None:
    if not region_matches(scope.region, region):
        raise malformed(
            f"the region '{scope.region}' is wrong; expecting '{region}'", ("Region", region)
        )
    if scope.service != "s3":
        raise malformed(f'incorrect service "{scope.service}". This endpoint belongs to "s3".')
    if scope.date != timestamp[:8]:
        raise malformed(
            f'Invalid credential date "{scope.date}". This date is not the same as '
            f'X-Amz-Date: "{timestamp[:8]}".'
        )


def _check_signed_headers(headers: Mapping[bytes, bytes], scope: Scope) -> None:
    """Raise AccessDenied unless `host` and every x-amz-* header are signed."""
    signed = scope.signed_set
    missing = []
    for name in headers:
        if name not in signed and name.startswith(b"x-amz-"):
            missing.append(name)  # noqa: PERF401 - a comprehension costs a call on every request
    if b"host" not in signed:
        missing.insert(0, b"host")
    if missing:
        raise S3Error(
            "AccessDenied",
            "There were headers present in the request which were not signed",
            fields=(("HeadersNotSigned", _text(b", ".join(missing))),),
        )


def _check_time(signed: ParsedSignature, seconds: int, now_s: int) -> None:
    if signed.expires_s is None:
        if abs(now_s - seconds) > SKEW_MAX_S:
            raise S3Error(
                "RequestTimeTooSkewed",
                fields=(
                    ("RequestTime", signed.timestamp),
                    ("ServerTime", iso_time(now_s)),
                    ("MaxAllowedSkewMilliseconds", str(SKEW_MAX_S * 1000)),
                ),
            )
        return
    if seconds - now_s > SKEW_MAX_S:
        raise S3Error("AccessDenied", "Request is not yet valid")
    if now_s >= seconds + signed.expires_s:
        raise S3Error(
            "AccessDenied",
            "Request has expired",
            fields=(
                ("X-Amz-Expires", str(signed.expires_s)),
                ("Expires", iso_time(seconds + signed.expires_s)),
                ("ServerTime", iso_time(now_s)),
            ),
        )


# -- Errors ---------------------------------------------------------------------------------------


def _malformed(message: str, *fields: tuple[str, str]) -> S3Error:
    return S3Error(
        "AuthorizationHeaderMalformed",
        f"The authorization header is malformed; {message}",
        fields=fields,
    )


def _bad_query(message: str, *fields: tuple[str, str]) -> S3Error:
    return S3Error("AuthorizationQueryParametersError", message, fields=fields)


def _bad_credential(message: str, *fields: tuple[str, str]) -> S3Error:
    return _bad_query(f"Error parsing the X-Amz-Credential parameter; {message}", *fields)


def _unsupported(authorization: bytes) -> S3Error:
    return S3Error(
        "InvalidArgument",
        "Unsupported Authorization Type",
        fields=(("ArgumentName", "Authorization"), ("ArgumentValue", _text(authorization))),
    )


def _mismatch(signed: ParsedSignature, canonical: bytes, to_sign: bytes) -> S3Error:
    """Return a SignatureDoesNotMatch error with the inputs, to help debug a client.

    It never includes the expected signature.
    """
    return S3Error(
        "SignatureDoesNotMatch",
        fields=(
            ("AWSAccessKeyId", signed.scope.access_key),
            ("StringToSign", _text(to_sign)),
            ("SignatureProvided", signed.signature),
            ("StringToSignBytes", to_sign.hex(" ")),
            ("CanonicalRequest", _text(canonical)),
            ("CanonicalRequestBytes", canonical.hex(" ")),
        ),
    )
