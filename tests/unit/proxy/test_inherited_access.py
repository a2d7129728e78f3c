"""Tests that Swift operations that reuse a record cannot bypass the bucket policy."""

from __future__ import annotations

import json

import pytest

from tests.unit.proxy.harness import allow, deny

PUBLIC_IF_TAGGED = allow("s3:GetObject", StringEquals={"s3:ExistingObjectTag/public": "yes"})
PUBLIC_TAG = {"x-amz-tagging": "public=yes"}


def set_versioning(cloud, status: str) -> None:
    body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    assert cloud.s3("PUT", "bkt?versioning", body=body.encode()).status == 200


@pytest.mark.parametrize("headers", [{"x-amz-acl": "public-read"}, PUBLIC_TAG])
def test_restoring_a_version_does_not_republish_it(cloud, headers):
    assert cloud.s3("DELETE", "bkt?ownershipControls").status == 204
    set_versioning(cloud, "Enabled")
    version_id = cloud.s3("PUT", "bkt/k", headers, b"old").headers["x-amz-version-id"]
    cloud.set_policy(PUBLIC_IF_TAGGED, deny("s3:PutObjectTagging"))
    assert cloud.s3("GET", "bkt/k", who="").status == 200
    cloud.s3("PUT", "bkt/k", body=b"new")
    assert cloud.swift("PUT", f"bkt/k?version-id={version_id}").status == 201
    assert cloud.s3("GET", "bkt/k").body == b"old"
    assert cloud.s3("GET", "bkt/k", who="").status == 403


@pytest.mark.parametrize("action", ["s3:PutObject", "s3:PutObjectTagging"])
def test_a_copy_does_not_inherit_tags_that_the_policy_denies(cloud, action):
    cloud.s3("PUT", "bkt/source", PUBLIC_TAG, b"data")
    cloud.set_policy(
        PUBLIC_IF_TAGGED, deny(action, StringEquals={"s3:RequestObjectTag/public": "yes"})
    )
    assert cloud.swift("PUT", "bkt/copy", {"x-copy-from": "/bkt/source"}).status == 201
    assert cloud.s3("GET", "bkt/source", who="").status == 200
    assert cloud.s3("GET", "bkt/copy", who="").status == 403


def test_a_deletion_respects_a_deny_on_the_archived_copy(cloud):
    cloud.s3("PUT", "archive")
    cloud.swift("POST", "bkt", {"x-versions-location": "archive"})
    for body in (b"1", b"2"):
        cloud.s3("PUT", "bkt/k", body=body)
    [copy] = json.loads(cloud.swift("GET", "archive?format=json").body)
    statement = deny("s3:DeleteObject") | {"Resource": f"arn:aws:s3:::archive/{copy['name']}"}
    assert cloud.set_policy(statement, bucket="archive").status == 204
    assert cloud.swift("DELETE", "bkt/k").status == 403
    assert cloud.swift("GET", f"archive/{copy['name']}").body == b"1"


def test_a_listing_does_not_restart_when_the_null_version_is_replaced(cloud):
    cloud.s3("PUT", "bkt/k")
    set_versioning(cloud, "Enabled")
    for key in "kkkz":
        cloud.s3("PUT", f"bkt/{key}")
    set_versioning(cloud, "Suspended")
    [marker] = cloud.s3("GET", "bkt?versions&max-keys=4").elements("NextVersionIdMarker")
    cloud.s3("PUT", "bkt/k")
    page = cloud.s3("GET", f"bkt?versions&key-marker=k&version-id-marker={marker}")
    assert page.elements("Key") == ["z"]
