"""Verification of AWS Signature Version 2, for clients that still use it. Pure.

By default, the AWS CLI presigns URLs for custom endpoints this way. The signature covers the
method, the path, all x-amz-* headers and the subresources listed here, but no other parameter. A
request may therefore select an operation only through a covered parameter. This version has no
chunk signatures.

Reference: Amazon S3 User Guide, "Signing and Authenticating REST Requests (AWS Signature Version
2)".
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Mapping

from core.aws.sigv4 import SKEW_MAX_S, UNSIGNED_PAYLOAD
from proxy.s3.protocol import chunked
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import is_selector
from proxy.s3.sigv4 import (
    SECURITY_TOKEN,
    Message,
    ParsedSignature,
    Scope,
    Verified,
    basic_time,
    iso_time,
    parse_http_date,
    parse_time,
)

_PREFIX = b"AWS "
_COVERED = frozenset(
    {
        "accelerate", "acl", "analytics", "cors", "defaultObjectAcl", "delete", "inventory",
        "lifecycle", "location", "logging", "metrics", "notification", "object-lock", "partNumber",
        "policy", "replication", "requestPayment", "response-cache-control",
        "response-content-disposition", "response-content-encoding", "response-content-language",
        "response-content-type", "response-expires", "restore", "select", "select-type",
        "storageClass", "tagging", "torrent", "uploadId", "uploads", "versionId", "versioning",
        "versions", "website",
    }
)  # fmt: skip
_UNSIGNED_READ_SELECTORS = frozenset(
    {"list-type", "attributes", "encryption", "publicAccessBlock", "policyStatus"}
)


def is_used(message: Message) -> bool:
    """Return True if the request is signed with Signature Version 2."""
    authorization = message.headers.get(b"authorization")
    if authorization:
        return authorization.startswith(_PREFIX)
    return any(name == "AWSAccessKeyId" for name, _ in message.pairs)


def access_key_of(message: Message) -> str:
    """Return the unverified access key that a request names, or "" if there is none."""
    authorization = message.headers.get(b"authorization")
    if authorization:
        return authorization[len(_PREFIX) :].decode("latin-1").partition(":")[0].strip()
    return dict(reversed(message.pairs)).get("AWSAccessKeyId", "")


def verify(message: Message, *, bucket: str, secret: str | None, now_s: int) -> Verified:
    """Verify a request's signature, raising S3Error if it is invalid.

    `bucket` comes from the Host header, and is empty in path style. `secret` is the access key's
    secret, or None if the key is unknown.
    """
    authorization = message.headers.get(b"authorization")
    if authorization:
        access_key, signature = _parse_header(authorization)
        date, seconds = _date(message.headers)
        if abs(now_s - seconds) > SKEW_MAX_S:
            raise S3Error(
                "RequestTimeTooSkewed",
                fields=(
                    ("RequestTime", iso_time(seconds)),
                    ("ServerTime", iso_time(now_s)),
                    ("MaxAllowedSkewMilliseconds", str(SKEW_MAX_S * 1000)),
                ),
            )
    else:
        access_key, signature, date, seconds = _parse_query(message, now_s)
    to_sign = string_to_sign(message, date, bucket)
    key = (secret or "unknown").encode()
    is_valid = _matches(key, to_sign, signature)
    if not is_valid and not bucket and "/" not in message.path[1:]:
        # For a bucket-only path, many clients sign a trailing slash that they do not send.
        slashed = message._replace(path=message.path + "/")
        is_valid = _matches(key, string_to_sign(slashed, date, bucket), signature)
    if secret is None:
        raise S3Error("InvalidAccessKeyId", fields=(("AWSAccessKeyId", access_key),))
    if not is_valid:
        raise _mismatch(access_key, to_sign, signature)
    _check_coverage(message)
    scope = Scope(access_key, "", "", "s3", frozenset(), b"")
    return Verified(
        ParsedSignature(scope, basic_time(seconds), signature, _payload(message.headers)), b""
    )


def _matches(key: bytes, to_sign: bytes, signature: str) -> bool:
    """Compare a signature with the expected one in constant time."""
    expected = base64.b64encode(hmac.digest(key, to_sign, "sha1"))
    return hmac.compare_digest(expected, signature.encode("utf-8", "replace"))


def _parse_header(authorization: bytes) -> tuple[str, str]:
    access_key, colon, signature = authorization[len(_PREFIX) :].decode("latin-1").partition(":")
    if not colon or not access_key.strip() or not signature.strip():
        raise S3Error(
            "InvalidArgument",
            "AWS authorization header is invalid.  Expected AwsAccessKeyId:signature",
            fields=(("ArgumentName", "Authorization"),),
        )
    return access_key.strip(), signature.strip()


def _parse_query(message: Message, now_s: int) -> tuple[str, str, bytes, int]:
    """Return the key, the signature, and Expires as bytes and as a number.

    Raise AccessDenied if they are missing, invalid or expired.
    """
    fields = dict(reversed(message.pairs))
    access_key, signature = fields.get("AWSAccessKeyId"), fields.get("Signature")
    expires = fields.get("Expires", "")
    if not access_key or not signature or not expires:
        raise S3Error(
            "AccessDenied",
            "Query-string authentication requires the Signature, Expires and AWSAccessKeyId "
            "parameters",
        )
    if not (expires.isascii() and expires.isdigit() and len(expires) <= 11):
        raise S3Error("AccessDenied", f"Invalid date (should be seconds since epoch): {expires}")
    seconds = int(expires)
    if now_s >= seconds:
        raise S3Error(
            "AccessDenied",
            "Request has expired",
            fields=(("Expires", iso_time(seconds)), ("ServerTime", iso_time(now_s))),
        )
    return access_key, signature, expires.encode(), seconds


def _date(headers: Mapping[bytes, bytes]) -> tuple[bytes, int]:
    """Return the Date line of the string to sign, and the request time.

    The line is empty if x-amz-date is present.
    """
    stamp = headers.get(b"x-amz-date")
    text = (stamp or headers.get(b"date", b"")).decode("latin-1")
    seconds = parse_time(text)
    if seconds is None:
        seconds = parse_http_date(text)
    if seconds is None:
        raise S3Error(
            "AccessDenied", "AWS authentication requires a valid Date or x-amz-date header"
        )
    return (b"" if stamp is not None else headers[b"date"]), seconds


def string_to_sign(message: Message, date: bytes, bucket: str) -> bytes:
    """Return the string to sign. `date` is the Date header or the Expires parameter."""
    headers = message.headers
    lines = [message.method.encode(), headers.get(b"content-md5", b"").strip()]
    lines += [headers.get(b"content-type", b"").strip(), date.strip()]
    amz = {name: value for name, value in headers.items() if name.startswith(b"x-amz-")}
    # A presigned URL carries the token as a query parameter.
    if SECURITY_TOKEN not in amz and message.token:
        amz[SECURITY_TOKEN] = message.token.encode("latin-1", "replace")
    lines += [name + b":" + amz[name].strip() for name in sorted(amz)]
    resource = message.path.encode("latin-1", "replace")
    if bucket:
        resource = b"/" + bucket.encode() + resource
    covered = sorted((name, value) for name, value in message.pairs if name in _COVERED)
    if covered:
        parts = [f"{name}={value}" if value else name for name, value in covered]
        resource += b"?" + "&".join(parts).encode("utf-8", "surrogateescape")
    lines.append(resource)
    return b"\n".join(lines)


def _check_coverage(message: Message) -> None:
    """Reject query parameters that select an operation but are not covered by the signature.

    Signature Version 2 signs only a fixed list of parameters. Those in `_UNSIGNED_READ_SELECTORS`
    are allowed for GET and HEAD. Any other raises InvalidRequest.
    """
    for name, value in message.pairs:
        if (is_selector(name) or not value) and name not in _COVERED | _UNSIGNED_READ_SELECTORS:
            raise S3Error(
                "InvalidRequest", f"The parameter {name} requires AWS Signature Version 4."
            )
        if name in _UNSIGNED_READ_SELECTORS and message.method not in {"GET", "HEAD"}:
            raise S3Error(
                "InvalidRequest", f"The parameter {name} requires AWS Signature Version 4."
            )


def _payload(headers: Mapping[bytes, bytes]) -> str:
    header_value = headers.get(b"x-amz-content-sha256")
    mode = UNSIGNED_PAYLOAD if header_value is None else header_value.decode("latin-1")
    if mode in {chunked.SIGNED, chunked.SIGNED_TRAILER}:
        raise S3Error("InvalidRequest", "Signed chunks require AWS Signature Version 4.")
    return mode


def _mismatch(access_key: str, to_sign: bytes, signature: str) -> S3Error:
    return S3Error(
        "SignatureDoesNotMatch",
        fields=(
            ("AWSAccessKeyId", access_key),
            ("StringToSign", to_sign.decode("latin-1")),
            ("SignatureProvided", signature),
            ("StringToSignBytes", to_sign.hex(" ")),
        ),
    )
