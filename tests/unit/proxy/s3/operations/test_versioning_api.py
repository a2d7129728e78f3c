"""Tests of object versioning through the S3 API."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from tests.unit.proxy.s3.s3_harness import CREDENTIALS
from tests.unit.proxy.s3.s3_requests import client_error


@pytest.fixture
def versioned(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def put(s3, bucket, body, key="k"):
    return s3.put_object(Bucket=bucket, Key=key, Body=body)["VersionId"]


def listed_version_ids(s3, bucket, kind="Versions"):
    return [row["VersionId"] for row in s3.list_object_versions(Bucket=bucket).get(kind, [])]


def test_unversioned_bucket_reports_no_status_or_version_ids(s3, bucket):
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    assert "VersionId" not in s3.put_object(Bucket=bucket, Key="k", Body=b"1")
    assert "VersionId" not in s3.head_object(Bucket=bucket, Key="k")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == "null"


def test_every_version_is_read_by_its_id(s3, versioned):
    """Reads, tagging and copies all accept a version ID."""
    first, second = put(s3, versioned, b"one"), put(s3, versioned, b"two")
    assert listed_version_ids(s3, versioned) == [second, first]
    assert s3.get_object(Bucket=versioned, Key="k")["Body"].read() == b"two"
    response = s3.get_object(Bucket=versioned, Key="k", VersionId=first)
    assert (response["VersionId"], response["Body"].read()) == (first, b"one")
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_object_tagging(Bucket=versioned, Key="k", VersionId=first, Tagging=tags)
    assert s3.get_object_tagging(Bucket=versioned, Key="k")["TagSet"] == []
    assert s3.get_object_tagging(Bucket=versioned, Key="k", VersionId=first)["TagSet"]
    source = {"Bucket": versioned, "Key": "k", "VersionId": first}
    copy = s3.copy_object(Bucket=versioned, Key="k", CopySource=source)
    assert copy["CopySourceVersionId"] == first
    assert s3.get_object(Bucket=versioned, Key="k")["Body"].read() == b"one"
    assert listed_version_ids(s3, versioned) == [copy["VersionId"], second, first]


def test_delete_marker_hides_the_object_until_removed(s3, versioned):
    """Reading the marker by its own version ID gives 405."""
    version = put(s3, versioned, b"one")
    deleted = s3.delete_object(Bucket=versioned, Key="k")
    assert deleted["DeleteMarker"] is True
    marker = deleted["VersionId"]
    with pytest.raises(s3.exceptions.NoSuchKey) as caught:
        s3.get_object(Bucket=versioned, Key="k")
    headers = caught.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert (headers["x-amz-delete-marker"], headers["x-amz-version-id"]) == ("true", marker)
    for call in (s3.get_object, s3.head_object):
        assert client_error(call, Bucket=versioned, Key="k", VersionId=marker)[1] == 405
    assert listed_version_ids(s3, versioned, "DeleteMarkers") == [marker]
    assert "Contents" not in s3.list_objects_v2(Bucket=versioned)
    with pytest.raises(ClientError, match="delete all versions") as caught:
        s3.delete_bucket(Bucket=versioned)
    assert caught.value.response["Error"]["Code"] == "BucketNotEmpty"
    removed = s3.delete_object(Bucket=versioned, Key="k", VersionId=marker)
    assert (removed["DeleteMarker"], removed["VersionId"]) == (True, marker)
    assert s3.head_object(Bucket=versioned, Key="k")["VersionId"] == version


def test_batch_delete_reports_markers_and_versions(s3, versioned):
    """Each entry reports the same fields as DeleteObject."""
    version = put(s3, versioned, b"one")
    put(s3, versioned, b"two", "other")
    entries = [
        {"Key": "k", "VersionId": version},
        {"Key": "other"},
        {"Key": "none", "VersionId": "null"},
    ]
    response = s3.delete_objects(Bucket=versioned, Delete={"Objects": entries})
    assert "Errors" not in response
    first, second, third = response["Deleted"]
    assert (first["VersionId"], "DeleteMarker" in first) == (version, False)
    assert second["DeleteMarkerVersionId"] == listed_version_ids(s3, versioned, "DeleteMarkers")[0]
    assert third["Key"] == "none"


def test_missing_version_id_is_404_and_malformed_is_400(s3, versioned):
    """A well-formed unknown ID gives 404 and a malformed one 400.

    Deleting a missing version succeeds.
    """
    put(s3, versioned, b"one")
    missing = "0123456789abcdef" * 2
    call = {"Bucket": versioned, "Key": "k"}
    assert client_error(s3.get_object, VersionId=missing, **call) == ("NoSuchVersion", 404)
    assert client_error(s3.get_object, VersionId="v1", **call) == ("InvalidArgument", 400)
    assert s3.delete_object(VersionId=missing, **call)["ResponseMetadata"]["HTTPStatusCode"] == 204


def test_suspended_versioning_creates_null_versions(s3, versioned):
    """Each null version replaces the previous one."""
    first_version = put(s3, versioned, b"one")
    s3.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Suspended"})
    for body in (b"two", b"three"):
        assert "VersionId" not in s3.put_object(Bucket=versioned, Key="k", Body=body)
    assert listed_version_ids(s3, versioned) == ["null", first_version]
    assert s3.delete_object(Bucket=versioned, Key="k")["VersionId"] == "null"


def test_invalid_versioning_status_is_rejected(s3, bucket, harness):
    """MFA delete is rejected too, as not implemented."""
    body = b"<VersioningConfiguration><Status>On</Status></VersioningConfiguration>"
    assert harness.call("PUT", f"/{bucket}", ["versioning"], body=body).status == 400
    body = body.replace(b"On<", b"Enabled<").replace(b"</V", b"<MfaDelete>Enabled</MfaDelete></V")
    assert harness.call("PUT", f"/{bucket}", ["versioning"], body=body).status == 501


def test_multipart_upload_creates_a_version(s3, versioned):
    before = put(s3, versioned, b"one")
    created = s3.create_multipart_upload(Bucket=versioned, Key="k")
    params = {"Bucket": versioned, "Key": "k", "UploadId": created["UploadId"]}
    part = s3.upload_part(PartNumber=1, Body=b"parts", **params)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    completed = s3.complete_multipart_upload(MultipartUpload=parts, **params)
    assert listed_version_ids(s3, versioned) == [completed["VersionId"], before]


def test_version_listing_can_resume_within_a_key(s3, versioned):
    """Pagination uses both the key marker and the version ID marker."""
    version_ids = [put(s3, versioned, b"%d" % n) for n in range(5)]
    pages = s3.get_paginator("list_object_versions").paginate(
        Bucket=versioned, PaginationConfig={"PageSize": 2}
    )
    assert [row["VersionId"] for page in pages for row in page["Versions"]] == version_ids[::-1]


def test_versioning_is_rejected_with_legacy_swift_archiving(s3, harness, bucket):
    """Swift's legacy versioning modes and S3 versioning are mutually exclusive."""
    change = {"swift:archive": "stack/old"}
    harness.run(harness.store.update_container(CREDENTIALS.account, bucket, change))
    status = {"Status": "Enabled"}
    error = client_error(s3.put_bucket_versioning, Bucket=bucket, VersioningConfiguration=status)
    assert error == ("InvalidBucketState", 409)
