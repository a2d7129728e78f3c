"""Verification of Signature Version 4 for every AWS API except S3. Pure.

A caller runs `parse` and `check`, looks up the access key, and then runs `verify`. Each function
raises Refused with the code `INCOMPLETE` or `MISMATCH`. Header names are in lower case.

Reference: IAM User Guide, "Create a signed AWS API request".
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import lru_cache
from typing import NamedTuple

from core.aws import sigv4
from core.errors import Refused

INCOMPLETE, MISMATCH = "IncompleteSignature", "SignatureDoesNotMatch"
EXPIRES_S_MAX = 7 * 86_400
_TIMESTAMP = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_SECONDS = re.compile(r"[0-9]{1,6}")
_SCOPE_CHARS_MAX = 512


class Signature(NamedTuple):
    """The signature fields of a request. Only a presigned request has `expires`."""

    access_key: str
    scope: str
    signed_headers: str
    value: str
    timestamp: str
    session_token: str
    expires: str | None = None


def parse(headers: Mapping[bytes, bytes], query: Mapping[str, str]) -> Signature | None:
    """Return the signature in the headers or the query, or None if neither has version 4."""
    names = ("Credential", "SignedHeaders", "Signature")
    header, expires = headers.get(b"authorization", b"").decode("latin-1"), None
    if header.startswith(sigv4.ALGORITHM):
        parts = header.removeprefix(sigv4.ALGORITHM).split(",")
        fields = dict(part.strip().partition("=")[::2] for part in parts)
        values = [fields.get(name, "") for name in names]
        separate = (b"x-amz-date", b"x-amz-security-token")
        values += [headers.get(name, b"").decode("latin-1") for name in separate]
    elif query.get("X-Amz-Algorithm") == sigv4.ALGORITHM:
        values = [query.get(f"X-Amz-{name}", "") for name in (*names, "Date", "Security-Token")]
        expires = query.get("X-Amz-Expires", "900")
    else:
        return None
    access_key, _, scope = values[0].partition("/")
    return Signature(access_key, scope, *values[1:])._replace(expires=expires)


def check(
    signed: Signature, headers: Mapping[bytes, bytes], service: str | None, now_s: int
) -> None:
    """Check the scope, the age and the signed headers. A `service` of None accepts all but S3."""
    parts = signed.scope.split("/")
    if len(parts) != 4 or parts[3] != "aws4_request" or len(signed.scope) > _SCOPE_CHARS_MAX:
        text = "Credential must have exactly 5 slash-delimited elements"
        raise _incomplete(f"{text}, e.g. keyid/date/region/service/term.")
    if service not in {None, parts[2]}:
        raise _mismatch(f"Credential should be scoped to correct service: '{service}'.")
    if parts[2] == "s3":
        raise _mismatch("A signature scoped to S3 is not valid for this service.")
    if not _TIMESTAMP.fullmatch(signed.timestamp):
        raise _incomplete("The request requires an 'X-Amz-Date' in ISO-8601 basic format.")
    if parts[0] != signed.timestamp[:8]:
        raise _mismatch("Date in Credential scope does not match YYYYMMDD from 'X-Amz-Date'.")
    _check_time(signed, now_s)
    names = signed.signed_headers.split(";")
    for name in ("host", "x-amz-target") if b"x-amz-target" in headers else ("host",):
        if name not in names:
            raise _incomplete(f"'{name}' must be a 'SignedHeader' in the AWS Authorization.")
    if any(name.lower().encode() not in headers for name in names):
        raise _mismatch("A header that the signature names is missing from the request.")


def verify(
    signed: Signature,
    secret: str,
    method: str,
    path: str,
    query: Iterable[tuple[str, str]],
    headers: Mapping[bytes, bytes],
    body_hash: str,
) -> None:
    """Compare a checked signature with the expected one. `path` is canonical, `query` decoded."""
    unsigned = None if signed.expires is None else "X-Amz-Signature"
    encoded = sigv4.canonical_query(pair for pair in query if pair[0] != unsigned)
    names = signed.signed_headers.encode()
    canonical = sigv4.canonical_request(method, path.encode(), encoded, headers, names, body_hash)
    expected = _signer(secret, signed.timestamp, signed.scope).sign(canonical)
    if not hmac.compare_digest(expected, signed.value.encode("utf-8", "replace")):
        raise _mismatch(
            "The request signature we calculated does not match the signature you provided. "
            "Check your AWS Secret Access Key and signing method. Consult the service "
            "documentation for details."
        )


def _check_time(signature: Signature, now_s: int) -> None:
    try:
        age_s = now_s - datetime.fromisoformat(signature.timestamp).timestamp()
    except ValueError:
        raise _incomplete("'X-Amz-Date' is not a valid date.") from None
    lifetime_s = sigv4.SKEW_MAX_S
    if signature.expires is not None:
        if not _SECONDS.fullmatch(signature.expires) or int(signature.expires) > EXPIRES_S_MAX:
            raise _incomplete(f"'X-Amz-Expires' must be at most {EXPIRES_S_MAX} seconds.")
        lifetime_s = int(signature.expires)
    if age_s > lifetime_s:
        raise _mismatch(f"Signature expired: {signature.timestamp} is too far in the past.")
    if age_s < -sigv4.SKEW_MAX_S:
        raise _mismatch(f"Signature not yet current: {signature.timestamp} is in the future.")


@lru_cache(maxsize=256)
def _signer(secret: str, timestamp: str, scope: str) -> sigv4.RequestSigner:
    date, region, service, _ = scope.split("/")
    return sigv4.RequestSigner(sigv4.signing_key(secret, date, region, service), timestamp, scope)


def _incomplete(message: str) -> Refused:
    return Refused(INCOMPLETE, message)


def _mismatch(message: str) -> Refused:
    return Refused(MISMATCH, message)
