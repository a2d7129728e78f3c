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
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple
from urllib.parse import quote

from core.aws import sigv4
from core.aws.sigv4 import ALGORITHM, SKEW_MAX_S
from core.errors import Refused


class SignedRequest(NamedTuple):
    """A service's description of a signed request.

    `rest_query` has the query fields of a REST request, which may repeat and replace `params`.
    """

    access: str
    signature: str
    host: str
    verb: str
    path: str
    params: Mapping[str, str]
    headers: Mapping[str, str]
    body_hash: str
    rest_query: Sequence[tuple[str, str]] | None = None


def verify(request: SignedRequest, secret: str, now_s: int) -> None:
    """Verify a request's signature and timestamp.

    Raises:
        Refused: With code BadSignature, if either is invalid.
    """
    if _is_v4(request):
        _verify_v4(request, secret, now_s)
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


def _is_v4(request: SignedRequest) -> bool:
    authorization = _lower(request.headers).get("authorization", "")
    return authorization.startswith(ALGORITHM) or request.params.get("X-Amz-Algorithm") == ALGORITHM


def _lower(headers: Mapping[str, str]) -> dict[str, str]:
    return {name.lower().strip(): value.strip() for name, value in headers.items()}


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


def _verify_v4(request: SignedRequest, secret: str, now_s: int) -> None:
    headers = _lower(request.headers)
    authorization = headers.get("authorization")
    if authorization is not None:
        fields = authorization_fields(authorization)
        stamp = headers.get("x-amz-date", "")
        params = dict(request.params)
    else:
        names = ("Credential", "SignedHeaders", "Signature")
        fields = {name: request.params.get(f"X-Amz-{name}", "") for name in names}
        stamp = request.params.get("X-Amz-Date", "")
        params = {name: v for name, v in request.params.items() if name != "X-Amz-Signature"}
    parts = fields.get("Credential", "").split("/")
    if len(parts) != 5 or parts[4] != "aws4_request" or parts[0] != request.access:
        raise invalid_signature("the credential scope is malformed")
    _, date, region, service, _ = parts
    if service == "s3":
        raise invalid_signature("a signature scoped to S3 is not valid for this service")
    if not stamp.startswith(date) or len(date) != 8:
        raise invalid_signature("the signature's date does not match its credential scope")
    _check_time(stamp, "%Y%m%dT%H%M%SZ", now_s)
    signed = [name for name in fields.get("SignedHeaders", "").split(";") if name]
    if "host" not in signed or any(name not in headers for name in signed):
        raise invalid_signature(
            "the signed headers omit the host header, or a signed header is missing"
        )
    verb = request.verb.upper()
    path, query = request.path, "" if verb == "POST" else sigv4.canonical_query(params.items())
    if request.rest_query is not None:  # Clients encode the encoded path again, except for S3.
        path, query = quote(path, errors="replace"), sigv4.canonical_query(request.rest_query)
    canonical = sigv4.canonical_request(
        verb,
        path.encode(),
        query,
        {name.encode(): headers[name].encode() for name in signed},
        ";".join(signed).encode(),
        request.body_hash,
    )
    to_sign = sigv4.string_to_sign(canonical, stamp, "/".join(parts[1:]))
    expected = sigv4.sign(sigv4.signing_key(secret, date, region, service), to_sign)
    _compare(expected, fields.get("Signature", ""))
    _compare(expected, request.signature)


def authorization_fields(header: str) -> dict[str, str]:
    """Return the fields of a SigV4 `Authorization` header, such as "Credential"."""
    parts = [part.strip().partition("=") for part in header[len(ALGORITHM) :].split(",")]
    return {name: value for name, _, value in parts}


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
