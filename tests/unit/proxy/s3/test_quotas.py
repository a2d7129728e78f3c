"""Tests that quotas, which only Swift headers can set, also apply to S3 writes."""

from __future__ import annotations

import asyncio

import pytest
from botocore.exceptions import ClientError

from core.real import RealEnv
from proxy.quota import Quotas
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.unit.proxy.s3.post_forms import encode_form, post_form, signed_fields
from tests.unit.proxy.s3.s3_harness import CREDENTIALS, S3Harness
from tests.unit.proxy.s3.s3_requests import BIG
from tests.unit.proxy.s3.signer import UNSIGNED

ACCOUNT = CREDENTIALS.account


def set_quotas(harness, bucket, **quotas):
    change = {f"meta:quota-{name}": str(value) for name, value in quotas.items()}
    harness.run(harness.store.update_container(ACCOUNT, bucket, change))


def assert_quota_exceeded(call, **options):
    with pytest.raises(ClientError) as caught:
        call(**options)
    assert caught.value.response["Error"]["Code"] == "QuotaExceeded"
    assert caught.value.response["ResponseMetadata"]["HTTPStatusCode"] == 403


def test_quota_applies_to_puts_and_copies(harness, s3, bucket):
    other = bucket + "-source"
    s3.create_bucket(Bucket=other)
    s3.put_object(Bucket=other, Key="six", Body=b"123456")
    set_quotas(harness, bucket, bytes=10, count=3)
    s3.put_object(Bucket=bucket, Key="a", Body=b"12345")
    assert_quota_exceeded(s3.put_object, Bucket=bucket, Key="b", Body=b"123456")
    assert_quota_exceeded(s3.copy_object, Bucket=bucket, Key="b", CopySource=f"{other}/six")
    s3.put_object(Bucket=bucket, Key="b", Body=b"1234")
    s3.copy_object(  # Only the metadata changes.
        Bucket=bucket,
        Key="a",
        CopySource=f"{bucket}/a",
        Metadata={"new": "yes"},
        MetadataDirective="REPLACE",
    )
    s3.put_object(Bucket=bucket, Key="c", Body=b"")
    assert_quota_exceeded(s3.put_object, Bucket=bucket, Key="d", Body=b"")


def test_quota_applies_to_form_uploads(harness, bucket):
    set_quotas(harness, bucket, bytes=10)
    fields = [("key", "a")]
    conditions = [{"bucket": bucket}, {"key": "a"}]
    form = signed_fields(conditions, fields)
    assert post_form(harness, bucket, encode_form(form, b"x" * 11)).code == "EntityTooLarge"
    assert post_form(harness, bucket, encode_form(form, b"x" * 10)).status == 204
    assert post_form(harness, bucket, encode_form(form, b"x")).code == "EntityTooLarge"


def test_pending_parts_count_towards_the_quota(harness, s3, bucket):
    set_quotas(harness, bucket, bytes=len(BIG) + 10)
    ids = [s3.create_multipart_upload(Bucket=bucket, Key="big")["UploadId"] for _ in range(2)]
    where = {"Bucket": bucket, "Key": "big"}
    first = s3.upload_part(**where, UploadId=ids[0], PartNumber=1, Body=BIG)
    assert_quota_exceeded(s3.upload_part, **where, UploadId=ids[0], PartNumber=2, Body=b"x" * 11)
    assert_quota_exceeded(s3.upload_part, **where, UploadId=ids[1], PartNumber=1, Body=b"x" * 11)
    s3.put_object(Bucket=bucket, Key="small", Body=b"x" * 11)
    parts = {"Parts": [{"PartNumber": 1, "ETag": first["ETag"]}]}
    assert_quota_exceeded(
        s3.complete_multipart_upload, **where, UploadId=ids[0], MultipartUpload=parts
    )
    s3.delete_object(Bucket=bucket, Key="small")
    s3.complete_multipart_upload(**where, UploadId=ids[0], MultipartUpload=parts)
    # A retried completion still succeeds.
    s3.complete_multipart_upload(**where, UploadId=ids[0], MultipartUpload=parts)
    assert_quota_exceeded(
        s3.upload_part_copy,
        **where,
        UploadId=ids[1],
        PartNumber=1,
        CopySource=f"{bucket}/big",
    )


def test_account_quota_is_enforced():
    harness = S3Harness()
    try:
        s3 = harness.client()
        s3.create_bucket(Bucket="one")
        harness.run(harness.store.update_account(ACCOUNT, {"swift:quota-bytes": "10"}))
        assert_quota_exceeded(s3.put_object, Bucket="one", Key="a", Body=b"x" * 11)
        s3.put_object(Bucket="one", Key="a", Body=b"x" * 10)
        assert harness.call("PUT", "/one/b", body=b"x", mode=UNSIGNED).code == "QuotaExceeded"
    finally:
        harness.stop()


def test_pending_parts_in_all_buckets_count_towards_account_quota():
    harness = S3Harness()
    try:
        s3 = harness.client()
        harness.run(harness.store.update_account(ACCOUNT, {"swift:quota-bytes": "10"}))
        for number, size in enumerate((6, 4)):
            bucket = f"bucket-{number}"
            s3.create_bucket(Bucket=bucket)
            upload_id = s3.create_multipart_upload(Bucket=bucket, Key="a")["UploadId"]
            where = {"Bucket": bucket, "Key": "a", "UploadId": upload_id, "PartNumber": 1}
            assert_quota_exceeded(
                s3.upload_part, **where, Body=b"x" * (size + 1 + 4 * (not number))
            )
            s3.upload_part(**where, Body=b"x" * size)
    finally:
        harness.stop()


class NoCountingStore(MemoryStore):
    """Store that fails the test if a container is counted."""

    async def count_container(self, account, container):
        raise AssertionError(container)


def test_containers_without_a_quota_are_not_counted():
    """Otherwise each writer would scan a busy container at least once a second."""

    async def scenario():
        store = NoCountingStore(RealEnv().wall_us, POLICIES)
        await store.create_container("a", "c", policy=None, change={})
        return await Quotas(store).remaining_bytes("a", "c", 5, now_us=1)

    assert asyncio.run(scenario()) is None


class NoStatisticsStore(NoCountingStore):
    """Store that also fails the test if containers are listed with their statistics."""

    async def list_containers(self, account, query):
        raise AssertionError(query)


def test_list_buckets_reads_no_statistics():
    harness = S3Harness(NoStatisticsStore(RealEnv().wall_us, POLICIES))
    try:
        harness.run(harness.store.create_container(ACCOUNT, "one", policy=None, change={}))
        assert b"<Name>one</Name>" in harness.call("GET", "/").body
    finally:
        harness.stop()
