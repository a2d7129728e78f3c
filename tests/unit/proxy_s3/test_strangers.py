"""Who signs nothing, or for another account: they neither learn which containers there are, nor lead others astray."""

from __future__ import annotations

import base64
import hashlib
import json

import pytest

from core.auth.s3_signature import FOR_ORIGIN
from proxy.caller import AccessKey, Identity
from tests.unit.proxy_s3.signer import NONE, UNSIGNED, Signer


@pytest.fixture(scope="module")
def eve(site):
    """Of another account."""
    site.front._gate.keys["KEYEVE"] = AccessKey("secret", Identity("eve", "AUTH_eve"))
    site.run(site.store.create_container("AUTH_eve", "eves", policy=None, change={}))
    return Signer(site.host, access_key="KEYEVE", secret="secret")


def visit(site, path, query=(), host=None, method="GET"):
    """Without a signature."""
    wire = site.signer.sign(method, path, list(query), mode=UNSIGNED, place=NONE)
    del wire.headers["x-amz-content-sha256"]
    if host:
        wire.headers["host"] = host
    return site.send(wire)


def test_nobody_learns_which_containers_a_project_has(site, eve):
    """One that is there is answered as one that is not, whoever asks and however."""
    site.run(site.store.create_container("AUTH_victim", "there", policy=None, change={}))
    for name in ("victim:there", "victim:none"):
        source = {"x-amz-copy-source": f"{name}/k"}
        answers = [
            visit(site, f"/{name}"),
            visit(site, f"/{name}/k"),
            site.call("GET", f"/{name}", signer=eve),
            site.call("GET", f"/{name}/k", signer=eve),
            site.call("PUT", "/eves/k", headers=source, signer=eve),
        ]
        assert {answer.code for answer in answers} == {"AccessDenied"}, answers
        body = b"<Delete><Object><Key>k</Key></Object></Delete>"
        sum_ = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
        many = site.call("POST", f"/{name}", ["delete"], sum_, body, signer=eve)
        assert (many.status, b"<Code>AccessDenied</Code>" in many.body) == (200, True)
        page = visit(site, "/", host=f"{name}.s3-website.localhost")
        assert page.headers["x-amz-error-code"] == "NoSuchWebsiteConfiguration"
    assert site.call("GET", "/admin:none").code == "NoSuchBucket"


def test_what_a_link_changes_in_an_answer_is_signed(site, s3, bucket):
    """Else whoever makes the link says what the owner's object is to a browser."""
    s3.put_object(
        Bucket=bucket, Key="k", Body=b"<script>", ContentType="text/plain", ACL="public-read"
    )
    assert visit(site, f"/{bucket}/k").status == 200
    for name in ("type", "disposition", "encoding", "language"):
        answer = visit(site, f"/{bucket}/k", [(f"response-content-{name}", "text/html")])
        assert answer.code == "InvalidRequest"


def test_how_many_tags_there_are_is_told_to_who_may_read_them(site, s3, bucket):
    """As Amazon has it."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=b", ACL="public-read")
    assert s3.head_object(Bucket=bucket, Key="k")["TagCount"] == 1
    for method in ("GET", "HEAD"):
        answer = visit(site, f"/{bucket}/k", method=method)
        assert (answer.status, answer.headers.get("x-amz-tagging-count")) == (200, None)


def test_a_folder_is_no_other_host(site, s3, bucket):
    """`//name/` would be one."""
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
        to = visit(site, f"/{key}", host=host).headers["location"]
        assert not to.startswith("//")
        wire = site.signer.sign("GET", "/", mode=UNSIGNED, place=NONE)._replace(target=to)
        wire.headers["host"] = host
        assert site.send(wire).body == b"x"


@pytest.mark.parametrize(
    "query",
    [
        [("x-id", "X-Amz-Signature=")],
        [("x-id", "AWSAccessKeyId=&Signature=")],
        [("x-AWSAccessKeyId", "a"), ("x-Signature", "b")],
        [("Signature", "b"), ("x-AWSAccessKeyId", "a")],
    ],
)
def test_pages_read_nothing_by_a_link_that_only_looks_signed(site, s3, bucket, query):
    """What a bucket opens to an office is not for every page that is looked at there."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    target = f"/{bucket}/k?" + "&".join(f"{name}={value}" for name, value in query)
    for method, asked in (("GET", {}), ("OPTIONS", {"access-control-request-method": "PUT"})):
        wire = site.signer.sign(method, "/", mode=UNSIGNED, place=NONE)._replace(target=target)
        del wire.headers["x-amz-content-sha256"]
        wire.headers.update({"origin": "http://evil.example", **asked})
        assert "access-control-allow-origin" not in site.send(wire).headers


def test_no_link_to_a_website_is_signed(site, s3, bucket):
    """Websites know no signatures, so nothing follows from one."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "i"}})
    wire = site.signer.sign("GET", "/", mode=UNSIGNED, place=NONE)
    del wire.headers["x-amz-content-sha256"]
    origin = "http://evil.example"
    wire.headers.update(host=f"{bucket}.s3-website.localhost", origin=origin)
    target = f"/k?X-Amz-Signature=a&{FOR_ORIGIN}={origin}"
    for _ in range(2):
        answer = site.send(wire._replace(target=target))
        assert (answer.status, answer.headers.get("access-control-allow-origin")) == (200, None)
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
def test_nobody_is_no_name(site, s3, bucket, operator, value):
    """A policy for who has no name is a public one, and refused as such."""
    told = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    who = {"Resource": f"arn:aws:s3:::{bucket}/*", "Condition": {operator: {"aws:userid": value}}}
    text = json.dumps({"Version": "2012-10-17", "Statement": {**told, **who}})
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert visit(site, f"/{bucket}/k").status == 200
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"] is True
    block = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    assert visit(site, f"/{bucket}/k").status == 403
    answer = site.call("PUT", f"/{bucket}", ["policy"], body=text.encode())
    assert answer.code == "AccessDenied"
