"""Signing of S3 requests with AWS Signature Version 4. Pure.

It covers the needs of backups and the console: signed headers with the body's SHA-256, and
presigned URLs. Queries are limited to sorted name and value pairs. Reference: AWS General
Reference, "Signature Version 4".
"""

from __future__ import annotations

import hashlib
import hmac
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote

ALGORITHM = "AWS4-HMAC-SHA256"
SIGNED_HEADERS = "host;x-amz-content-sha256;x-amz-date"
# Query parameter that lets pages of this origin use the URL, regardless of the bucket's CORS rules.
FOR_ORIGIN = "x-for-origin"


class Account(NamedTuple):
    """The credentials and region used for signing."""

    access_key: str
    secret_key: str
    region: str


def path_of(bucket: str, key: str) -> str:
    """Return the canonical path of an object, or of the bucket if `key` is empty."""
    return "/" + quote(f"{bucket}/{key}" if key else bucket, safe="/-._~")


def query_of(pairs: dict[str, str]) -> str:
    """Return the canonical query string, which is both sent and signed."""
    return "&".join(
        f"{quote(name, safe='-._~')}={quote(value, safe='-._~')}"
        for name, value in sorted(pairs.items())
    )


def headers_for(
    account: Account, method: str, host: str, path: str, *, query: str, body: bytes, now_us: int
) -> dict[str, str]:
    """Return the headers that authenticate a request as the account."""
    timestamp, scope = _scope_of(account, now_us)
    digest = hashlib.sha256(body).hexdigest()
    lines = f"host:{host}\nx-amz-content-sha256:{digest}\nx-amz-date:{timestamp}\n"
    canonical = f"{method}\n{path}\n{query}\n{lines}\n{SIGNED_HEADERS}\n{digest}"
    signature = _sign(account, timestamp, scope, canonical)
    credential = f"Credential={account.access_key}/{scope}"
    return {
        "x-amz-content-sha256": digest,
        "x-amz-date": timestamp,
        "Authorization": (
            f"{ALGORITHM} {credential}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}"
        ),
    }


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
    timestamp, scope = _scope_of(account, now_us)
    pairs = query_of(
        query
        | {
            "X-Amz-Algorithm": ALGORITHM,
            "X-Amz-Credential": f"{account.access_key}/{scope}",
            "X-Amz-Date": timestamp,
            "X-Amz-Expires": str(life_s),
            "X-Amz-SignedHeaders": "host",
        }
    )
    scheme, _, host = site.partition("://")
    # Clients omit the default port.
    host = host.removesuffix(":443" if scheme == "https" else ":80")
    canonical = f"{method}\n{path}\n{pairs}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD"
    signature = _sign(account, timestamp, scope, canonical)
    return f"{site}{path}?{pairs}&X-Amz-Signature={signature}"


def _scope_of(account: Account, now_us: int) -> tuple[str, str]:
    """Return the signature's timestamp and credential scope."""
    timestamp = datetime.fromtimestamp(now_us // 1_000_000, UTC).strftime("%Y%m%dT%H%M%SZ")
    return timestamp, f"{timestamp[:8]}/{account.region}/s3/aws4_request"


def _sign(account: Account, timestamp: str, scope: str, canonical: str) -> str:
    hashed = hashlib.sha256(canonical.encode()).hexdigest()
    key = f"AWS4{account.secret_key}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return hmac.digest(key, f"{ALGORITHM}\n{timestamp}\n{scope}\n{hashed}".encode(), "sha256").hex()
