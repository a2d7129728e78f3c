"""Tests that anonymous clients and other accounts cannot probe or misuse buckets."""

from __future__ import annotations

import base64
import hashlib
import json

import pytest

from core.aws.caller import AccessKey, Identity
from core.aws.s3_signature import FOR_ORIGIN
from tests.unit.proxy.s3.signer import NONE, UNSIGNED, Signer


@pytest.fixture(scope="module")
def eve(harness):
    """Return a signer for a user of another account."""
    harness.front._authenticator.keys["KEYEVE"] = AccessKey("secret", Identity("eve", "AUTH_eve"))
    harness.run(harness.store.create_container("AUTH_eve", "eves", policy=None, change={}))
    return Signer(harness.host, access_key="KEYEVE", secret="secret")


def send_anonymous(harness, path, query=(), host=None, method="GET"):
    """Send an anonymous request."""
    wire = harness.signer.sign(method, path, list(query), mode=UNSIGNED, place=NONE)
    del wire.headers["x-amz-content-sha256"]
    if host:
        wire.headers["host"] = host
    return harness.send(wire)


def test_container_existence_is_not_revealed_to_outsiders(harness, eve):
    """Existing and missing containers give the same response for every request type."""
    harness.run(harness.store.create_container("AUTH_victim", "there", policy=None, change={}))
    for name in ("victim:there", "victim:none"):
        source = {"x-amz-copy-source": f"{name}/k"}
        responses = [
            send_anonymous(harness, f"/{name}"),
            send_anonymous(harness, f"/{name}/k"),
            harness.call("GET", f"/{name}", signer=eve),
            harness.call("GET", f"/{name}/k", signer=eve),
            harness.call("PUT", "/eves/k", headers=source, signer=eve),
        ]
        assert {response.code for response in responses} == {"AccessDenied"}, responses
        body = b"<Delete><Object><Key>k</Key></Object></Delete>"
        md5_header = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
        batch_response = harness.call("POST", f"/{name}", ["delete"], md5_header, body, signer=eve)
        assert (batch_response.status, b"<Code>AccessDenied</Code>" in batch_response.body) == (
            200,
            True,
        )
        page = send_anonymous(harness, "/", host=f"{name}.s3-website.localhost")
        assert page.headers["x-amz-error-code"] == "NoSuchWebsiteConfiguration"
    assert harness.call("GET", "/admin:none").code == "NoSuchBucket"


def test_response_header_overrides_require_a_signature(harness, s3, bucket):
    """Otherwise the author of a link could choose how a browser interprets the object."""
    s3.put_object(
        Bucket=bucket, Key="k", Body=b"<script>", ContentType="text/plain", ACL="public-read"
    )
    assert send_anonymous(harness, f"/{bucket}/k").status == 200
    for name in ("type", "disposition", "encoding", "language"):
        response = send_anonymous(
            harness, f"/{bucket}/k", [(f"response-content-{name}", "text/html")]
        )
        assert response.code == "InvalidRequest"


def test_tag_count_requires_permission_to_read_tags(harness, s3, bucket):
    """This matches AWS behaviour."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=b", ACL="public-read")
    assert s3.head_object(Bucket=bucket, Key="k")["TagCount"] == 1
    for method in ("GET", "HEAD"):
        response = send_anonymous(harness, f"/{bucket}/k", method=method)
        assert (response.status, response.headers.get("x-amz-tagging-count")) == (200, None)


def test_website_folder_redirect_cannot_point_to_another_host(harness, s3, bucket):
    """A Location of `//name/` would be a protocol-relative URL."""
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "i"}})
    allowed = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    text = json.dumps({"Version": "2012-10-17", "Statement": allowed})
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    host = f"{bucket}.s3-website.localhost"
    for key in ("evil.example", "/evil.example", "//evil.example"):
        s3.put_object(Bucket=bucket, Key=f"{key}/i", Body=b"x")
        location = send_anonymous(harness, f"/{key}", host=host).headers["location"]
        assert not location.startswith("//")
        wire = harness.signer.sign("GET", "/", mode=UNSIGNED, place=NONE)._replace(target=location)
        wire.headers["host"] = host
        assert harness.send(wire).body == b"x"


@pytest.mark.parametrize(
    "query",
    [
        [("x-id", "X-Amz-Signature=")],
        [("x-id", "AWSAccessKeyId=&Signature=")],
        [("x-AWSAccessKeyId", "a"), ("x-Signature", "b")],
        [("Signature", "b"), ("x-AWSAccessKeyId", "a")],
    ],
)
def test_query_that_only_looks_signed_gets_no_cors_headers(harness, s3, bucket, query):
    """A bucket open to an office network must not be readable by every page viewed there."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    target = f"/{bucket}/k?" + "&".join(f"{name}={value}" for name, value in query)
    for method, extra_headers in (
        ("GET", {}),
        ("OPTIONS", {"access-control-request-method": "PUT"}),
    ):
        wire = harness.signer.sign(method, "/", mode=UNSIGNED, place=NONE)._replace(target=target)
        del wire.headers["x-amz-content-sha256"]
        wire.headers.update({"origin": "http://evil.example", **extra_headers})
        assert "access-control-allow-origin" not in harness.send(wire).headers


def test_website_requests_are_never_treated_as_presigned(harness, s3, bucket):
    """Website endpoints do not verify signatures, so a signature must grant nothing."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "i"}})
    wire = harness.signer.sign("GET", "/", mode=UNSIGNED, place=NONE)
    del wire.headers["x-amz-content-sha256"]
    origin = "http://evil.example"
    wire.headers.update(host=f"{bucket}.s3-website.localhost", origin=origin)
    target = f"/k?X-Amz-Signature=a&{FOR_ORIGIN}={origin}"
    for _ in range(2):
        response = harness.send(wire._replace(target=target))
        assert (response.status, response.headers.get("access-control-allow-origin")) == (200, None)
        rule = {"AllowedOrigins": ["http://good.example"], "AllowedMethods": ["GET"]}
        s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})


@pytest.mark.parametrize(
    ("operator", "value"),
    [
        ("StringEquals", "anonymous"),
        ("StringEqualsIgnoreCase", "ANONYMOUS"),
        ("StringLike", "anonymous"),
    ],
)
def test_policy_for_the_anonymous_user_id_counts_as_public(harness, s3, bucket, operator, value):
    """Block Public Access therefore rejects such a policy."""
    base = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    scope = {"Resource": f"arn:aws:s3:::{bucket}/*", "Condition": {operator: {"aws:userid": value}}}
    text = json.dumps({"Version": "2012-10-17", "Statement": {**base, **scope}})
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert send_anonymous(harness, f"/{bucket}/k").status == 200
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"] is True
    block = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    assert send_anonymous(harness, f"/{bucket}/k").status == 403
    response = harness.call("PUT", f"/{bucket}", ["policy"], body=text.encode())
    assert response.code == "AccessDenied"
