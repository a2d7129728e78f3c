"""Tests of reading and copying Swift large objects and symlinks through S3."""

from __future__ import annotations

import hashlib

import pytest

from proxy import large_objects
from proxy.large_objects import Segment, encode_manifest, etag_of
from store.record import Draft
from tests.unit.proxy.s3.s3_harness import S3Harness
from tests.unit.proxy.s3.s3_requests import client_error, store_object

PARTS = [b"0123456789", b"abcdefghij" * 10, b"tail"]
FULL_BODY = b"".join(PARTS)


@pytest.fixture
def static(harness, s3, bucket):
    """Store a Swift static large object with three segments and return its name."""
    segments = []
    for number, part in enumerate(PARTS):
        etag = s3.put_object(Bucket=bucket, Key=f"seg/{number}", Body=part)["ETag"].strip('"')
        segments.append(Segment(f"/{bucket}/seg/{number}", len(part), etag))
    manifest = encode_manifest(segments)
    manifest_md5 = hashlib.md5(manifest).hexdigest()
    draft = Draft(
        "text/whole",
        {large_objects.SLO: "true", "meta:a": "b"},
        etag=f"{etag_of([segment.digest for segment in segments])}-{manifest_md5}",
        size=len(FULL_BODY),
    )
    store_object(harness, bucket, "slo", manifest, draft)
    return "slo"


def test_a_static_large_object_reads_as_its_segments(s3, bucket, static):
    """This covers full reads, ranges across segments, HEAD and the listing's ETag."""
    got = s3.get_object(Bucket=bucket, Key=static)
    assert got["Body"].read() == FULL_BODY
    assert (got["ContentType"], got["Metadata"]) == ("text/whole", {"a": "b"})
    for header, want in (
        ("bytes=5-14", FULL_BODY[5:15]),
        ("bytes=-6", FULL_BODY[-6:]),
        ("bytes=9-10", FULL_BODY[9:11]),
    ):
        part = s3.get_object(Bucket=bucket, Key=static, Range=header)
        assert part["Body"].read() == want
    head = s3.head_object(Bucket=bucket, Key=static)
    rows = {row["Key"]: row for row in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    assert head["ContentLength"] == rows["slo"]["Size"] == len(FULL_BODY)
    assert head["ETag"] == rows["slo"]["ETag"]


def test_copy_of_a_large_object_is_a_plain_object(s3, bucket, static):
    """The copy has the full body, the metadata and a plain MD5 ETag."""
    source = {"Bucket": bucket, "Key": static}
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=source)
    s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": f"seg/{number}"} for number in range(3)]}
    )
    got = s3.get_object(Bucket=bucket, Key="copy")
    assert got["Body"].read() == FULL_BODY
    assert got["ETag"] == f'"{hashlib.md5(FULL_BODY).hexdigest()}"'
    assert got["Metadata"] == {"a": "b"}


def test_a_part_can_be_copied_from_a_large_object(s3, bucket, static):
    """The copied range spans two segments."""
    upload = s3.create_multipart_upload(Bucket=bucket, Key="mp")["UploadId"]
    part = s3.upload_part_copy(
        Bucket=bucket,
        Key="mp",
        UploadId=upload,
        PartNumber=1,
        CopySource={"Bucket": bucket, "Key": static},
        CopySourceRange="bytes=8-12",
    )["CopyPartResult"]
    s3.complete_multipart_upload(
        Bucket=bucket,
        Key="mp",
        UploadId=upload,
        MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]},
    )
    assert s3.get_object(Bucket=bucket, Key="mp")["Body"].read() == FULL_BODY[8:13]


def test_missing_segment_gives_an_error_not_a_short_body(s3, bucket, static):
    """The 409 is returned before any of the body."""
    s3.delete_object(Bucket=bucket, Key="seg/0")
    assert client_error(s3.get_object, Bucket=bucket, Key=static)[1] == 409


def test_dynamic_large_object_reads_segments_under_its_prefix(harness, s3, bucket):
    for number, part in enumerate(PARTS):
        s3.put_object(Bucket=bucket, Key=f"dyn/{number}", Body=part)
    store_object(
        harness, bucket, "dlo", b"", Draft("text/x", {large_objects.DLO: f"{bucket}/dyn/"})
    )
    assert s3.get_object(Bucket=bucket, Key="dlo")["Body"].read() == FULL_BODY
    assert s3.head_object(Bucket=bucket, Key="dlo")["ContentLength"] == len(FULL_BODY)


def test_symlink_reads_as_its_target(harness, s3, bucket):
    """Body, content type and metadata come from the target. A dangling link gives 404."""
    s3.put_object(Bucket=bucket, Key="t", Body=b"target", ContentType="a/b", Metadata={"m": "1"})
    store_object(
        harness,
        bucket,
        "link",
        b"",
        Draft("application/symlink", {large_objects.LINK: f"{bucket}/t"}),
    )
    got = s3.get_object(Bucket=bucket, Key="link")
    assert (got["Body"].read(), got["ContentType"], got["Metadata"]) == (
        b"target",
        "a/b",
        {"m": "1"},
    )
    store_object(
        harness,
        bucket,
        "lost",
        b"",
        Draft("application/symlink", {large_objects.LINK: f"{bucket}/none"}),
    )
    assert client_error(s3.get_object, Bucket=bucket, Key="lost") == ("NoSuchKey", 404)


class RacingPutStore:
    """Store wrapper that runs a competing PUT just before the first `put_object`."""

    def __init__(self, store, first):
        self.store = store
        self.first = first

    def __getattr__(self, name):
        return getattr(self.store, name)

    async def put_object(self, where, *args, **options):
        first, self.first = self.first, None
        if first is not None:
            await self.store.put_object(where, *first)
        return await self.store.put_object(where, *args, **options)


def test_large_object_self_copy_does_not_overwrite_a_newer_put(harness, bucket, static, s3):
    """A self-copy rewrites the data that it read, so it must retry with the newer object."""

    async def newer():
        yield b"newer"

    running = S3Harness(RacingPutStore(harness.store, (newer(), lambda _: Draft("t/x", {}))))
    try:
        headers = {"x-amz-copy-source": f"{bucket}/{static}", "x-amz-metadata-directive": "REPLACE"}
        assert running.call("PUT", f"/{bucket}/{static}", headers=headers).status == 200
    finally:
        running.stop()
    assert s3.get_object(Bucket=bucket, Key=static)["Body"].read() == b"newer"
