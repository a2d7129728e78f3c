"""Tests for bucket policies, ACLs, ownership and the public access block via boto3."""

from __future__ import annotations

import json

import pytest
from botocore.exceptions import ClientError

from core.aws.caller import Identity
from core.aws.principal import canonical_id
from proxy.bucket_directory import BucketDirectory
from proxy.quota import Quotas
from proxy.s3.call import Call
from proxy.s3.operations import access
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import Target
from proxy.s3.sigv4 import unsigned
from tests.support.static_authenticator import StaticAuthenticator
from tests.unit.proxy.s3.s3_harness import CREDENTIALS
from tests.unit.proxy.s3.s3_requests import client_error
from tests.unit.proxy.s3.signer import RawRequest

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
OTHER = canonical_id("AUTH_other")


def policy(bucket, principal="*", action="s3:GetObject"):
    return json.dumps(
        {
            "Version": "2012-10-17",
            "Statement": {
                "Effect": "Allow",
                "Principal": principal,
                "Action": action,
                "Resource": f"arn:aws:s3:::{bucket}/*",
            },
        }
    )


def grants_of(response):
    """Return the (grantee, permission) pairs of an ACL response."""
    return {
        (grant["Grantee"].get("URI") or grant["Grantee"]["ID"], grant["Permission"])
        for grant in response["Grants"]
    }


def bucket_attributes(harness, bucket):
    """Return the stored attributes of a bucket."""
    return harness.run(harness.store.get_container(CREDENTIALS.account, bucket)).attributes


def test_policy_is_returned_unchanged(s3, bucket):
    """The policy round-trips byte for byte, has a public status, and can be deleted."""
    text = policy(bucket) + " "
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"] is True
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, {"AWS": "other"}))
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"] is False
    s3.delete_bucket_policy(Bucket=bucket)
    assert client_error(s3.get_bucket_policy, Bucket=bucket) == ("NoSuchBucketPolicy", 404)


@pytest.mark.parametrize("text", ["{}", "", "no", "\xff", policy("another-bucket")])
def test_malformed_policy_is_rejected(s3, bucket, text):
    """The request fails with MalformedPolicy and changes nothing."""
    assert client_error(s3.put_bucket_policy, Bucket=bucket, Policy=text) == (
        "MalformedPolicy",
        400,
    )
    assert client_error(s3.get_bucket_policy, Bucket=bucket) == ("NoSuchBucketPolicy", 404)


def test_policy_with_unknown_principal_is_rejected(s3, harness, bucket):
    """Otherwise a Deny with a wrong principal would not restrict the intended one."""
    harness.gate.absent.add("PROJECT_ID")
    for principal in ("PROJECT_ID", "arn:aws:iam::PROJECT_ID:user/sam"):
        params = {"Bucket": bucket, "Policy": policy(bucket, {"AWS": ["other", principal]})}
        with pytest.raises(ClientError, match=f"Invalid principal in policy: {principal}$"):
            s3.put_bucket_policy(**params)


def test_acls_are_set_by_canned_name_header_and_document(s3, harness, bucket):
    """This holds for buckets and objects, and a private ACL is stored as no ACL."""
    owner_id = canonical_id(CREDENTIALS.account)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Metadata={"a": "b"})
    for name, put, get in (
        ({"Bucket": bucket}, s3.put_bucket_acl, s3.get_bucket_acl),
        ({"Bucket": bucket, "Key": "k"}, s3.put_object_acl, s3.get_object_acl),
    ):
        put(**name, ACL="public-read")
        assert grants_of(get(**name)) == {(owner_id, "FULL_CONTROL"), (ALL_USERS, "READ")}
        put(**name, GrantRead=f'id="{OTHER}", uri="{ALL_USERS}"')
        response = get(**name)
        assert grants_of(response) == {(OTHER, "READ"), (ALL_USERS, "READ")}
        document = {"Owner": response["Owner"], "Grants": response["Grants"][:1]}
        put(**name, AccessControlPolicy=document)
        assert grants_of(get(**name)) == {(OTHER, "READ")}
        put(**name, ACL="private")
        assert grants_of(get(**name)) == {(owner_id, "FULL_CONTROL")}
        assert (
            client_error(put, **name, ACL="private", GrantRead=f"id={OTHER}")[0] == "InvalidRequest"
        )
        assert client_error(put, **name, GrantRead="everybody") == ("InvalidArgument", 400)
        assert client_error(put, **name, GrantRead="emailAddress=a@b.c") == ("NotImplemented", 501)
        document["Owner"] = {"ID": OTHER}
        assert client_error(put, **name, AccessControlPolicy=document) == ("AccessDenied", 403)
    assert "s3:acl" not in bucket_attributes(harness, bucket)
    assert s3.head_object(Bucket=bucket, Key="k")["Metadata"] == {"a": "b"}


@pytest.mark.parametrize(
    "body",
    [
        "<AccessControlPolicy>",
        "<AccessControlPolicy/>",
        "<AccessControlPolicy><Owner><ID>{own}</ID></Owner></AccessControlPolicy>",
        "<AccessControlPolicy><Owner><ID>{own}</ID></Owner><AccessControlList><Grant/></AccessControlList></AccessControlPolicy>",
        (
            "<AccessControlPolicy><Owner><ID>{own}</ID></Owner><AccessControlList><Grant><Grantee><ID>{own}</ID></Grantee>"
            "<Permission>ALL</Permission></Grant></AccessControlList></AccessControlPolicy>"
        ),
    ],
)
def test_malformed_acl_is_rejected(harness, bucket, body):
    """Every kind of defect produces MalformedACLError."""
    text = body.format(own=canonical_id(CREDENTIALS.account)).encode()
    response = harness.call("PUT", f"/{bucket}", ["acl"], body=text)
    assert (response.status, response.code) == (400, "MalformedACLError")


def test_acl_with_too_many_grants_is_rejected(harness, bucket):
    """The limit is 100 grants."""
    grants = ", ".join(f"id={number:064x}" for number in range(101))
    response = harness.call("PUT", f"/{bucket}", ["acl"], {"x-amz-grant-read": grants})
    assert (response.status, response.code) == (400, "MalformedACLError")
    response = harness.call("PUT", f"/{bucket}", ["acl"], {"x-amz-acl": "private"}, b"<x/>")
    assert response.code == "UnexpectedContent"


def test_uploads_and_copies_set_their_own_acls(s3, bucket):
    """Put, copy and multipart uploads accept an ACL, and a copy does not inherit one."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    assert (ALL_USERS, "READ") in grants_of(s3.get_object_acl(Bucket=bucket, Key="k"))
    source = {"Bucket": bucket, "Key": "k"}
    s3.copy_object(Bucket=bucket, Key="plain", CopySource=source)
    assert len(grants_of(s3.get_object_acl(Bucket=bucket, Key="plain"))) == 1
    s3.copy_object(Bucket=bucket, Key="open", CopySource=source, ACL="public-read")
    assert (ALL_USERS, "READ") in grants_of(s3.get_object_acl(Bucket=bucket, Key="open"))
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts", ACL="public-read")["UploadId"]
    params = {"Bucket": bucket, "Key": "parts", "UploadId": upload}
    etag = s3.upload_part(**params, PartNumber=1, Body=b"x")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**params, MultipartUpload=parts)
    assert (ALL_USERS, "READ") in grants_of(s3.get_object_acl(Bucket=bucket, Key="parts"))


def test_bucket_owner_enforced_disables_acls(s3, bucket):
    """The setting is rejected while the bucket ACL grants access to others.

    Once it is set, only the owner's full control is accepted as an ACL.
    """

    def put(setting):
        rules = {"Rules": [{"ObjectOwnership": setting}]}
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)

    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert (
        client_error(put, setting="BucketOwnerEnforced")[0] == "InvalidBucketAclWithObjectOwnership"
    )
    assert client_error(put, setting="Nobody") == ("MalformedXML", 400)
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    put("BucketOwnerEnforced")
    controls = s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"]
    assert controls["Rules"] == [{"ObjectOwnership": "BucketOwnerEnforced"}]
    assert len(grants_of(s3.get_object_acl(Bucket=bucket, Key="k"))) == 1
    not_supported = ("AccessControlListNotSupported", 400)
    assert client_error(s3.put_bucket_acl, Bucket=bucket, ACL="public-read") == not_supported
    assert client_error(s3.put_object, Bucket=bucket, Key="n", ACL="public-read") == not_supported
    s3.put_object(Bucket=bucket, Key="n", ACL="bucket-owner-full-control")
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    assert len(grants_of(s3.get_object_acl(Bucket=bucket, Key="k"))) == 2


def test_public_access_block_rejects_and_hides_public_grants(s3, bucket):
    """Each flag takes effect independently of the others."""

    def block(**switches):
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=switches)

    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    block(IgnorePublicAcls=True)
    assert len(grants_of(s3.get_bucket_acl(Bucket=bucket))) == 1
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    block(BlockPublicAcls=True)
    assert len(grants_of(s3.get_bucket_acl(Bucket=bucket))) == 2
    denied = ("AccessDenied", 403)
    assert client_error(s3.put_object, Bucket=bucket, Key="k", ACL="public-read") == denied
    assert client_error(s3.put_bucket_acl, Bucket=bucket, ACL="authenticated-read") == denied
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))
    block(BlockPublicPolicy=True, RestrictPublicBuckets=False)
    assert client_error(s3.put_bucket_policy, Bucket=bucket, Policy=policy(bucket)) == denied
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, {"AWS": "other"}))
    configuration = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert [name for name, switch in configuration.items() if switch] == ["BlockPublicPolicy"]
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))


@pytest.mark.parametrize(
    ("inner", "code"),
    [
        ("", "InvalidRequest"),
        ("<Other>true</Other>", "MalformedXML"),
        ("<BlockPublicAcls>maybe</BlockPublicAcls>", "MalformedXML"),
    ],
)
def test_public_access_block_without_valid_flag_is_rejected(harness, bucket, inner, code):
    """This matches Amazon S3."""
    body = f"<PublicAccessBlockConfiguration>{inner}</PublicAccessBlockConfiguration>".encode()
    assert harness.call("PUT", f"/{bucket}", ["publicAccessBlock"], body=body).code == code


def test_bucket_is_created_with_acl_and_ownership(s3, harness):
    """Creating the bucket again changes neither setting."""
    s3.create_bucket(Bucket="opened", ACL="public-read", ObjectOwnership="ObjectWriter")
    before = dict(bucket_attributes(harness, "opened"))
    assert {"s3:acl", "s3:ownership"} <= set(before)
    s3.create_bucket(Bucket="opened", ACL="public-read-write")
    assert bucket_attributes(harness, "opened") == before
    create = s3.create_bucket
    conflicting = {
        "Bucket": "closed",
        "ACL": "public-read",
        "ObjectOwnership": "BucketOwnerEnforced",
    }
    assert client_error(create, **conflicting) == ("InvalidBucketAclWithObjectOwnership", 400)
    assert client_error(create, Bucket="closed", ObjectOwnership="Mine") == ("InvalidArgument", 400)
    assert client_error(s3.head_bucket, Bucket="closed")[1] == 404


def test_bucket_records_that_other_accounts_could_write(s3, harness, bucket):
    """The flag is permanent, because their objects outlive the permission."""
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert "s3:foreign-writes" not in bucket_attributes(harness, bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, {"AWS": "other"}, "s3:Put*"))
    s3.delete_bucket_policy(Bucket=bucket)
    assert "s3:foreign-writes" in bucket_attributes(harness, bucket)


@pytest.mark.parametrize(
    ("setting", "canned", "expected"),
    [
        ("ObjectWriter", "", {"s3:owner": "AUTH_other"}),
        ("BucketOwnerPreferred", "", {"s3:owner": "AUTH_other"}),
        ("BucketOwnerPreferred", "bucket-owner-full-control", {}),
        ("BucketOwnerEnforced", "bucket-owner-full-control", {}),
        ("BucketOwnerEnforced", "", {}),
    ],
)
def test_owner_of_cross_account_upload_follows_bucket_setting(
    s3, harness, bucket, setting, canned, expected
):
    """The owner depends on the object ownership setting and the upload's ACL."""
    rules = {"Rules": [{"ObjectOwnership": setting}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)
    headers = {b"x-amz-acl": canned.encode()} if canned else {}
    call = Call(
        harness.store,
        harness.env,
        Target(bucket, "k"),
        identity=Identity("sam", "AUTH_other"),
        verified=unsigned({}),
        quotas=Quotas(harness.store),
    )
    call.location = harness.run(BucketDirectory(harness.env, harness.store).find(bucket))
    assert access.new_object_attributes(call, headers) == expected


def test_expected_owner_accepts_twelve_digit_account_id(harness):
    """`--expected-bucket-owner` accepts the ID from `aws sts get-caller-identity`."""
    call = Call(
        harness.store,
        harness.env,
        Target("b", ""),
        identity=Identity("sam", "AUTH_other"),
        verified=unsigned({}),
        quotas=Quotas(harness.store),
    )
    call.accounts = authenticator = StaticAuthenticator(harness.env, CREDENTIALS)
    authenticator.numbers["AUTH_other"] = "123456789012"
    harness.run(call.check_owner(b"123456789012"))
    for account, name in (("AUTH_other", b"123456789013"), ("AUTH_admin", b"123456789012")):
        with pytest.raises(S3Error, match="Access Denied"):
            harness.run(call.check_owner_of(account, name))


def test_bucket_is_addressable_by_project_qualified_name(s3, harness, bucket):
    """The qualified name is unambiguous, and the policy still matches the plain name."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))
    project = CREDENTIALS.account.removeprefix("AUTH_")
    for name in (f"{project}:{bucket}", bucket):
        response = harness.send(RawRequest("GET", f"/{name}/k", {}, b""))
        assert (response.status, response.body) == (200, b"x")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{project}:{bucket}/k")
