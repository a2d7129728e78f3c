"""Tests that conditional policy denials apply to every kind of request.

This covers headers, POST forms, presigned URLs, XML bodies, copies and websites.
"""

from __future__ import annotations

import pytest

from tests.unit.proxy.s3.post_forms import encode_form, outcome, post_form, signed_fields
from tests.unit.proxy.s3.s3_requests import client_error, set_policy, statement
from tests.unit.proxy.s3.signer import NONE, UNSIGNED

DENIED = ("AccessDenied", 403)
TAGS = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


def post(harness, bucket, *fields):
    conditions = [["starts-with", f"${name}", ""] for name, _ in fields]
    form_fields = [("key", "form"), *fields]
    conditions += [{"bucket": bucket}, {"key": "form"}]
    return post_form(harness, bucket, encode_form(signed_fields(conditions, form_fields)))


@pytest.mark.parametrize(
    ("condition", "field"),
    [
        ({"StringEquals": {"s3:x-amz-acl": "public-read"}}, ("acl", "public-read")),
        (
            {"StringEquals": {"s3:x-amz-server-side-encryption": "AES256"}},
            ("x-amz-server-side-encryption", "AES256"),
        ),
        (
            {"StringEquals": {"s3:x-amz-storage-class": "GLACIER_IR"}},
            ("x-amz-storage-class", "GLACIER_IR"),
        ),
        (
            {"StringEquals": {"s3:RequestObjectTag/a": "b"}},
            (
                "tagging",
                "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>",
            ),
        ),
        ({"StringNotEquals": {"s3:authType": "REST-HEADER"}}, ("content-type", "a/b")),
    ],
)
def test_deny_condition_applies_to_post_form_fields(harness, s3, bucket, condition, field):
    """Form fields supply the same condition keys as headers."""
    set_policy(s3, bucket, statement(bucket, "s3:PutObject", **condition))
    assert outcome(post(harness, bucket, field)) == (403, "AccessDenied")
    s3.delete_bucket_policy(Bucket=bucket)
    # This store has no encryption, so that case gives 501.
    assert post(harness, bucket, field).status in {204, 501}


def anonymous_get(harness, path, host=None, **headers):
    """Send an anonymous GET request."""
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    wire = harness.signer.sign("GET", path, headers=http_headers, mode=UNSIGNED, place=NONE)
    del wire.headers["x-amz-content-sha256"]
    if host:
        wire.headers["host"] = host
    return harness.send(wire)


def test_deny_condition_applies_to_website_requests(harness, s3, bucket):
    """Referer and User-Agent conditions apply as they do for direct object access."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "i"}})
    referer = {"StringLike": {"aws:Referer": "http://evil.example/*"}}
    agent = {"StringLike": {"aws:UserAgent": "evil*"}}
    set_policy(
        s3,
        bucket,
        statement(bucket, "s3:GetObject", "Allow"),
        statement(bucket, "s3:GetObject", **referer),
        statement(bucket, "s3:GetObject", **agent),
    )
    host = f"{bucket}.s3-website.localhost"
    for path, request_host in ((f"/{bucket}/k", None), ("/k", host)):
        assert anonymous_get(harness, path, request_host).status == 200
        assert (
            anonymous_get(harness, path, request_host, referer="http://evil.example/page").status
            == 403
        )
        assert anonymous_get(harness, path, request_host, user_agent="evil/1").status == 403


def test_deny_condition_matches_every_copy_source_spelling(harness, s3, bucket):
    s3.put_object(Bucket=bucket, Key="secret/k", Body=b"x")
    for pattern in (f"{bucket}/secret/*", f"/{bucket}/secret/*"):
        set_policy(
            s3,
            bucket,
            statement(bucket, "s3:PutObject", StringLike={"s3:x-amz-copy-source": pattern}),
        )
        for source in (f"{bucket}/secret/k", f"/{bucket}/secret/k", f"{bucket}/%73ecret/k"):
            response = harness.call("PUT", f"/{bucket}/c", headers={"x-amz-copy-source": source})
            assert outcome(response) == (403, "AccessDenied")


def test_version_deny_applies_to_batch_deletes_and_copies(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    set_policy(
        s3,
        bucket,
        statement(bucket, "s3:DeleteObjectVersion", StringEquals={"s3:VersionId": version}),
        statement(bucket, "s3:GetObjectVersion", StringEquals={"s3:VersionId": version}),
    )
    version_ref = {"Key": "k", "VersionId": version}
    assert client_error(s3.delete_object, Bucket=bucket, **version_ref) == DENIED
    response = s3.delete_objects(Bucket=bucket, Delete={"Objects": [version_ref]})
    assert [error["Code"] for error in response["Errors"]] == ["AccessDenied"]
    source = {"Bucket": bucket, **version_ref}
    assert client_error(s3.copy_object, Bucket=bucket, Key="c", CopySource=source) == DENIED


def test_tag_condition_applies_to_put_object_tagging(s3, bucket):
    """PutObjectTagging carries tags in its body, whereas PutObject uses a header."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    equal = {"StringEquals": {"s3:RequestObjectTag/a": "b"}}
    set_policy(s3, bucket, statement(bucket, ["s3:PutObject", "s3:PutObjectTagging"], **equal))
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    assert client_error(s3.put_object, Bucket=bucket, Key="k", Tagging="a=b") == DENIED
    assert client_error(s3.put_object_tagging, Bucket=bucket, Key="k", Tagging=tags) == DENIED
    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging={"TagSet": [{"Key": "a", "Value": "c"}]})


def test_copying_tags_requires_tagging_permissions(s3, bucket):
    """A copy both reads the source's tags and writes them to the destination."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="public=yes")
    s3.put_object(Bucket=bucket, Key="plain", Body=b"x")
    set_policy(s3, bucket, statement(bucket, "s3:PutObjectTagging"))
    copy = {"Bucket": bucket, "Key": "c"}
    assert client_error(s3.copy_object, **copy, CopySource=f"{bucket}/k") == DENIED
    s3.copy_object(**copy, CopySource=f"{bucket}/plain")
    s3.copy_object(**copy, CopySource=f"{bucket}/k", TaggingDirective="REPLACE")
    set_policy(s3, bucket, statement(bucket, "s3:GetObjectTagging"))
    assert client_error(s3.copy_object, **copy, CopySource=f"{bucket}/k") == DENIED


def test_recreating_a_bucket_does_not_set_its_tags(s3, bucket):
    set_policy(s3, bucket, statement(bucket, "s3:PutBucketTagging"))
    tags = {"Tags": [{"Key": "a", "Value": "b"}]}
    s3.create_bucket(Bucket=bucket, CreateBucketConfiguration=tags)
    assert client_error(s3.get_bucket_tagging, Bucket=bucket) == ("NoSuchTagSet", 404)


def test_object_attributes_require_get_object_permission(s3, bucket):
    """Attributes such as the checksum reveal information about the content."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    set_policy(s3, bucket, statement(bucket, "s3:GetObject"))
    request = {"Bucket": bucket, "Key": "k", "ObjectAttributes": ["Checksum", "ETag"]}
    assert client_error(s3.get_object_attributes, **request) == DENIED


def test_deny_condition_applies_to_sigv2_presigned_urls(harness, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    link = harness.client(signature_version="s3").generate_presigned_url(
        "get_object", {"Bucket": bucket, "Key": "k"}
    )
    path = link.partition(harness.host)[2]
    wire = harness.signer.sign("GET", "/", mode=UNSIGNED, place=NONE)._replace(target=path)
    del wire.headers["x-amz-content-sha256"]
    assert harness.send(wire).status == 200
    for condition in (
        {"StringEquals": {"s3:authType": "REST-QUERY-STRING"}},
        {"NumericGreaterThan": {"s3:signatureAge": "600000"}},
    ):
        set_policy(s3, bucket, statement(bucket, "s3:GetObject", **condition))
        assert harness.send(wire).status == 403, condition


def test_retention_limit_applies_to_headers_and_documents(s3):
    """This is AWS's example policy, which limits retention to ten days."""
    from datetime import UTC, datetime, timedelta

    s3.create_bucket(Bucket="ten-days", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="ten-days", Key="k", Body=b"x")
    limit = {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "10"}}
    set_policy(s3, "ten-days", statement("ten-days", "s3:PutObjectRetention", **limit))
    for days, allowed in ((20, False), (5, True)):
        until = datetime.now(UTC) + timedelta(days=days)
        lock_options = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until}
        for call, more in (
            (s3.put_object, {"Key": "new", "Body": b"x", **lock_options}),
            (s3.put_object_retention, {"Key": "k", "Retention": retention}),
        ):
            if allowed:
                call(Bucket="ten-days", **more)
            else:
                assert client_error(call, Bucket="ten-days", **more) == DENIED


def test_batch_delete_conditions_require_read_permission(s3, bucket):
    """ETag and size conditions would reveal data about an unreadable object."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    set_policy(s3, bucket, statement(bucket, "s3:GetObject"))
    for conditions in ({"ETag": "a"}, {"Size": 7}, {"ETag": "*", "Size": 7}):
        response = s3.delete_objects(
            Bucket=bucket, Delete={"Objects": [{"Key": "k", **conditions}]}
        )
        assert [error["Code"] for error in response["Errors"]] == ["AccessDenied"]
    response = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k", "ETag": "*"}]})
    assert "Errors" not in response


def test_tags_differing_only_in_case_cannot_bypass_a_policy(harness, s3, bucket):
    """S3 treats them as two tags but conditions as one key, so the value is ambiguous."""
    equal = {"StringEquals": {"s3:RequestObjectTag/a": "b"}}
    set_policy(s3, bucket, statement(bucket, "s3:PutObject", **equal))
    for tags in ("a=b&A=c", "A=c&a=b", "A=b"):
        assert client_error(s3.put_object, Bucket=bucket, Key="k", Tagging=tags) == DENIED
    open_ = {"StringEquals": {"s3:ExistingObjectTag/public": "yes"}}
    set_policy(s3, bucket, statement(bucket, "s3:GetObject", "Allow", **open_))
    for tags, status in (("public=yes", 200), ("public=no&Public=yes", 403)):
        s3.put_object(Bucket=bucket, Key="k", Tagging=tags)
        assert anonymous_get(harness, f"/{bucket}/k").status == status


def test_ignored_inputs_do_not_satisfy_conditions(harness, s3, bucket):
    """This covers form fields that are ignored, and tags on a copy that uses the source's tags."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=other")
    acl = {"s3:x-amz-acl": "bucket-owner-full-control"}
    tag = {"s3:RequestObjectTag/a": "b"}
    for needed, field in (
        (acl, ("x-amz-acl", "bucket-owner-full-control")),
        (tag, ("x-amz-tagging", "a=b")),
    ):
        set_policy(s3, bucket, statement(bucket, "s3:PutObject", StringNotEquals=needed))
        assert outcome(post(harness, bucket, field)) == (403, "AccessDenied")
    assert post(harness, bucket, ("tagging", TAGS)).status == 204
    source = {"x-amz-copy-source": f"{bucket}/k", "x-amz-tagging": "a=b"}
    assert harness.call("PUT", f"/{bucket}/c", headers=source).code == "AccessDenied"
    source["x-amz-tagging-directive"] = "REPLACE"
    assert harness.call("PUT", f"/{bucket}/c", headers=source).status == 200
