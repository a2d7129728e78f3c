"""Tests of the EC2 and S3 signature verification that services request."""

from __future__ import annotations

import base64
import hashlib
import hmac
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, unquote

import pytest
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.services.identity_harness import IdentityHarness

HOST = "ec2.cloud.test:8773"
ACCESS, SECRET = "ROOT" * 5, "root-secret"


def signed_v4(
    harness: IdentityHarness, *, service: str = "ec2", query: bool = False
) -> dict[str, Any]:
    """Sign a request with botocore and describe it as an EC2 endpoint would."""
    del harness
    request = AWSRequest("GET", f"http://{HOST}/", params={"Action": "DescribeInstances"})
    signer_class = SigV4QueryAuth if query else SigV4Auth
    options = {"expires": 300} if query else {}
    signer_class(Credentials(ACCESS, SECRET), service, "us-east-1", **options).add_auth(request)
    prepared = request.prepare()
    params = dict(
        pair.split("=", 1) for pair in (prepared.url.partition("?")[2] or "").split("&") if pair
    )

    params = {name: unquote(value) for name, value in params.items()}
    headers = {name: str(value) for name, value in prepared.headers.items()}
    headers.setdefault("Host", HOST)
    signature = (
        params.get("X-Amz-Signature") or headers["Authorization"].rpartition("Signature=")[2]
    )
    return {
        "access": ACCESS,
        "signature": signature,
        "host": HOST,
        "verb": "GET",
        "path": "/",
        "params": params,
        "headers": headers,
        "body_hash": hashlib.sha256(b"").hexdigest(),
    }


def signed_v2() -> dict[str, Any]:
    params = {
        "Action": "DescribeInstances",
        "AWSAccessKeyId": ACCESS,
        "SignatureVersion": "2",
        "SignatureMethod": "HmacSHA256",
        "Timestamp": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
    }

    query = "&".join(f"{n}={quote(params[n], safe='-_.~')}" for n in sorted(params))
    text = f"GET\n{HOST}\n/\n{query}".encode()
    signature = base64.b64encode(hmac.digest(SECRET.encode(), text, "sha256")).decode()
    return {
        "access": ACCESS,
        "signature": signature,
        "host": HOST,
        "verb": "GET",
        "path": "/",
        "params": {**params, "Signature": signature},
        "headers": {},
        "body_hash": "",
    }


@pytest.mark.parametrize("query", [False, True])
def test_version_4_signature_is_accepted(harness: IdentityHarness, query: bool) -> None:
    """The signature may be in the header or in the query string."""
    body = {"ec2Credentials": signed_v4(harness, query=query)}
    reply = harness.admin("POST", "/v3/ec2tokens", body)
    assert reply.status == 200, reply
    assert reply.body["token"]["user"]["name"] == "admin"
    token = reply.headers["x-subject-token"]
    assert harness.call("GET", "/v3/auth/catalog", token=token).status == 200


def test_version_2_hmac_sha256_signature_is_accepted(harness: IdentityHarness) -> None:
    assert harness.admin("POST", "/v3/ec2tokens", {"ec2Credentials": signed_v2()}).status == 200


def test_signature_verification_requires_authorization(harness: IdentityHarness) -> None:
    """CVE-2025-65073: anonymous callers get 401 and ordinary users get 403."""
    for path in ("/v3/ec2tokens", "/v3/s3tokens"):
        body = {"ec2Credentials": signed_v4(harness)}
        assert harness.call("POST", path, body).status == 401
        assert harness.demo("POST", "/v3/ec2tokens", body).status == 403


def test_tampered_request_returns_401(harness: IdentityHarness) -> None:
    """Changing the path, verb, parameters, key, date, headers or body hash fails."""
    good = signed_v4(harness)
    for change in (
        {"path": "/other"},
        {"verb": "PUT"},
        {"params": {**good["params"], "Action": "TerminateInstances"}},
        {"access": "nobody"},
        {"signature": "0" * 64},
        {"headers": {**good["headers"], "X-Amz-Date": "20200101T000000Z"}},
        {"headers": {}},
        {"body_hash": ""},
    ):
        body = {"ec2Credentials": {**good, **change}}
        assert harness.admin("POST", "/v3/ec2tokens", body).status == 401, change


def test_s3_signature_is_rejected_by_ec2tokens(harness: IdentityHarness) -> None:
    """A presigned S3 URL must not be exchangeable for a token."""
    for query in (False, True):
        body = {"ec2Credentials": signed_v4(harness, service="s3", query=query)}
        assert harness.admin("POST", "/v3/ec2tokens", body).status == 401


def test_s3tokens_verifies_signature_without_issuing_token(harness: IdentityHarness) -> None:
    """Both version 2 and version 4 signatures are covered."""
    v2_text = b"GET\n\n\nSun, 22 Nov 2026 12:00:00 GMT\n/bucket/key"
    v2_signature = base64.b64encode(hmac.digest(SECRET.encode(), v2_text, "sha1")).decode()
    scope = b"20261122/us-east-1/s3/aws4_request"
    v4_text = b"AWS4-HMAC-SHA256\n20261122T120000Z\n" + scope + b"\n" + b"0" * 64
    key = b"AWS4" + SECRET.encode()
    for part in scope.split(b"/"):
        key = hmac.digest(key, part, "sha256")
    for text, signature in (
        (v2_text, v2_signature),
        (v4_text, hmac.digest(key, v4_text, "sha256").hex()),
    ):
        credentials = {
            "access": ACCESS,
            "token": base64.urlsafe_b64encode(text).decode(),
            "signature": signature,
        }
        reply = harness.admin("POST", "/v3/s3tokens", {"credentials": credentials})
        assert reply.status == 200
        assert reply.body["token"]["project"]["name"] == "admin"
        assert "x-subject-token" not in reply.headers
        wrong = {**credentials, "signature": signature[:-2] + "00"}
        assert harness.admin("POST", "/v3/s3tokens", {"credentials": wrong}).status == 401


def test_ec2_token_cannot_be_rescoped(harness: IdentityHarness) -> None:
    """An EC2 key belongs to one project and must not gain a wider scope."""
    reply = harness.admin("POST", "/v3/ec2tokens", {"ec2Credentials": signed_v4(harness)})
    token = reply.headers["x-subject-token"]
    for scope in ({"system": {"all": True}}, {"domain": {"id": "default"}}, "unscoped"):
        auth = {"identity": {"methods": ["token"], "token": {"id": token}}, "scope": scope}
        assert harness.call("POST", "/v3/auth/tokens", {"auth": auth}).status == 403
