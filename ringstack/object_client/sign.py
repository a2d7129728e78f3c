"""Client-side AWS Signature Version 4 for the load generator. Pure.

It supports only header signing for one region and service. `x-amz-content-sha256` is the body's
hash or UNSIGNED-PAYLOAD. The signing key is derived once a day, so a request costs two SHA-256
hashes and one HMAC.

Reference: Amazon S3 API, "Authenticating Requests (AWS Signature Version 4)".
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

from core.aws.s3_signature import Account, authorization

EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()


class Signer:
    """A builder of signed request headers for one endpoint and key pair."""

    def __init__(self, host: str, access_key: str, secret_key: str, *, region: str) -> None:
        self._host = host
        self._account = Account(access_key, secret_key, region)

    def fields(
        self,
        method: str,
        path: str,
        *,
        timestamp: str,
        payload_hash: str,
        query: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> dict[str, str]:
        """Return all headers of a signed request, with lower-case names.

        `path` and `query` must be encoded, and `timestamp` is `YYYYMMDDTHHMMSSZ`. Any extra
        `headers` are signed too.
        """
        fields = {
            "host": self._host,
            "x-amz-content-sha256": payload_hash,
            "x-amz-date": timestamp,
        }
        if headers:
            fields.update({name.lower(): value for name, value in headers.items()})
        fields["authorization"] = authorization(self._account, method, path, query, fields)
        return fields

    def head(self, method: str, path: str, *, query: str = "", **rest: Any) -> bytes:
        """Return the request line and signed headers, without the final empty line."""
        fields = self.fields(method, path, query=query, **rest)
        target = f"{path}?{query}" if query else path
        sent = "\r\n".join([f"{name}: {value}" for name, value in fields.items()])
        return f"{method} {target} HTTP/1.1\r\n{sent}".encode()
