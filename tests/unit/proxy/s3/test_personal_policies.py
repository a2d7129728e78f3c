"""Tests that every S3 handler checks an IAM user's policies for each object."""

from __future__ import annotations

import json

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from core.aws.caller import AccessKey, IamAttributes, Identity
from tests.unit.proxy.s3.s3_harness import S3Harness

ACCESS, SECRET = "AKIAEXAMPLE0000BOB00", "secret"
ALLOWED_RESOURCES = ["arn:aws:s3:::box/open/*", "arn:aws:s3:::new"]


def allow(*actions, resource=ALLOWED_RESOURCES, **more):
    return {"Effect": "Allow", "Action": actions, "Resource": resource, **more}


STATEMENTS = [
    allow("s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:CreateBucket"),
    allow(
        "s3:ListBucket", resource="arn:aws:s3:::box",
        Condition={"StringLike": {"s3:prefix": "open/*"}},
    ),
]  # fmt: skip


@pytest.fixture(scope="module")
def harness():
    running = S3Harness()
    text = json.dumps({"Version": "2012-10-17", "Statement": STATEMENTS})
    bob = Identity("bob", "AUTH_admin", operator=False, reader=False, iam=IamAttributes(((text,),)))
    running.front._authenticator.keys[ACCESS] = AccessKey(SECRET, bob)
    root = running.client()
    root.create_bucket(Bucket="box")
    for key in ("open/k", "shut/k"):
        root.put_object(Bucket="box", Key=key, Body=b"hello")
    yield running
    running.stop()


@pytest.fixture(scope="module")
def bob(harness):
    return boto3.client(
        "s3",
        endpoint_url=f"http://{harness.host}",
        aws_access_key_id=ACCESS,
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
    )


@pytest.mark.parametrize(
    ("method", "given", "allowed"),
    [
        ("get_object", {"Key": "open/k"}, True),
        ("get_object", {"Key": "shut/k"}, False),
        ("head_object", {"Key": "shut/none"}, False),
        ("put_object", {"Key": "open/new"}, True),
        ("put_object", {"Key": "shut/new"}, False),
        ("put_object", {"Key": "open/new", "Tagging": "a=b"}, False),
        ("put_object", {"Key": "open/new", "ACL": "public-read"}, False),
        ("copy_object", {"Key": "open/copy", "CopySource": "box/open/k"}, True),
        ("copy_object", {"Key": "open/copy", "CopySource": "box/shut/k"}, False),
        ("copy_object", {"Key": "shut/copy", "CopySource": "box/open/k"}, False),
        ("create_multipart_upload", {"Key": "open/parts"}, True),
        ("create_multipart_upload", {"Key": "shut/parts"}, False),
        ("list_objects_v2", {"Prefix": "open/"}, True),
        ("list_objects_v2", {"Prefix": ""}, False),
        ("list_object_versions", {"Prefix": "open/"}, False),
        ("get_object_tagging", {"Key": "open/k"}, False),
        ("put_bucket_policy", {"Policy": "{}"}, False),
        ("delete_bucket", {}, False),
        ("create_bucket", {"Bucket": "new"}, True),
        ("create_bucket", {"Bucket": "newer"}, False),
        ("create_bucket", {"Bucket": "new", "ObjectOwnership": "BucketOwnerPreferred"}, False),
    ],
)
def test_iam_user_can_do_only_what_the_policy_allows(bob, method, given, allowed):
    try:
        response = getattr(bob, method)(**{"Bucket": "box", **given})
    except ClientError as error:
        response = error.response
    status = response["ResponseMetadata"]["HTTPStatusCode"]
    assert status == 403 if not allowed else status < 300


def test_batch_delete_is_authorized_per_key(harness, bob):
    """A denied key is not deleted and is reported as an error."""
    harness.client().put_object(Bucket="box", Key="open/gone")
    keys = [{"Key": key} for key in ("open/gone", "shut/k")]
    response = bob.delete_objects(Bucket="box", Delete={"Objects": keys})
    assert [entry["Key"] for entry in response["Deleted"]] == ["open/gone"]
    assert [(entry["Key"], entry["Code"]) for entry in response["Errors"]] == [
        ("shut/k", "AccessDenied")
    ]


def test_listing_buckets_requires_its_own_permission(bob):
    """The required action is s3:ListAllMyBuckets."""
    with pytest.raises(ClientError, match="AccessDenied"):
        bob.list_buckets()


def test_swift_acls_do_not_apply_to_iam_users(harness, bob):
    """A Swift ACL for all token holders does not cover IAM users, which have no token."""
    harness.run(
        harness.store.update_container("AUTH_admin", "box", {"swift:read": "*:*,AUTH_admin:*"})
    )
    with pytest.raises(ClientError, match="AccessDenied"):
        bob.get_object(Bucket="box", Key="shut/k")
