"""Signing of S3 requests with AWS Signature Version 4. Pure.

Backups, the console and the load generator use it, for signed headers and presigned URLs.
A URL that must outlive the seven days of version 4 is signed with version 2.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import urlencode

from core.aws import sigv4
from core.aws.sigv4 import ALGORITHM

# Query parameter that lets pages of this origin use the URL, regardless of the bucket's CORS rules.
FOR_ORIGIN = "x-for-origin"


class Account(NamedTuple):
    """The credentials and region used for signing."""

    access_key: str
    secret_key: str
    region: str
    service: str = "s3"


def path_of(bucket: str, key: str) -> str:
    """Return the canonical path of an object, or of the bucket if `key` is empty."""
    return sigv4.encode_path(f"/{bucket}/{key}" if key else f"/{bucket}")


def authorization(
    account: Account, method: str, path: str, query: str, headers: Mapping[str, str]
) -> str:
    """Return the `Authorization` header that signs a request with all of its `headers`.

    `path` and `query` must be canonical. `headers` has lower-case names, and must include `host`,
    `x-amz-content-sha256` and `x-amz-date`.
    """
    timestamp, names = headers["x-amz-date"], ";".join(sorted(headers))
    encoded = {name.encode(): value.encode() for name, value in headers.items()}
    canonical = sigv4.canonical_request(
        method, path.encode(), query, encoded, names.encode(), headers["x-amz-content-sha256"]
    )
    return (
        f"{ALGORITHM} Credential={account.access_key}/{_scope(account, timestamp)}, "
        f"SignedHeaders={names}, "
        f"Signature={_sign(account, timestamp, canonical)}"
    )


def headers_for(
    account: Account, method: str, host: str, path: str, *, query: str, body: bytes, now_us: int
) -> dict[str, str]:
    """Return the headers that authenticate a request as the account."""
    headers = {
        "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
        "x-amz-date": timestamp_of(now_us),
    }
    signed = authorization(account, method, path, query, {"host": host, **headers})
    return {**headers, "Authorization": signed}


def signed_url(
    account: Account,
    method: str,
    site: str,
    path: str,
    *,
    query: dict[str, str],
    life_s: int,
    now_us: int,
) -> str:
    """Return a presigned URL for one request, valid for `life_s` seconds.

    `site` has the form SCHEME://HOST[:PORT].
    """
    timestamp = timestamp_of(now_us)
    parameters = query | {
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{account.access_key}/{_scope(account, timestamp)}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(life_s),
        "X-Amz-SignedHeaders": "host",
    }
    pairs = sigv4.canonical_query(parameters.items())
    scheme, _, host = site.partition("://")
    # Clients omit the default port.
    host = host.removesuffix(":443" if scheme == "https" else ":80")
    canonical = sigv4.canonical_request(
        method, path.encode(), pairs, {b"host": host.encode()}, b"host", sigv4.UNSIGNED_PAYLOAD
    )
    return f"{site}{path}?{pairs}&X-Amz-Signature={_sign(account, timestamp, canonical)}"


def signed_url_v2(account: Account, site: str, path: str, *, expires_s: int) -> str:
    """Return a GET URL with Signature Version 2, valid until `expires_s` seconds since 1970."""
    to_sign = f"GET\n\n\n{expires_s}\n{path}"
    signature = hmac.digest(account.secret_key.encode(), to_sign.encode(), "sha1")
    query = {
        "AWSAccessKeyId": account.access_key,
        "Expires": expires_s,
        "Signature": base64.b64encode(signature).decode(),
    }
    return f"{site}{path}?{urlencode(query)}"


def timestamp_of(now_us: int) -> str:
    """Return the value of `x-amz-date` for a time in microseconds since 1970."""
    return datetime.fromtimestamp(now_us // 1_000_000, UTC).strftime("%Y%m%dT%H%M%SZ")


def _scope(account: Account, timestamp: str) -> str:
    return f"{timestamp[:8]}/{account.region}/{account.service}/aws4_request"


_signing_key = lru_cache(maxsize=16)(sigv4.signing_key)


def _sign(account: Account, timestamp: str, canonical: bytes) -> str:
    key = _signing_key(account.secret_key, timestamp[:8], account.region, account.service)
    return sigv4.sign(key, sigv4.string_to_sign(canonical, timestamp, _scope(account, timestamp)))
