"""Tests of S3 POST form uploads and the enforcement of their policy conditions."""

from __future__ import annotations

import base64
import hashlib

import pytest

from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.form import FormParser, boundary_of
from tests.unit.proxy.s3.post_forms import BOUNDARY, encode_form, outcome, post_form, signed_fields
from tests.unit.proxy.s3.s3_requests import BIG
from tests.unit.proxy.s3.signer import ACCESS_KEY


def conditions_of(bucket):
    return [{"bucket": bucket}, ["starts-with", "$key", "user/"], {"acl": "private"}]


FIELDS = [("key", "user/k"), ("acl", "private")]


@pytest.mark.parametrize("version", [2, 4])
def test_a_form_with_a_signed_policy_uploads(harness, s3, bucket, version):
    """Both signature versions give 204 with ETag and Location headers."""
    response = post_form(
        harness, bucket, encode_form(signed_fields(conditions_of(bucket), FIELDS, version=version))
    )
    assert response.status == 204
    got = s3.get_object(Bucket=bucket, Key="user/k")
    assert got["Body"].read() == b"content"
    assert response.headers["etag"] == got["ETag"]
    assert response.headers["location"].endswith(f"/{bucket}/user/k")


@pytest.mark.parametrize(("region", "status"), [("", 204), ("auto", 204), ("eu-west-1", 400)])
def test_form_signature_must_name_this_region_or_none(harness, bucket, region, status):
    """The same rule applies to every other signature."""
    form = signed_fields(conditions_of(bucket), FIELDS, region=region)
    assert post_form(harness, bucket, encode_form(form)).status == status


def test_large_file_upload_streams_correctly(harness, s3, bucket):
    """The five-megabyte file contains text that resembles the boundary."""
    body = BIG + f"\r\n--{BOUNDARY[:-1]}\r\n--".encode() + b"\r\n" * 100
    assert (
        post_form(
            harness, bucket, encode_form(signed_fields(conditions_of(bucket), FIELDS), body)
        ).status
        == 204
    )
    assert s3.get_object(Bucket=bucket, Key="user/k")["Body"].read() == body


def test_boto3s_presigned_post_works(harness, s3, bucket):
    post = s3.generate_presigned_post(
        bucket,
        "user/${filename}",
        Fields={"Content-Type": "text/x", "x-amz-meta-a": "b", "success_action_status": "201"},
        Conditions=[
            {"Content-Type": "text/x"},
            {"x-amz-meta-a": "b"},
            {"success_action_status": "201"},
            ["content-length-range", 1, 100],
        ],
    )
    response = post_form(
        harness, bucket, encode_form(post["fields"].items(), filename="C:\\x\\näme.txt")
    )
    assert response.status == 201
    document = response.xml("PostResponse")
    assert (document.value("Bucket"), document.value("Key")) == (bucket, "user/näme.txt")
    got = s3.get_object(Bucket=bucket, Key="user/näme.txt")
    assert (got["ContentType"], got["Metadata"]) == ("text/x", {"a": "b"})


def test_success_action_redirect_returns_303_for_valid_urls(harness, bucket):
    """The 303 adds bucket, key and etag to the client's URL. An invalid URL is ignored."""
    for url, status in (
        ("http://localhost/done?x=1", 303),
        ("javascript:x", 204),
        ("\r\nX: y", 204),
    ):
        fields = [*FIELDS, ("success_action_redirect", url)]
        policy = [*conditions_of(bucket), ["starts-with", "$success_action_redirect", ""]]
        response = post_form(harness, bucket, encode_form(signed_fields(policy, fields)))
        assert response.status == status
        assert "x" not in response.headers
        if status == 303:
            assert response.headers["location"].startswith(
                f"http://localhost/done?x=1&bucket={bucket}&key=user%2Fk&etag=%22"
            )


@pytest.mark.parametrize(
    ("fields", "condition", "want"),
    [
        ([("key", "other/k"), ("acl", "private")], None, (403, "AccessDenied")),
        ([("key", "user/k"), ("acl", "public-read")], None, (403, "AccessDenied")),
        ([("key", "user/k")], None, (403, "AccessDenied")),
        ([*FIELDS, ("x-amz-meta-a", "b")], None, (403, "AccessDenied")),
        ([*FIELDS, ("x-ignore-this", "b")], None, (204, "")),
        ([*FIELDS, ("Content-Type", "text/x")], {"content-type": "text/y"}, (403, "AccessDenied")),
        (
            [*FIELDS, ("Content-Type", "image/png")],
            ["starts-with", "$Content-Type", "image/"],
            (204, ""),
        ),
        (
            [*FIELDS, ("Content-Type", "image/png,text/x")],
            ["starts-with", "$Content-Type", "image/"],
            (403, "AccessDenied"),
        ),
        (FIELDS, ["content-length-range", 8, 100], (400, "EntityTooSmall")),
        (FIELDS, ["content-length-range", 0, 6], (400, "EntityTooLarge")),
        (FIELDS, ["content-length-range", "7", "7"], (204, "")),
        (FIELDS, ["eq", "$key", "user/other"], (403, "AccessDenied")),
        (FIELDS, {"bucket": "another"}, (403, "AccessDenied")),
        ([*FIELDS, ("bucket", "another")], None, (204, "")),
        (FIELDS, ["matches", "$key", ".*"], (400, "InvalidPolicyDocument")),
        (FIELDS, ["eq", "key", "user/k"], (400, "InvalidPolicyDocument")),
        (FIELDS, ["content-length-range", -1, 5], (400, "InvalidPolicyDocument")),
        (FIELDS, ["content-length-range", 5], (400, "InvalidPolicyDocument")),
        (FIELDS, {"acl": 5}, (400, "InvalidPolicyDocument")),
        (FIELDS, {}, (400, "InvalidPolicyDocument")),
        (FIELDS, 5, (400, "InvalidPolicyDocument")),
    ],
)
def test_every_condition_is_enforced(harness, bucket, fields, condition, want):
    """Regression test for GHSA-w5fh-f8xh-5x3p.

    It violates prefix, exact match, content type and length conditions, and adds unlisted fields.
    """
    conditions = [*conditions_of(bucket), *([] if condition is None else [condition])]
    assert (
        outcome(post_form(harness, bucket, encode_form(signed_fields(conditions, fields)))) == want
    )
    if want[0] >= 400:
        assert harness.call("GET", f"/{bucket}/user/k").status == 404


def test_forged_or_expired_policy_is_rejected(harness, bucket):
    conditions = conditions_of(bucket)
    for version in (2, 4):
        forged = signed_fields(conditions, FIELDS, secret="wrong", version=version)
        assert outcome(post_form(harness, bucket, encode_form(forged))) == (
            403,
            "SignatureDoesNotMatch",
        )
        good = signed_fields(conditions, FIELDS, version=version)
        other = dict(signed_fields([{"bucket": bucket}], FIELDS, version=version))["policy"]
        changed = [(n, other if n == "policy" else v) for n, v in good]
        assert outcome(post_form(harness, bucket, encode_form(changed))) == (
            403,
            "SignatureDoesNotMatch",
        )
        unknown = [(n, v.replace(ACCESS_KEY, "AKIDUNKNOWN")) for n, v in good]
        assert outcome(post_form(harness, bucket, encode_form(unknown))) == (
            403,
            "InvalidAccessKeyId",
        )
        unsigned = [(n, v) for n, v in good if "signature" not in n]
        assert post_form(harness, bucket, encode_form(unsigned)).status == 400
    late = signed_fields(conditions, FIELDS, expires=-1)
    assert outcome(post_form(harness, bucket, encode_form(late))) == (403, "AccessDenied")
    assert outcome(post_form(harness, bucket, encode_form(FIELDS))) == (403, "AccessDenied")
    assert harness.call("GET", f"/{bucket}/user/k").status == 404


@pytest.mark.parametrize(
    "document",
    [
        "not json",
        "[]",
        "{}",
        '{"expiration": "2100-01-01T00:00:00Z"}',
        '{"conditions": []}',
        '{"expiration": "soon", "conditions": []}',
        '{"expiration": "2100-01-01 00:00:00+00:00", "conditions": []}',
        '{"expiration": "2100-01-01T00:00:00", "conditions": []}',
        '{"expiration": "2100-01-01", "conditions": []}',
        '{"expiration": "2100-13-01T00:00:00Z", "conditions": []}',
        '{"expiration": 5, "conditions": []}',
        '{"expiration": "2100-01-01T00:00:00Z", "conditions": {}}',
        "[" * 5000,
    ],
)
def test_malformed_policies_are_rejected(harness, bucket, document):
    """A valid signature does not prevent InvalidPolicyDocument."""
    fields = signed_fields([], FIELDS, document=document)
    assert outcome(post_form(harness, bucket, encode_form(fields))) == (
        400,
        "InvalidPolicyDocument",
    )


def test_a_policy_must_name_the_bucket(harness, bucket):
    """Otherwise one signed form could upload into every bucket of the account."""
    fields = signed_fields([{"key": "k"}], [("key", "k")])
    assert outcome(post_form(harness, bucket, encode_form(fields))) == (403, "AccessDenied")
    fields = signed_fields([{"key": "k"}, {"bucket": bucket}], [("key", "k")])
    assert post_form(harness, bucket, encode_form(fields)).status == 204


def test_form_keys_are_opaque(harness, s3, bucket):
    """Path traversal has no effect. Empty, overlong and NUL keys are rejected."""
    for key in ("../../etc/passwd", "%2e%2e/x", "a\\b", "//x"):
        fields = signed_fields([{"bucket": bucket}, ["starts-with", "$key", ""]], [("key", key)])
        assert post_form(harness, bucket, encode_form(fields)).status == 204
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"content"
    for key, code in (("a\0b", 400), ("", 400), ("k" * 1025, 400)):
        fields = signed_fields([["starts-with", "$key", ""]], [("key", key)])
        assert post_form(harness, bucket, encode_form(fields)).status == code


def test_fields_cannot_smuggle_headers(harness, bucket):
    """Line breaks are rejected in fields that become headers."""
    for name in ("Content-Type", "Cache-Control", "x-amz-meta-a"):
        fields = [*FIELDS, (name, "a\r\nSet-Cookie: x")]
        conditions = [*conditions_of(bucket), ["starts-with", f"${name}", ""]]
        response = post_form(harness, bucket, encode_form(signed_fields(conditions, fields)))
        assert outcome(response) == (400, "InvalidArgument")
    conditions = [*conditions_of(bucket), ["starts-with", "$x-amz-meta-a: b", ""]]
    response = post_form(
        harness, bucket, encode_form(signed_fields(conditions, [*FIELDS, ("x-amz-meta-a: b", "c")]))
    )
    assert outcome(response) == (400, "InvalidArgument")


def test_form_size_and_field_limits_are_enforced(harness, bucket):
    """Fields before the file may total 20 KiB. The file is required and the key must be unique."""
    conditions = [*conditions_of(bucket), ["starts-with", "$x-amz-meta-a", ""]]
    big = [*FIELDS, ("x-amz-meta-a", "x" * 21_000)]
    response = post_form(harness, bucket, encode_form(signed_fields(conditions, big)))
    assert response.code == "MaxPostPreDataLengthExceededError"
    assert (
        post_form(harness, bucket, encode_form(signed_fields(conditions, FIELDS), None)).status
        == 400
    )
    twice = [*FIELDS, ("key", "user/l")]
    assert (
        post_form(harness, bucket, encode_form(signed_fields(conditions_of(bucket), twice))).status
        == 400
    )


def test_fields_after_the_file_are_ignored(harness, s3, bucket):
    """AWS documents that the file must be the last field."""
    body = encode_form(signed_fields(conditions_of(bucket), FIELDS), tail=[("submit", "Upload")])
    assert post_form(harness, bucket, body).status == 204
    assert s3.get_object(Bucket=bucket, Key="user/k")["Body"].read() == b"content"


def test_a_form_to_a_missing_bucket_is_no_such_bucket(harness):
    """The bucket is checked after the policy has been validated."""
    fields = signed_fields([{"bucket": "missing"}, {"key": "k"}], [("key", "k")])
    assert outcome(post_form(harness, "missing", encode_form(fields))) == (404, "NoSuchBucket")


def test_form_digest_fields_are_verified(harness, bucket):
    for name, value, want in (
        ("content-md5", base64.b64encode(hashlib.md5(b"content").digest()).decode(), 204),
        ("content-md5", base64.b64encode(hashlib.md5(b"x").digest()).decode(), 400),
        ("x-amz-checksum-sha256", base64.b64encode(hashlib.sha256(b"x").digest()).decode(), 400),
    ):
        conditions = [*conditions_of(bucket), {name: value}]
        response = post_form(
            harness, bucket, encode_form(signed_fields(conditions, [*FIELDS, (name, value)]))
        )
        assert response.status == want


def test_a_truncated_form_stores_nothing(harness, bucket):
    """The cuts fall inside the fields, the file and the boundary."""
    full_body = encode_form(signed_fields(conditions_of(bucket), FIELDS))
    for cut in range(0, len(full_body) - 2, 13):
        response = post_form(harness, bucket, full_body[:cut])
        assert 400 <= response.status < 500
        assert harness.call("GET", f"/{bucket}/user/k").status == 404


@pytest.mark.parametrize("size", [1, 2, 5, 64, 1000])
def test_form_parsing_is_independent_of_chunk_size(size):
    body = encode_form([("a", "1"), ("b", ""), ("c", "x\r\ny")], b"\r\n--almost\r\n--")
    form = FormParser(BOUNDARY.encode())
    file = b""
    for at in range(0, len(body), size):
        file += b"".join(form.feed(body[at : at + size]))
        file += b"".join(form.feed(b""))
    form.finish()
    assert form.fields == {"a": "1", "b": "", "c": "x\r\ny"}
    assert (file, form.filename, form.file_type) == (
        b"\r\n--almost\r\n--",
        "name.txt",
        "text/plain",
    )


@pytest.mark.parametrize(
    "content_type",
    [
        "multipart/form-data",
        "multipart/form-data; boundary=",
        "multipart/form-data; boundary=" + "x" * 71,
    ],
)
def test_a_boundary_is_required(content_type):
    with pytest.raises(S3Error):
        boundary_of(content_type)
