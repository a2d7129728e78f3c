"""Verification of EC2 Query API signatures, versions 2 and 4. Pure.

The input is the request description that an EC2 endpoint sends to the identity service: verb, host,
path, params, headers and the body's SHA-256. Versions 0 and 1 are rejected, because they cover
neither path nor host.

References: AWS General Reference, "Signature Version 2" and "Signature Version 4".
"""

from __future__ import annotations

import base64
import hmac
from calendar import timegm
from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from core.aws import sigv4, verification
from core.aws.sigv4 import ALGORITHM, SKEW_MAX_S
from core.errors import Refused


class SignedRequest(NamedTuple):
    """A service's description of a signed request."""

    access: str
    signature: str
    host: str
    verb: str
    path: str
    params: Mapping[str, str]
    headers: Mapping[str, str]
    body_hash: str


def verify(request: SignedRequest, secret: str, now_s: int) -> None:
    """Verify a request's signature and timestamp.

    Raises:
        Refused: Either is invalid.
    """
    pairs, verb = request.headers.items(), request.verb.upper()
    headers = {
        name.lower().strip().encode(errors="replace"): value.strip().encode(errors="replace")
        for name, value in pairs
    }
    if (signed := verification.parse(headers, request.params)) is not None:
        # The signer receives a token, so a presigned request gets no longer lifetime.
        verification.check(signed._replace(expires=None), headers, None, now_s)
        query = () if verb == "POST" else request.params.items()
        verification.verify(signed, secret, verb, request.path, query, headers, request.body_hash)
        _compare(signed.access_key, request.access)
        _compare(signed.value, request.signature)
    elif request.params.get("SignatureVersion") == "2":
        _verify_v2(request, secret, now_s)
    else:
        raise invalid_signature("the signature version is not supported")


def invalid_signature(reason: str) -> Refused:
    """Return the error for an invalid signature."""
    return Refused("BadSignature", reason)


def _compare(expected: str, actual: str) -> None:
    if not hmac.compare_digest(expected.encode(), actual.encode("utf-8", "replace")):
        raise invalid_signature("the signature does not match")


def _check_time(text: str, form: str, now_s: int) -> None:
    try:
        seconds = timegm(datetime.strptime(text, form).timetuple())  # noqa: DTZ007 - UTC by definition
    except ValueError:
        raise invalid_signature("the signature timestamp is malformed") from None
    if abs(now_s - seconds) > SKEW_MAX_S:
        raise invalid_signature("the signature is too old or from the future")


def _verify_v2(request: SignedRequest, secret: str, now_s: int) -> None:
    params = {name: value for name, value in request.params.items() if name != "Signature"}
    stamp = params.get("Timestamp", "").partition(".")[0].rstrip("Z")
    _check_time(stamp, "%Y-%m-%dT%H:%M:%S", now_s)
    digest = {"HmacSHA256": "sha256", "HmacSHA1": "sha1"}.get(
        params.setdefault("SignatureMethod", "HmacSHA256")
    )
    if digest is None:
        raise invalid_signature("the signature method is not supported")
    query, matches = sigv4.canonical_query(params.items()), []
    for host in dict.fromkeys((request.host, request.host.rpartition(":")[0])):
        # Some clients sign the host without its port.
        if host:
            text = f"{request.verb}\n{host}\n{request.path}\n{query}"
            mac = hmac.digest(secret.encode(), text.encode(), digest)
            matches.append(base64.b64encode(mac).decode())
    for expected in matches[1:]:
        if hmac.compare_digest(expected.encode(), request.signature.encode("utf-8", "replace")):
            return
    _compare(matches[0] if matches else "", request.signature)


def verify_s3(string_to_sign: bytes, signature: str, secret: str) -> None:
    """Verify an S3 signature, version 2 (SHA-1) or 4, over a given string to sign.

    Only the HMAC is checked here, so the caller must validate the request itself.

    Raises:
        Refused: With code BadSignature, if the signature does not match.
    """
    if not string_to_sign.startswith(b"AWS4"):
        mac = hmac.digest(secret.encode(), string_to_sign, "sha1")
        _compare(base64.b64encode(mac).decode(), signature)
        return
    lines = string_to_sign.split(b"\n")
    scope = lines[2].split(b"/") if len(lines) == 4 and lines[0] == ALGORITHM.encode() else []
    if len(scope) != 4 or scope[3] != b"aws4_request" or scope[2] not in {b"s3", b"iam", b"sts"}:
        raise invalid_signature("the string to sign is malformed")
    date, region, service = (part.decode("utf-8", "replace") for part in scope[:3])
    key = sigv4.signing_key(secret, date, region, service)
    _compare(sigv4.sign(key, string_to_sign), signature)
