"""Versions through the S3 API."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from tests.unit.proxy_s3.site import CREDENTIALS
from tests.unit.proxy_s3.test_object_api import refusal


@pytest.fixture
def versioned(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def put(s3, bucket, body, key="k"):
    return s3.put_object(Bucket=bucket, Key=key, Body=body)["VersionId"]


def ids(s3, bucket, kind="Versions"):
    return [row["VersionId"] for row in s3.list_object_versions(Bucket=bucket).get(kind, [])]


def test_a_bucket_without_versioning_says_nothing_of_it(s3, bucket):
    """No status, and no version ids."""
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    assert "VersionId" not in s3.put_object(Bucket=bucket, Key="k", Body=b"1")
    assert "VersionId" not in s3.head_object(Bucket=bucket, Key="k")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == "null"


def test_every_version_is_read_by_its_id(s3, versioned):
    """Bodies, heads, tags and copies."""
    first, second = put(s3, versioned, b"one"), put(s3, versioned, b"two")
    assert ids(s3, versioned) == [second, first]
    assert s3.get_object(Bucket=versioned, Key="k")["Body"].read() == b"two"
    found = s3.get_object(Bucket=versioned, Key="k", VersionId=first)
    assert (found["VersionId"], found["Body"].read()) == (first, b"one")
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_object_tagging(Bucket=versioned, Key="k", VersionId=first, Tagging=tags)
    assert s3.get_object_tagging(Bucket=versioned, Key="k")["TagSet"] == []
    assert s3.get_object_tagging(Bucket=versioned, Key="k", VersionId=first)["TagSet"]
    source = {"Bucket": versioned, "Key": "k", "VersionId": first}
    copy = s3.copy_object(Bucket=versioned, Key="k", CopySource=source)
    assert copy["CopySourceVersionId"] == first
    assert s3.get_object(Bucket=versioned, Key="k")["Body"].read() == b"one"
    assert ids(s3, versioned) == [copy["VersionId"], second, first]


def test_a_marker_hides_and_can_be_removed(s3, versioned):
    """Its own id answers 405; without it the object is back."""
    version = put(s3, versioned, b"one")
    deleted = s3.delete_object(Bucket=versioned, Key="k")
    assert deleted["DeleteMarker"] is True
    marker = deleted["VersionId"]
    with pytest.raises(s3.exceptions.NoSuchKey) as caught:
        s3.get_object(Bucket=versioned, Key="k")
    headers = caught.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert (headers["x-amz-delete-marker"], headers["x-amz-version-id"]) == ("true", marker)
    for call in (s3.get_object, s3.head_object):
        assert refusal(call, Bucket=versioned, Key="k", VersionId=marker)[1] == 405
    assert ids(s3, versioned, "DeleteMarkers") == [marker]
    assert "Contents" not in s3.list_objects_v2(Bucket=versioned)
    with pytest.raises(ClientError, match="delete all versions") as caught:
        s3.delete_bucket(Bucket=versioned)
    assert caught.value.response["Error"]["Code"] == "BucketNotEmpty"
    gone = s3.delete_object(Bucket=versioned, Key="k", VersionId=marker)
    assert (gone["DeleteMarker"], gone["VersionId"]) == (True, marker)
    assert s3.head_object(Bucket=versioned, Key="k")["VersionId"] == version


def test_many_deletions_tell_markers_and_versions(s3, versioned):
    """As DeleteObject does for one."""
    version = put(s3, versioned, b"one")
    put(s3, versioned, b"two", "other")
    entries = [
        {"Key": "k", "VersionId": version},
        {"Key": "other"},
        {"Key": "none", "VersionId": "null"},
    ]
    answer = s3.delete_objects(Bucket=versioned, Delete={"Objects": entries})
    assert "Errors" not in answer
    first, second, third = answer["Deleted"]
    assert (first["VersionId"], "DeleteMarker" in first) == (version, False)
    assert second["DeleteMarkerVersionId"] == ids(s3, versioned, "DeleteMarkers")[0]
    assert third["Key"] == "none"


def test_versions_that_are_not_there(s3, versioned):
    """Well-formed ids are missing, others are invalid; removing what is missing succeeds."""
    put(s3, versioned, b"one")
    missing = "0123456789abcdef" * 2
    call = {"Bucket": versioned, "Key": "k"}
    assert refusal(s3.get_object, VersionId=missing, **call) == ("NoSuchVersion", 404)
    assert refusal(s3.get_object, VersionId="v1", **call) == ("InvalidArgument", 400)
    assert s3.delete_object(VersionId=missing, **call)["ResponseMetadata"]["HTTPStatusCode"] == 204


def test_suspended_versioning_makes_null_versions(s3, versioned):
    """Which replace each other."""
    kept = put(s3, versioned, b"one")
    s3.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Suspended"})
    for body in (b"two", b"three"):
        assert "VersionId" not in s3.put_object(Bucket=versioned, Key="k", Body=body)
    assert ids(s3, versioned) == ["null", kept]
    assert s3.delete_object(Bucket=versioned, Key="k")["VersionId"] == "null"


def test_a_state_of_versioning_that_does_not_exist_is_refused(s3, bucket, site):
    """As is MFA deletion."""
    body = b"<VersioningConfiguration><Status>On</Status></VersioningConfiguration>"
    assert site.call("PUT", f"/{bucket}", ["versioning"], body=body).status == 400
    body = body.replace(b"On<", b"Enabled<").replace(b"</V", b"<MfaDelete>Enabled</MfaDelete></V")
    assert site.call("PUT", f"/{bucket}", ["versioning"], body=body).status == 501


def test_an_upload_in_parts_makes_a_version(s3, versioned):
    """Like any other."""
    before = put(s3, versioned, b"one")
    begun = s3.create_multipart_upload(Bucket=versioned, Key="k")
    about = {"Bucket": versioned, "Key": "k", "UploadId": begun["UploadId"]}
    part = s3.upload_part(PartNumber=1, Body=b"parts", **about)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    made = s3.complete_multipart_upload(MultipartUpload=parts, **about)
    assert ids(s3, versioned) == [made["VersionId"], before]


def test_a_listing_of_versions_goes_on_in_the_middle_of_a_key(s3, versioned):
    """By both markers."""
    made = [put(s3, versioned, b"%d" % n) for n in range(5)]
    pages = s3.get_paginator("list_object_versions").paginate(
        Bucket=versioned, PaginationConfig={"PageSize": 2}
    )
    assert [row["VersionId"] for page in pages for row in page["Versions"]] == made[::-1]


def test_a_bucket_whose_versions_go_elsewhere_keeps_none(s3, site, bucket):
    """Swift's older modes and versions exclude each other."""
    change = {"swift:archive": "stack/old"}
    site.run(site.store.update_container(CREDENTIALS.account, bucket, change))
    status = {"Status": "Enabled"}
    refused = refusal(s3.put_bucket_versioning, Bucket=bucket, VersioningConfiguration=status)
    assert refused == ("InvalidBucketState", 409)
