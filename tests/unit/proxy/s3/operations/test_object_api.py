"""Tests of S3 object operations through boto3, including ranges, conditions and tags."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from datetime import timedelta

import pytest
from botocore.exceptions import ClientError

from store.record import ObjectName
from tests.unit.proxy.s3.s3_harness import CREDENTIALS
from tests.unit.proxy.s3.s3_requests import client_error


def test_object_round_trips_with_its_headers_and_metadata(s3, bucket):
    put = s3.put_object(
        Bucket=bucket,
        Key="k",
        Body=b"hello",
        ContentType="text/plain",
        Metadata={"Colour": "blue", "empty": ""},
        CacheControl="no-cache",
        ContentDisposition="attachment",
        ContentEncoding="gzip",
        ContentLanguage="de",
        Expires="Thu, 01 Jan 2032 00:00:00 GMT",
    )
    got = s3.get_object(Bucket=bucket, Key="k")
    assert got["Body"].read() == b"hello"
    assert got["ETag"] == put["ETag"] == '"5d41402abc4b2a76b9719d911017c592"'
    assert got["ContentType"] == "text/plain"
    assert got["Metadata"] == {"colour": "blue", "empty": ""}
    assert got["CacheControl"] == "no-cache"
    assert got["ContentDisposition"] == "attachment"
    assert got["ContentEncoding"] == "gzip"
    assert got["ContentLanguage"] == "de"
    assert got["ExpiresString"] == "Thu, 01 Jan 2032 00:00:00 GMT"
    head = s3.head_object(Bucket=bucket, Key="k")
    assert head["ContentLength"] == got["ContentLength"] == 5
    assert head["LastModified"] == got["LastModified"]
    assert head["Metadata"] == got["Metadata"]
    assert got["AcceptRanges"] == "bytes"


@pytest.mark.parametrize(
    "key",
    [
        "a b", "a+b", "ü/€/😀", "..", "../x", "a/../b", "a//b", "/", "//", "/a", "a/",
        "%2e%2e", "%", "a?b#c", "a&b=c", "\\..\\x", "a\tb", "a\nb", "\x01", "~!@$^*()_-",
        "k" * 1024, "'\"<>",
    ],
)  # fmt: skip
def test_keys_are_opaque(s3, bucket, key):
    """No part of a key is interpreted as a path, an escape or markup."""
    body = key.encode()
    s3.put_object(Bucket=bucket, Key=key, Body=body)
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
    assert [row["Key"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [key]
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": key})
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == body
    s3.delete_object(Bucket=bucket, Key=key)
    assert [row["Key"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["copy"]


def test_a_large_body_streams_both_ways(s3, bucket):
    """The body has several megabytes and spans many chunks."""
    body = bytes(range(256)) * 4096 * 12
    put = s3.put_object(Bucket=bucket, Key="k", Body=body)
    assert put["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == body


def test_empty_object_can_be_stored_and_read(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b""
    assert client_error(s3.get_object, Bucket=bucket, Key="k", Range="bytes=0-0") == (
        "InvalidRange",
        416,
    )


def test_missing_keys_and_buckets_give_specific_errors(s3, bucket):
    """HEAD returns only a status, and deleting a missing key succeeds."""
    assert client_error(s3.get_object, Bucket=bucket, Key="k") == ("NoSuchKey", 404)
    assert client_error(s3.get_object, Bucket="missing-bucket", Key="k") == ("NoSuchBucket", 404)
    assert client_error(s3.put_object, Bucket="missing-bucket", Key="k") == ("NoSuchBucket", 404)
    assert client_error(s3.head_object, Bucket=bucket, Key="k") == ("404", 404)
    assert s3.delete_object(Bucket=bucket, Key="k")["ResponseMetadata"]["HTTPStatusCode"] == 204
    assert client_error(s3.delete_object, Bucket="missing-bucket", Key="k") == ("NoSuchBucket", 404)


@pytest.mark.parametrize(
    ("header", "want", "content_range"),
    [
        ("bytes=0-0", b"0", "bytes 0-0/10"),
        ("bytes=2-4", b"234", "bytes 2-4/10"),
        ("bytes=7-", b"789", "bytes 7-9/10"),
        ("bytes=-3", b"789", "bytes 7-9/10"),
        ("bytes=-99", b"0123456789", "bytes 0-9/10"),
        ("bytes=5-99", b"56789", "bytes 5-9/10"),
        ("bytes=0-1,3-4", b"0123456789", None),
        ("bytes=4-2", b"0123456789", None),
        ("bytes=x-y", b"0123456789", None),
        ("items=0-1", b"0123456789", None),
    ],
)
def test_one_range_is_served_and_anything_else_ignored(s3, bucket, header, want, content_range):
    """A single valid range gives 206 with Content-Range.

    Anything else gives 200 and the full body.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")
    got = s3.get_object(Bucket=bucket, Key="k", Range=header)
    assert got["Body"].read() == want
    assert got.get("ContentRange") == content_range
    assert got["ResponseMetadata"]["HTTPStatusCode"] == (206 if content_range else 200)


@pytest.mark.parametrize("header", ["bytes=10-", "bytes=10-20", "bytes=-0"])
def test_a_range_outside_the_object_is_416(s3, bucket, header):
    """The error document includes the object's size."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")
    with pytest.raises(ClientError) as caught:
        s3.get_object(Bucket=bucket, Key="k", Range=header)
    assert caught.value.response["Error"]["ActualObjectSize"] == "10"


def test_if_range_serves_the_range_only_of_that_version(harness, bucket):
    """Otherwise a client could combine ranges from two versions."""
    harness.call("PUT", f"/{bucket}/k", body=b"0123456789")
    etag = '"781e5e245d69b566979b86e28d23f2c7"'
    for condition, status in ((etag, 206), ('"other"', 200)):
        response = harness.call(
            "GET", f"/{bucket}/k", headers={"Range": "bytes=0-1", "If-Range": condition}
        )
        assert response.status == status


def test_conditional_reads_follow_rfc_9110(s3, bucket):
    """ETag conditions take precedence over date conditions."""
    put = s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    etag, bare = put["ETag"], put["ETag"].strip('"')
    when = s3.head_object(Bucket=bucket, Key="k")["LastModified"]
    before, after = when - timedelta(seconds=5), when + timedelta(seconds=5)
    for call in (s3.get_object, s3.head_object):
        for good in (
            {"IfMatch": etag},
            {"IfMatch": bare},
            {"IfMatch": "*"},
            {"IfMatch": f'"other", {etag}'},
            {"IfNoneMatch": '"other"'},
            {"IfModifiedSince": before},
            {"IfUnmodifiedSince": after},
            {"IfUnmodifiedSince": when},
            {"IfMatch": etag, "IfUnmodifiedSince": before},
            {"IfNoneMatch": '"other"', "IfModifiedSince": after},
        ):
            assert call(Bucket=bucket, Key="k", **good)["ETag"] == etag
        for failing, status in (
            ({"IfMatch": '"other"'}, 412),
            ({"IfUnmodifiedSince": before}, 412),
            ({"IfNoneMatch": etag}, 304),
            ({"IfNoneMatch": "*"}, 304),
            ({"IfModifiedSince": when}, 304),
            ({"IfNoneMatch": etag, "IfModifiedSince": before}, 304),
        ):
            assert client_error(call, Bucket=bucket, Key="k", **failing)[1] == status


def test_conditional_writes_check_the_current_object(s3, bucket):
    """If-None-Match: * creates only once.

    If-Match replaces only that version, or gives 404 without an object.
    """
    put = s3.put_object
    assert client_error(put, Bucket=bucket, Key="k", Body=b"", IfMatch="*") == ("NoSuchKey", 404)
    assert client_error(put, Bucket=bucket, Key="k", Body=b"", IfMatch='"x"') == ("NoSuchKey", 404)
    first = put(Bucket=bucket, Key="k", Body=b"1", IfNoneMatch="*")["ETag"]
    assert client_error(put, Bucket=bucket, Key="k", Body=b"2", IfNoneMatch="*") == (
        "PreconditionFailed",
        412,
    )
    second = put(Bucket=bucket, Key="k", Body=b"2", IfMatch=first)["ETag"]
    assert client_error(put, Bucket=bucket, Key="k", Body=b"3", IfMatch=first)[1] == 412
    put(Bucket=bucket, Key="k", Body=b"3", IfMatch="*")
    assert client_error(put, Bucket=bucket, Key="k", Body=b"4", IfMatch=second)[1] == 412
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"3"


def test_conditional_deletes_check_the_current_object(s3, bucket):
    """ETag, size and time must all match. If-Match on a missing object gives 404."""
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"123")["ETag"]
    when = s3.head_object(Bucket=bucket, Key="k")["LastModified"]
    for wrong in (
        {"IfMatch": '"x"'},
        {"IfMatchSize": 4},
        {"IfMatchLastModifiedTime": when - timedelta(seconds=1)},
        {"IfMatch": etag, "IfMatchSize": 4},
    ):
        assert client_error(s3.delete_object, Bucket=bucket, Key="k", **wrong) == (
            "PreconditionFailed",
            412,
        )
    s3.delete_object(
        Bucket=bucket, Key="k", IfMatch=etag, IfMatchSize=3, IfMatchLastModifiedTime=when
    )
    assert client_error(s3.delete_object, Bucket=bucket, Key="k", IfMatch="*") == ("NoSuchKey", 404)
    s3.delete_object(Bucket=bucket, Key="k", IfMatchSize=3, IfMatchLastModifiedTime=when)


def test_content_md5_is_checked(harness, s3, bucket):
    """A mismatch gives BadDigest and a malformed value InvalidDigest. Nothing is stored."""
    good = b64encode(hashlib.md5(b"body").digest()).decode()
    s3.put_object(Bucket=bucket, Key="good", Body=b"body", ContentMD5=good)
    path = f"/{bucket}/k"
    for value, code in (
        (b64encode(hashlib.md5(b"other").digest()).decode(), "BadDigest"),
        ("YWJyYWNhZGFicmE=", "InvalidDigest"),
        ("bad", "InvalidDigest"),
        ("", "InvalidDigest"),
    ):
        response = harness.call("PUT", path, headers={"Content-MD5": value}, body=b"body")
        assert (response.status, response.code) == (400, code)
    assert harness.call("GET", path).status == 404


def test_put_without_content_length_is_411(harness, bucket):
    wire = harness.signer.sign("PUT", f"/{bucket}/k")
    headers = {name: value for name, value in wire.headers.items() if name != "content-length"}
    response = harness.send(wire._replace(headers=headers))
    assert (response.status, response.code) == (411, "MissingContentLength")


def test_put_over_five_gibibytes_is_rejected_before_the_body(harness, bucket):
    """The EntityTooLarge error reports the allowed size."""
    wire = harness.signer.sign("PUT", f"/{bucket}/k", mode="UNSIGNED-PAYLOAD")
    headers = {**wire.headers, "content-length": str(5 * 1024**3 + 1), "expect": "100-continue"}
    response = harness.send(wire._replace(headers=headers))
    assert (response.status, response.code) == (400, "EntityTooLarge")
    assert response.field("MaxSizeAllowed") == str(5 * 1024**3)


def test_user_metadata_is_limited_to_two_kilobytes(s3, bucket):
    """The limit applies to names and values together."""
    s3.put_object(Bucket=bucket, Key="k", Metadata={"a": "x" * 2047})
    assert client_error(s3.put_object, Bucket=bucket, Key="k", Metadata={"a": "x" * 2048}) == (
        "MetadataTooLarge",
        400,
    )


def test_response_parameters_replace_headers(s3, bucket):
    """Signed response-* parameters override headers. Invalid header values are rejected."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ContentType="text/plain")
    got = s3.get_object(
        Bucket=bucket,
        Key="k",
        ResponseContentType="foo/bar",
        ResponseContentDisposition="bla",
        ResponseContentLanguage="esperanto",
        ResponseContentEncoding="aaa",
        ResponseCacheControl="no-cache",
    )
    assert got["ContentType"] == "foo/bar"
    assert got["ContentDisposition"] == "bla"
    assert got["ContentLanguage"] == "esperanto"
    assert got["ContentEncoding"] == "aaa"
    assert got["CacheControl"] == "no-cache"
    for value in ("a\r\nSet-Cookie: x", "a\nb", "\x00", "a\x7f"):
        assert (
            client_error(s3.get_object, Bucket=bucket, Key="k", ResponseContentType=value)[1] == 400
        )


@pytest.mark.parametrize(
    ("options", "code", "status"),
    [
        ({"ServerSideEncryption": "aws:kms:dsse"}, "NotImplemented", 501),
        ({"ObjectLockLegalHoldStatus": "ON"}, "InvalidRequest", 400),
        ({"ObjectLockMode": "GOVERNANCE"}, "InvalidArgument", 400),
        ({"StorageClass": "GLACIER"}, "InvalidStorageClass", 400),
        ({"StorageClass": "NOPE"}, "InvalidStorageClass", 400),
        ({"ACL": "aws-exec-read"}, "NotImplemented", 501),
        ({"ACL": "nope"}, "InvalidArgument", 400),
        ({"GrantRead": "emailAddress=x@y.z"}, "NotImplemented", 501),
        ({"ExpectedBucketOwner": "111122223333"}, "AccessDenied", 403),
    ],
)
def test_unsupported_options_are_rejected_not_ignored(s3, bucket, options, code, status):
    """A header that promises encryption, locking, grants or archiving is never silently dropped."""
    assert client_error(s3.put_object, Bucket=bucket, Key="k", Body=b"", **options) == (
        code,
        status,
    )
    assert client_error(s3.head_object, Bucket=bucket, Key="k")[1] == 404


def test_default_acl_and_storage_class_are_accepted(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"", ACL="private", StorageClass="STANDARD")
    assert "StorageClass" not in s3.head_object(Bucket=bucket, Key="k")


def test_object_tags_can_be_set_read_and_deleted(s3, bucket):
    """Tags can be set by header or by document, and GET reports their count."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"", Tagging="a=1&b%20c=x%2By")
    assert s3.get_object(Bucket=bucket, Key="k")["TagCount"] == 2
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [
        {"Key": "a", "Value": "1"},
        {"Key": "b c", "Value": "x+y"},
    ]
    before = s3.head_object(Bucket=bucket, Key="k")
    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging={"TagSet": [{"Key": "ü", "Value": "ok"}]})
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [{"Key": "ü", "Value": "ok"}]
    after = s3.head_object(Bucket=bucket, Key="k")
    assert after["ETag"] == before["ETag"]
    s3.delete_object_tagging(Bucket=bucket, Key="k")
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == []
    assert "TagCount" not in s3.get_object(Bucket=bucket, Key="k")
    assert client_error(s3.get_object_tagging, Bucket=bucket, Key="none") == ("NoSuchKey", 404)


def test_tagging_does_not_change_last_modified(harness, s3, bucket):
    """Scanners tag objects, and clients that sync by Last-Modified would download them again."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    where = ObjectName(CREDENTIALS.account, bucket, "k")
    modified_us = harness.run(harness.store.get_object(where)).record.modified_us
    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert harness.run(harness.store.get_object(where)).record.modified_us == modified_us
    s3.delete_object_tagging(Bucket=bucket, Key="k")
    assert harness.run(harness.store.get_object(where)).record.modified_us == modified_us


@pytest.mark.parametrize(
    "tags",
    [
        [{"Key": "k" * 129, "Value": "x"}],
        [{"Key": "k", "Value": "v" * 257}],
        [{"Key": "k", "Value": "1"}, {"Key": "k", "Value": "2"}],
        [{"Key": "aws:k", "Value": "1"}],
        [{"Key": "a<b", "Value": "1"}],
        [{"Key": str(n), "Value": ""} for n in range(11)],
    ],
)
def test_tag_sets_have_documented_limits(s3, bucket, tags):
    """Keys have up to 128 characters and values up to 256.

    There are at most ten tags, with unique keys and a restricted character set.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    code = "BadRequest" if len(tags) > 10 else "InvalidTag"
    error = client_error(s3.put_object_tagging, Bucket=bucket, Key="k", Tagging={"TagSet": tags})
    assert error == (code, 400)


def test_without_versioning_there_is_one_version(s3, bucket):
    """Its version ID is `null`, and any other ID is invalid."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert s3.get_object(Bucket=bucket, Key="k", VersionId="null")["Body"].read() == b"x"
    for call in (s3.get_object, s3.delete_object, s3.get_object_tagging):
        assert client_error(call, Bucket=bucket, Key="k", VersionId="v1") == (
            "InvalidArgument",
            400,
        )
    s3.delete_object(Bucket=bucket, Key="k", VersionId="null")
    assert client_error(s3.get_object, Bucket=bucket, Key="k", VersionId="null") == (
        "NoSuchVersion",
        404,
    )


def test_errors_carry_their_resource_and_request_ids(harness, bucket):
    """The IDs in the error document match those in the headers."""
    response = harness.call("GET", f"/{bucket}/a%20b")
    assert response.headers["content-type"] == "application/xml"
    assert response.field("Key") == "a%20b"
    assert response.field("Resource") == f"/{bucket}/a%2520b"
    assert response.field("RequestId") == response.headers["x-amz-request-id"]
    assert response.field("HostId") == response.headers["x-amz-id-2"]


def test_delete_objects_reports_each_key(s3, bucket):
    """Missing keys count as deleted, errors are per key, and quiet mode reports only errors."""
    keys = [f"k{n}" for n in range(20)]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    response = s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": key} for key in [*keys[:10], "missing"]]}
    )
    assert [row["Key"] for row in response["Deleted"]] == [*keys[:10], "missing"]
    entries = [
        {"Key": "k10", "ETag": '"wrong"'},
        {"Key": "k11", "Size": 99},
        {"Key": "k12", "VersionId": "v1"},
        {"Key": "k13"},
        {"Key": "x" * 1025},
    ]
    response = s3.delete_objects(Bucket=bucket, Delete={"Objects": entries, "Quiet": True})
    assert "Deleted" not in response
    assert [row["Code"] for row in response["Errors"]] == [
        "PreconditionFailed",
        "PreconditionFailed",
        "InvalidArgument",
        "KeyTooLongError",
    ]
    remaining = [row["Key"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert remaining == [key for key in keys[10:] if key != "k13"]


def test_delete_objects_requires_a_digest_and_valid_key_list(harness, bucket):
    """The body needs Content-MD5 or a checksum, and must list 1 to 1000 keys."""
    body = b"<Delete><Object><Key>a</Key></Object></Delete>"
    path = f"/{bucket}"
    assert harness.call("POST", path, ["delete"], body=body).code == "InvalidRequest"

    def call(body):
        md5 = b64encode(hashlib.md5(body).digest()).decode()
        return harness.call("POST", path, ["delete"], {"Content-MD5": md5}, body)

    assert call(body).status == 200
    entry = b"<Object><Key>a</Key></Object>"
    assert call(b"<Delete>" + entry * 1000 + b"</Delete>").status == 200
    for bad in (
        b"<Delete></Delete>",
        b"<Delete>" + entry * 1001 + b"</Delete>",
        b"<Delete><Object><Key></Key></Object></Delete>",
        b"<Delete><Object/></Delete>",
    ):
        assert call(bad).code == "MalformedXML"
    wrong = b64encode(hashlib.md5(b"x").digest()).decode()
    response = harness.call("POST", path, ["delete"], {"Content-MD5": wrong}, body)
    assert response.code == "BadDigest"
