"""A user of IAM at the S3 front: every handler asks their own policies, for each object that it touches."""

from __future__ import annotations

import json

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from proxy.caller import AccessKey, Holder, Identity
from tests.unit.proxy_s3.site import Site

ACCESS, SECRET = "AKIAEXAMPLE0000BOB00", "secret"
OPEN = ["arn:aws:s3:::box/open/*", "arn:aws:s3:::new"]


def allow(*actions, resource=OPEN, **more):
    return {"Effect": "Allow", "Action": actions, "Resource": resource, **more}


STATEMENTS = [
    allow("s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:CreateBucket"),
    allow("s3:ListBucket", resource="arn:aws:s3:::box", Condition={"StringLike": {"s3:prefix": "open/*"}}),
]  # fmt: skip


@pytest.fixture(scope="module")
def site():
    running = Site()
    text = json.dumps({"Version": "2012-10-17", "Statement": STATEMENTS})
    bob = Identity("bob", "AUTH_admin", operator=False, reader=False, holder=Holder(((text,),)))
    running.front._gate.keys[ACCESS] = AccessKey(SECRET, bob)
    root = running.client()
    root.create_bucket(Bucket="box")
    for key in ("open/k", "shut/k"):
        root.put_object(Bucket="box", Key=key, Body=b"hello")
    yield running
    running.stop()


@pytest.fixture(scope="module")
def bob(site):
    return boto3.client(
        "s3",
        endpoint_url=f"http://{site.host}",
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
def test_a_user_does_what_a_policy_allows(bob, method, given, allowed):
    """And nothing beside it."""
    try:
        answer = getattr(bob, method)(**{"Bucket": "box", **given})
    except ClientError as error:
        answer = error.response
    status = answer["ResponseMetadata"]["HTTPStatusCode"]
    assert status == 403 if not allowed else status < 300


def test_many_deletions_are_decided_one_by_one(site, bob):
    """What may not go stays, and is named."""
    site.client().put_object(Bucket="box", Key="open/gone")
    keys = [{"Key": key} for key in ("open/gone", "shut/k")]
    answer = bob.delete_objects(Bucket="box", Delete={"Objects": keys})
    assert [one["Key"] for one in answer["Deleted"]] == ["open/gone"]
    assert [(one["Key"], one["Code"]) for one in answer["Errors"]] == [("shut/k", "AccessDenied")]


def test_services_without_the_right_list_no_buckets(bob):
    """ListAllMyBuckets is an action of its own."""
    with pytest.raises(ClientError, match="AccessDenied"):
        bob.list_buckets()


def test_lists_for_a_projects_people_are_not_for_its_users_of_iam(site, bob):
    """What a container gives everybody with a token, in Swift, is for who has one."""
    site.run(site.store.update_container("AUTH_admin", "box", {"swift:read": "*:*,AUTH_admin:*"}))
    with pytest.raises(ClientError, match="AccessDenied"):
        bob.get_object(Bucket="box", Key="shut/k")
