"""Signed forms for S3 POST uploads."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from datetime import UTC, datetime, timedelta

from tests.unit.proxy.s3.signer import ACCESS_KEY, NONE, SECRET_KEY, UNSIGNED

BOUNDARY = "----form-boundary-7"
FORM_CONTENT_TYPE = f"multipart/form-data; boundary={BOUNDARY}"


def encode_form(
    fields, file=b"content", *, filename="name.txt", tail=(), boundary=BOUNDARY
) -> bytes:
    parts = []
    for name, value in fields:
        data = value if isinstance(value, bytes) else value.encode()
        parts.append(
            f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n'.encode()
            + data
            + b"\r\n"
        )
    if file is not None:
        parts.append(
            (
                f'--{boundary}\r\nContent-Disposition: form-data; name="file"; '
                f'filename="{filename}"\r\nContent-Type: text/plain\r\n\r\n'
            ).encode()
            + file
            + b"\r\n"
        )
    for name, value in tail:
        parts.append(
            (
                f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
            ).encode()
        )
    return b"".join(parts) + f"--{boundary}--\r\n".encode()


def signed_fields(
    conditions,
    fields,
    *,
    expires=300,
    secret=SECRET_KEY,
    version=4,
    document=None,
    region="us-east-1",
):
    """Return form fields with a signed policy for these conditions."""
    now = datetime.now(UTC)
    stamp = now.strftime("%Y%m%dT%H%M%SZ")
    credential = f"{ACCESS_KEY}/{stamp[:8]}/{region}/s3/aws4_request"
    extra = {}
    if version == 4:
        extra = {
            "x-amz-algorithm": "AWS4-HMAC-SHA256",
            "x-amz-credential": credential,
            "x-amz-date": stamp,
        }
    if document is None:
        document = {
            "expiration": (now + timedelta(seconds=expires)).strftime("%Y-%m-%dT%H:%M:%S.000Z"),
            "conditions": [*conditions, *({name: value} for name, value in extra.items())],
        }
    text = document if isinstance(document, str) else json.dumps(document)
    policy = base64.b64encode(text.encode()).decode()
    if version == 2:
        digest = hmac.new(secret.encode(), policy.encode(), hashlib.sha1).digest()
        extra = {"AWSAccessKeyId": ACCESS_KEY, "signature": base64.b64encode(digest).decode()}
    else:
        key = ("AWS4" + secret).encode()
        for part in (stamp[:8], region, "s3", "aws4_request"):
            key = hmac.new(key, part.encode(), hashlib.sha256).digest()
        extra["x-amz-signature"] = hmac.new(key, policy.encode(), hashlib.sha256).hexdigest()
    return [*fields, *extra.items(), ("policy", policy)]


def post_form(harness, bucket, body, content_type=FORM_CONTENT_TYPE):
    wire = harness.signer.sign(
        "POST",
        f"/{bucket}",
        headers={"content-type": content_type},
        body=body,
        mode=UNSIGNED,
        place=NONE,
    )
    del wire.headers["x-amz-content-sha256"]
    return harness.send(wire)


def outcome(response) -> tuple[int, str]:
    return response.status, response.code
