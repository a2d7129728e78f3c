"""Tests of S3 object lock: configuration documents, headers and enforcement."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from proxy import large_objects
from proxy.s3 import lock
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import parse
from store.object_lock import BucketLock
from store.record import Draft
from tests.unit.proxy.s3.s3_requests import client_error, store_object

LATER = datetime(2090, 1, 1, tzinfo=UTC)
EARLIER = LATER - timedelta(days=1)
NOW_US = 1_800_000_000_000_000


@pytest.fixture
def locking(s3, bucket):
    """Create a bucket with object lock enabled."""
    name = f"{bucket}-locking"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


def put(s3, bucket, **options):
    return s3.put_object(Bucket=bucket, Key="k", Body=b"x", **options)["VersionId"]


def retention_options(mode="GOVERNANCE", until=LATER):
    return {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": until}


def lock_configuration(mode="GOVERNANCE", **period):
    default = {"Mode": mode, **period}
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": default}}


# -- Bucket configuration -------------------------------------------------------------------------


def test_object_lock_enables_versioning_permanently(s3, locking):
    assert s3.get_bucket_versioning(Bucket=locking)["Status"] == "Enabled"
    configuration = s3.get_object_lock_configuration(Bucket=locking)["ObjectLockConfiguration"]
    assert configuration == {"ObjectLockEnabled": "Enabled"}
    suspended = {"Status": "Suspended"}
    error = client_error(
        s3.put_bucket_versioning, Bucket=locking, VersioningConfiguration=suspended
    )
    assert error == ("InvalidBucketState", 409)


def test_object_lock_on_an_existing_bucket_requires_versioning(s3, bucket):
    again = {"Bucket": bucket, "ObjectLockEnabledForBucket": True}
    assert client_error(s3.create_bucket, **again) == ("BucketAlreadyOwnedByYou", 409)
    call = {"Bucket": bucket, "ObjectLockConfiguration": lock_configuration(Days=1)}
    assert client_error(s3.put_object_lock_configuration, **call) == ("InvalidBucketState", 409)
    missing = client_error(s3.get_object_lock_configuration, Bucket=bucket)
    assert missing == ("ObjectLockConfigurationNotFoundError", 404)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(**call)
    configuration = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert configuration == lock_configuration(Days=1)


def test_new_versions_get_the_default_retention(s3, locking):
    s3.put_object_lock_configuration(
        Bucket=locking, ObjectLockConfiguration=lock_configuration("COMPLIANCE", Years=1)
    )
    version = put(s3, locking)
    head = s3.head_object(Bucket=locking, Key="k")
    assert head["ObjectLockMode"] == "COMPLIANCE"
    length = head["ObjectLockRetainUntilDate"] - head["LastModified"]
    assert timedelta(days=364) < length < timedelta(days=367)
    assert client_error(s3.delete_object, Bucket=locking, Key="k", VersionId=version)[1] == 403


@pytest.mark.parametrize(
    ("inner", "code", "words"),
    [
        ("", "MalformedXML", ""),
        ("<ObjectLockEnabled>Disabled</ObjectLockEnabled>", "MalformedXML", ""),
        ("<Mode>governance</Mode><Days>1</Days>", "MalformedXML", ""),
        ("<Mode>GOVERNANCE</Mode>", "MalformedXML", ""),
        ("<Mode>GOVERNANCE</Mode><Days>1</Days><Years>1</Years>", "MalformedXML", ""),
        ("<Mode>GOVERNANCE</Mode><Days>soon</Days>", "MalformedXML", ""),
        ("<Mode>GOVERNANCE</Mode><Days>0</Days>", "InvalidArgument", "positive integer"),
        ("<Mode>GOVERNANCE</Mode><Years>-1</Years>", "InvalidArgument", "positive integer"),
        ("<Mode>GOVERNANCE</Mode><Years>101</Years>", "InvalidArgument", "too large"),
        ("<DefaultEventHold/>", "NotImplemented", ""),
    ],
)
def test_invalid_lock_configuration_is_rejected(inner, code, words):
    if inner and "Enabled" not in inner:
        rule_ = f"<Rule><DefaultRetention>{inner}</DefaultRetention></Rule>"
        inner = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule_}"
    root = "ObjectLockConfiguration"
    with pytest.raises(S3Error) as rejected:
        lock.parse_configuration(parse(f"<{root}>{inner}</{root}>".encode(), root))
    assert rejected.value.code == code
    assert words in rejected.value.message


def test_default_retention_may_be_100_years():
    root = "ObjectLockConfiguration"
    for bucket_lock in (BucketLock("COMPLIANCE", years=100), BucketLock("GOVERNANCE", days=36_500)):
        assert (
            lock.parse_configuration(parse(lock.render_configuration(bucket_lock), root))
            == bucket_lock
        )


# -- Object versions ------------------------------------------------------------------------------


def test_lock_headers_are_stored_and_returned(s3, locking):
    version = put(s3, locking, **retention_options(), ObjectLockLegalHoldStatus="ON")
    response = s3.get_object(Bucket=locking, Key="k")
    assert (response["ObjectLockMode"], response["ObjectLockRetainUntilDate"]) == (
        "GOVERNANCE",
        LATER,
    )
    assert response["ObjectLockLegalHoldStatus"] == "ON"
    params = {"Bucket": locking, "Key": "k", "VersionId": version}
    retention = s3.get_object_retention(**params)["Retention"]
    assert retention == {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
    assert s3.get_object_legal_hold(**params)["LegalHold"] == {"Status": "ON"}


def test_copy_does_not_inherit_the_source_lock(s3, locking):
    put(s3, locking, **retention_options())
    source = {"Bucket": locking, "Key": "k"}
    s3.copy_object(Bucket=locking, Key="plain", CopySource=source)
    assert "ObjectLockMode" not in s3.head_object(Bucket=locking, Key="plain")
    s3.copy_object(Bucket=locking, Key="own", CopySource=source, **retention_options("COMPLIANCE"))
    assert s3.head_object(Bucket=locking, Key="own")["ObjectLockMode"] == "COMPLIANCE"


def test_multipart_upload_uses_the_lock_given_at_creation(s3, locking):
    created = s3.create_multipart_upload(Bucket=locking, Key="m", **retention_options())
    params = {"Bucket": locking, "Key": "m", "UploadId": created["UploadId"]}
    part = s3.upload_part(PartNumber=1, Body=b"parts", **params)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    s3.complete_multipart_upload(MultipartUpload=parts, **params)
    assert s3.head_object(Bucket=locking, Key="m")["ObjectLockRetainUntilDate"] == LATER
    other = s3.create_multipart_upload(Bucket=locking, Key="m", **retention_options("COMPLIANCE"))
    s3.abort_multipart_upload(Bucket=locking, Key="m", UploadId=other["UploadId"])


def test_governance_can_be_bypassed_but_compliance_cannot(s3, locking):
    params = {"Bucket": locking, "Key": "k"}
    for mode, bypassed in (("GOVERNANCE", True), ("COMPLIANCE", False)):
        version = put(s3, locking, **retention_options(mode))
        assert client_error(s3.delete_object, VersionId=version, **params) == ("AccessDenied", 403)
        shorter = {"Retention": {"Mode": mode, "RetainUntilDate": EARLIER}, "VersionId": version}
        longer = {"Retention": {"Mode": mode, "RetainUntilDate": LATER + timedelta(days=1)}}
        s3.put_object_retention(VersionId=version, **longer, **params)
        assert client_error(s3.put_object_retention, **shorter, **params) == ("AccessDenied", 403)
        with_bypass = {"BypassGovernanceRetention": True, **params}
        if bypassed:
            s3.put_object_retention(**shorter, **with_bypass)
            s3.put_object_retention(Retention={}, VersionId=version, **with_bypass)
            assert client_error(s3.get_object_retention, **params) == (
                "NoSuchObjectLockConfiguration",
                404,
            )
            s3.delete_object(VersionId=version, **params)
        else:
            assert client_error(s3.put_object_retention, **shorter, **with_bypass)[1] == 403
            assert client_error(s3.delete_object, VersionId=version, **with_bypass)[1] == 403


def test_a_legal_hold_protects_until_it_is_lifted(s3, locking):
    version = put(s3, locking)
    params = {"Bucket": locking, "Key": "k", "VersionId": version}
    assert client_error(s3.get_object_legal_hold, **params)[0] == "NoSuchObjectLockConfiguration"
    s3.put_object_legal_hold(LegalHold={"Status": "ON"}, **params)
    assert client_error(s3.delete_object, BypassGovernanceRetention=True, **params)[1] == 403
    s3.put_object_legal_hold(LegalHold={"Status": "OFF"}, **params)
    assert s3.get_object_legal_hold(**params)["LegalHold"] == {"Status": "OFF"}
    s3.delete_object(**params)


def test_locking_requires_a_bucket_with_object_lock(s3, bucket):
    assert (
        client_error(s3.put_object, Bucket=bucket, Key="k", **retention_options())[0]
        == "InvalidRequest"
    )
    s3.put_object(Bucket=bucket, Key="k")
    params = {"Bucket": bucket, "Key": "k"}
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
    for call, more in (
        (s3.get_object_retention, {}),
        (s3.put_object_retention, {"Retention": retention}),
        (s3.get_object_legal_hold, {}),
        (s3.put_object_legal_hold, {"LegalHold": {"Status": "ON"}}),
    ):
        assert client_error(call, **params, **more) == ("InvalidRequest", 400)


def test_put_with_lock_headers_requires_a_checksum(harness, s3, locking):
    """AWS requires this, because corrupt locked data could not be fixed for years.

    A signed SHA-256 payload counts as a checksum.
    """
    headers = {"x-amz-object-lock-legal-hold": "ON"}
    sent = {"headers": headers, "body": b"x"}
    rejected = harness.call("PUT", f"/{locking}/k", **sent, mode="UNSIGNED-PAYLOAD")
    assert (rejected.status, rejected.code) == (400, "InvalidRequest")
    headers["content-md5"] = "nd1Pc/0xxTJyhHWSKoTXNA=="
    assert harness.call("PUT", f"/{locking}/k", **sent, mode="UNSIGNED-PAYLOAD").code == "BadDigest"
    del headers["content-md5"]
    assert harness.call("PUT", f"/{locking}/k", **sent).status == 200


def test_default_retention_does_not_require_a_checksum(harness, s3, locking):
    """Clients unaware of object lock, such as s3cmd and presigned uploads, keep working."""
    s3.put_object_lock_configuration(
        Bucket=locking, ObjectLockConfiguration=lock_configuration(Days=1)
    )
    assert harness.call("PUT", f"/{locking}/k", body=b"x", mode="UNSIGNED-PAYLOAD").status == 200
    assert s3.head_object(Bucket=locking, Key="k")["ObjectLockMode"] == "GOVERNANCE"


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"mode": "GOVERNANCE"}, "must both be supplied"),
        ({"retain-until-date": "2090-01-01T00:00:00Z"}, "must both be supplied"),
        ({"mode": "BAD", "retain-until-date": "2090-01-01T00:00:00Z"}, "Unknown wormMode"),
        ({"mode": "GOVERNANCE", "retain-until-date": "tomorrow"}, "ISO 8601"),
        ({"mode": "GOVERNANCE", "retain-until-date": "2090-01-01"}, "ISO 8601"),
        ({"mode": "GOVERNANCE", "retain-until-date": "9999-12-31T23:59:59Z"}, "ISO 8601"),
        ({"mode": "GOVERNANCE", "retain-until-date": "2020-01-01T00:00:00Z"}, "in the future"),
        ({"legal-hold": "MAYBE"}, "'ON' or 'OFF'"),
    ],
)
def test_invalid_lock_headers_are_rejected(given, words):
    headers = {f"x-amz-object-lock-{name}".encode(): text.encode() for name, text in given.items()}
    with pytest.raises(S3Error, match=words) as rejected:
        lock.parse_headers(headers, NOW_US)
    assert rejected.value.code == "InvalidArgument"


@pytest.mark.parametrize(
    ("inner", "code"),
    [
        ("<Mode>GOVERNANCE</Mode>", "MalformedXML"),
        ("<RetainUntilDate>2090-01-01T00:00:00Z</RetainUntilDate>", "MalformedXML"),
        ("<EventHold>ON</EventHold>", "NotImplemented"),
        (
            "<Mode>GOVERNANCE</Mode><RetainUntilDate>2020-01-01T00:00:00Z</RetainUntilDate>",
            "InvalidArgument",
        ),
    ],
)
def test_invalid_retention_document_is_rejected(inner, code):
    with pytest.raises(S3Error) as rejected:
        lock.parse_retention(parse(f"<Retention>{inner}</Retention>".encode(), "Retention"), NOW_US)
    assert rejected.value.code == code


def test_retention_time_respects_time_zone_and_milliseconds():
    headers = {
        b"x-amz-object-lock-mode": b"GOVERNANCE",
        b"x-amz-object-lock-retain-until-date": b"2090-01-01T02:00:00.1234+02:00",
    }
    until = lock.parse_headers(headers, NOW_US)["lock:until-us"]
    assert lock.format_retain_until(until) == "2090-01-01T00:00:00.124Z"


def test_symlink_cannot_be_locked(harness, s3, bucket):
    """The symlink was created before object lock was enabled on the bucket."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    store_object(
        harness,
        bucket,
        "link",
        b"",
        Draft("a/b", {large_objects.LINK: f"{bucket}/k"}, etag="e" * 32),
    )
    put(s3, bucket)
    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration=lock_configuration(Days=1)
    )
    params = {"Bucket": bucket, "Key": "link"}
    until = {"Mode": "COMPLIANCE", "RetainUntilDate": LATER}
    assert client_error(s3.put_object_retention, Retention=until, **params) == (
        "InvalidRequest",
        400,
    )
    on = {"Status": "ON"}
    assert client_error(s3.put_object_legal_hold, LegalHold=on, **params) == ("InvalidRequest", 400)
