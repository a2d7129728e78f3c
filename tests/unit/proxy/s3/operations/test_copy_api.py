"""Tests of CopyObject and of copy source parsing."""

from __future__ import annotations

from datetime import timedelta

import pytest

from core.errors import PreconditionFailed
from proxy.s3.operations.copy import parse_copy_source
from proxy.s3.protocol.errors import S3Error
from tests.unit.proxy.s3.s3_harness import S3Harness
from tests.unit.proxy.s3.s3_requests import client_error


@pytest.fixture
def source(s3, bucket):
    s3.put_object(
        Bucket=bucket,
        Key="src",
        Body=b"body",
        Metadata={"a": "1"},
        ContentType="text/x",
        CacheControl="no-store",
        Tagging="t=1",
    )
    return {"Bucket": bucket, "Key": "src"}


def test_a_copy_keeps_everything_by_default(s3, bucket, source):
    """Body, metadata, content type, tags and checksum are copied across buckets."""
    s3.create_bucket(Bucket=f"{bucket}-two")
    response = s3.copy_object(Bucket=f"{bucket}-two", Key="dst", CopySource=source)
    assert response["CopyObjectResult"]["ETag"] == '"841a2d689ad86bd1611447453c22c6fc"'
    got = s3.get_object(Bucket=f"{bucket}-two", Key="dst", ChecksumMode="ENABLED")
    assert got["Body"].read() == b"body"
    assert (got["Metadata"], got["ContentType"]) == ({"a": "1"}, "text/x")
    assert (got["CacheControl"], got["TagCount"]) == ("no-store", 1)
    assert got["ChecksumCRC32"]
    assert response["CopyObjectResult"]["LastModified"] == got["LastModified"]


def test_a_copy_may_replace_metadata(s3, bucket, source):
    """REPLACE discards all of the source's metadata but retains its tags."""
    s3.copy_object(
        Bucket=bucket,
        Key="dst",
        CopySource=source,
        MetadataDirective="REPLACE",
        Metadata={"b": "2"},
    )
    got = s3.head_object(Bucket=bucket, Key="dst")
    assert (got["Metadata"], got["ContentType"]) == ({"b": "2"}, "binary/octet-stream")
    assert "CacheControl" not in got
    assert len(s3.get_object_tagging(Bucket=bucket, Key="dst")["TagSet"]) == 1


def test_metadata_is_ignored_unless_replaced(s3, bucket, source):
    """AWS documents this behaviour for MetadataDirective=COPY."""
    s3.copy_object(Bucket=bucket, Key="dst", CopySource=source, Metadata={"b": "2"})
    assert s3.head_object(Bucket=bucket, Key="dst")["Metadata"] == {"a": "1"}


def test_a_copy_may_replace_tags(s3, bucket, source):
    """TaggingDirective is independent of MetadataDirective."""
    s3.copy_object(
        Bucket=bucket, Key="dst", CopySource=source, TaggingDirective="REPLACE", Tagging="u=2"
    )
    tags = s3.get_object_tagging(Bucket=bucket, Key="dst")["TagSet"]
    assert tags == [{"Key": "u", "Value": "2"}]
    assert s3.head_object(Bucket=bucket, Key="dst")["Metadata"] == {"a": "1"}


def test_self_copy_requires_a_change(s3, bucket, source):
    """A plain self-copy is InvalidRequest. REPLACE changes the metadata in place."""
    assert client_error(s3.copy_object, Bucket=bucket, Key="src", CopySource=source) == (
        "InvalidRequest",
        400,
    )
    s3.copy_object(
        Bucket=bucket,
        Key="src",
        CopySource=source,
        MetadataDirective="REPLACE",
        Metadata={"c": "3"},
    )
    got = s3.get_object(Bucket=bucket, Key="src")
    assert (got["Metadata"], got["Body"].read()) == ({"c": "3"}, b"body")


def test_copy_checks_source_and_destination_preconditions(s3, bucket, source):
    """The x-amz-copy-source-if-* headers always fail with 412.

    If-* headers apply to the destination.
    """
    head = s3.head_object(**source)
    etag, when = head["ETag"], head["LastModified"]
    target = {"Bucket": bucket, "Key": "dst", "CopySource": source}
    for wrong in (
        {"CopySourceIfMatch": '"x"'},
        {"CopySourceIfNoneMatch": etag},
        {"CopySourceIfModifiedSince": when + timedelta(seconds=1)},
        {"CopySourceIfUnmodifiedSince": when - timedelta(seconds=1)},
    ):
        assert client_error(s3.copy_object, **target, **wrong) == ("PreconditionFailed", 412)
    assert client_error(s3.copy_object, **target, IfMatch="*") == ("NoSuchKey", 404)
    s3.copy_object(**target, CopySourceIfMatch=etag, IfNoneMatch="*")
    assert client_error(s3.copy_object, **target, IfNoneMatch="*") == ("PreconditionFailed", 412)
    s3.copy_object(**target, IfMatch=etag)


def test_a_copy_can_be_given_a_checksum(s3, bucket, source):
    """The checksum is computed from the body if the source has none of that type."""
    response = s3.copy_object(
        Bucket=bucket, Key="dst", CopySource=source, ChecksumAlgorithm="SHA256"
    )
    value = response["CopyObjectResult"]["ChecksumSHA256"]
    got = s3.head_object(Bucket=bucket, Key="dst", ChecksumMode="ENABLED")
    assert got["ChecksumSHA256"] == value
    assert "ChecksumCRC32" not in got


def test_missing_source_gives_no_such_key_or_no_such_bucket(s3, bucket, source):
    missing = {"Bucket": bucket, "Key": "none"}
    assert client_error(s3.copy_object, Bucket=bucket, Key="d", CopySource=missing) == (
        "NoSuchKey",
        404,
    )
    missing_bucket = {"Bucket": "missing-bucket", "Key": "none"}
    assert (
        client_error(s3.copy_object, Bucket=bucket, Key="d", CopySource=missing_bucket)[0]
        == "NoSuchBucket"
    )
    assert (
        client_error(s3.copy_object, Bucket="missing-bucket", Key="d", CopySource=source)[1] == 404
    )


@pytest.mark.parametrize(
    ("header", "want"),
    [
        ("b/k", ("b", "k", None)),
        ("/b/k", ("b", "k", None)),
        ("b/a%20b%2Fc", ("b", "a b/c", None)),
        ("b%2Fk", ("b", "k", None)),
        ("b/k?versionId=null", ("b", "k", b"")),
        ("b/a+b%2B", ("b", "a b+", None)),
        ("b/../../etc/passwd", ("b", "../../etc/passwd", None)),
        ("b/%2e%2e/x", ("b", "../x", None)),
        ("b//k", ("b", "/k", None)),
    ],
)
def test_copy_sources_are_parsed_as_documented(header, want):
    """The leading slash and percent-encoding are optional, and keys are opaque."""
    assert parse_copy_source(header) == want


@pytest.mark.parametrize(
    "header",
    ["", "/", "b", "b/", "/b/", "//k", "b/%ff", "b/a%00b", "b/k?versionId=v1", "b/" + "k" * 1025],
)
def test_malformed_copy_sources_are_400(header):
    """CVE-2022-3854: an empty source must be an error, not a crash."""
    with pytest.raises(S3Error) as caught:
        parse_copy_source(header)
    assert caught.value.status == 400


def test_an_empty_copy_source_header_is_400(harness, bucket):
    """This repeats the parser's check with a real HTTP request."""
    for value in ("", "/", "x"):
        response = harness.call("PUT", f"/{bucket}/d", headers={"x-amz-copy-source": value})
        assert (response.status, response.code) == (400, "InvalidArgument")


@pytest.mark.parametrize("directive", ["x-amz-metadata-directive", "x-amz-tagging-directive"])
def test_unknown_directives_are_rejected(harness, bucket, source, directive):
    headers = {"x-amz-copy-source": f"{bucket}/src", directive: "MERGE"}
    assert harness.call("PUT", f"/{bucket}/d", headers=headers).code == "InvalidArgument"


class ChangingSourceStore:
    """Store wrapper that fails the next `times` copies with SourceChanged."""

    def __init__(self, store):
        self.store = store
        self.times = 0

    def __getattr__(self, name):
        method = getattr(self.store, name)
        if name not in {"copy_object", "compose_object"}:
            return method

        async def call(*args, **options):
            if self.times:
                self.times -= 1
                raise PreconditionFailed("SourceChanged", "the source changed while it was copied")
            return await method(*args, **options)

        return call


def test_copy_is_retried_when_the_source_changes(harness, bucket, source, s3):
    """A source that keeps changing gives 409, not 412."""
    running = S3Harness(ChangingSourceStore(harness.store))
    try:
        upload_id = s3.create_multipart_upload(Bucket=bucket, Key="m")["UploadId"]
        part = [("partNumber", "1"), ("uploadId", upload_id)]
        for path, query in ((f"/{bucket}/dst", []), (f"/{bucket}/m", part)):
            for times, status in ((2, 200), (99, 409)):
                running.store.times = times
                headers = {"x-amz-copy-source": f"{bucket}/src"}
                assert running.call("PUT", path, query, headers).status == status
    finally:
        running.stop()
