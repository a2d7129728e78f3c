"""Tests for buckets and bucket listings via boto3."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from tests.unit.proxy.s3.s3_harness import S3Harness
from tests.unit.proxy.s3.s3_requests import client_error
from tests.unit.proxy.s3.signer import RawRequest


def test_bucket_create_head_list_and_delete(s3, harness):
    """Deleting the bucket a second time returns NoSuchBucket."""
    s3.create_bucket(Bucket="life")
    assert s3.head_bucket(Bucket="life")["BucketRegion"] == "us-east-1"
    names = [row["Name"] for row in s3.list_buckets()["Buckets"]]
    assert "life" in names
    s3.put_object(Bucket="life", Key="k", Body=b"")
    assert client_error(s3.delete_bucket, Bucket="life") == ("BucketNotEmpty", 409)
    s3.delete_object(Bucket="life", Key="k")
    s3.delete_bucket(Bucket="life")
    assert client_error(s3.delete_bucket, Bucket="life") == ("NoSuchBucket", 404)
    assert client_error(s3.head_bucket, Bucket="life") == ("404", 404)


def test_missing_bucket_error_uses_amazons_message(s3):
    """Some programs compare the message text."""
    with pytest.raises(ClientError, match=r"The specified bucket does not exist$"):
        s3.put_object(Bucket="pix", Key="k", Body=b"x")
    with pytest.raises(ClientError, match=r"does not exist$"):
        s3.get_object(Bucket="pix", Key="k")


def test_location_constraint_selects_storage_policy(s3):
    """An unknown policy creates nothing, and an existing bucket does not ignore the policy."""

    def create(constraint):
        configuration = {"LocationConstraint": constraint}
        try:
            s3.create_bucket(Bucket="placed", CreateBucketConfiguration=configuration)
        except s3.exceptions.ClientError as error:
            return error.response["Error"]["Code"]
        return "created"

    assert [create(text) for text in (":unknown", ":", "us-east-1:Default", ":default")] == [
        "InvalidLocationConstraint",
        "InvalidLocationConstraint",
        "created",
        "BucketAlreadyOwnedByYou",
    ]
    s3.delete_bucket(Bucket="placed")


def test_recreating_own_bucket_succeeds_only_in_us_east_1(s3, bucket):
    """This is a documented exception; other regions return BucketAlreadyOwnedByYou."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.create_bucket(Bucket=bucket)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"
    other = S3Harness(region="eu-central-1")
    try:
        other.signer.region = "eu-central-1"
        assert other.call("PUT", "/abc").status == 200
        again = other.call("PUT", "/abc")
        assert (again.status, again.code) == (409, "BucketAlreadyOwnedByYou")
        location = other.call("GET", "/abc", ["location"])
        assert location.xml("LocationConstraint").text == "eu-central-1"
        body = (
            b"<CreateBucketConfiguration><LocationConstraint>eu-central-1</LocationConstraint>"
            b"</CreateBucketConfiguration>"
        )
        assert other.call("PUT", "/abd", body=body).status == 200
        wrong = body.replace(b"eu-central-1", b"ap-south-1")
        response = other.call("PUT", "/abe", body=wrong)
        assert response.code == "IllegalLocationConstraintException"
        response = other.call("PUT", "/abe", body=body.replace(b"eu-central-1", b"moon"))
        assert response.code == "InvalidLocationConstraint"
    finally:
        other.stop()


@pytest.mark.parametrize(
    "name",
    [
        "ab", "a" * 64, "Upper", "under_score", "-dash", "dash-", ".dot", "dot.", "a..b", "1.2.3.4",
        "xn--abc", "abc-s3alias", "sthree-x", "a b", "a%2Fb", "ü-ber",
    ],
)  # fmt: skip
def test_new_buckets_follow_the_naming_rules(harness, name):
    """Creating a bucket with an invalid name returns InvalidBucketName."""
    response = harness.call("PUT", f"/{name}")
    assert (response.status, response.code) == (400, "InvalidBucketName")


@pytest.mark.parametrize("name", ["abc", "a-b.c-d", "123", "a" * 63, "a.b.c"])
def test_valid_names_are_accepted(harness, name):
    """A valid name has 3 to 63 characters from the DNS alphabet."""
    assert harness.call("PUT", f"/{name}").status == 200


def test_containers_with_non_s3_names_stay_reachable(harness):
    """S3 can list, read, write and delete a Swift container with an invalid bucket name."""
    name = "Photos_2020 ü"
    harness.run(harness.store.create_container("AUTH_admin", name, policy=None, change={}))
    assert harness.call("PUT", f"/{name}/k", body=b"x").status == 200
    assert harness.call("GET", f"/{name}/k").body == b"x"
    assert harness.call("DELETE", f"/{name}/k").status == 204
    assert name in harness.call("GET", "/").body.decode()
    assert harness.call("DELETE", f"/{name}").status == 204


def test_bucket_listing_is_paginated(s3, harness):
    """The listing supports prefix, max-buckets and continuation-token."""
    for n in range(5):
        s3.create_bucket(Bucket=f"page-{n}")
    first = s3.list_buckets(Prefix="page-", MaxBuckets=3)
    assert [row["Name"] for row in first["Buckets"]] == ["page-0", "page-1", "page-2"]
    rest = s3.list_buckets(
        Prefix="page-", MaxBuckets=3, ContinuationToken=first["ContinuationToken"]
    )
    assert [row["Name"] for row in rest["Buckets"]] == ["page-3", "page-4"]
    assert "ContinuationToken" not in rest
    assert client_error(s3.list_buckets, ContinuationToken="nonsense") == ("InvalidArgument", 400)
    assert harness.call("GET", "/", [("max-buckets", "0")]).code == "InvalidArgument"
    owner = s3.list_buckets()["Owner"]
    assert len(owner["ID"]) == 64


UNSET_ERROR_CODES = {
    "get_bucket_policy": "NoSuchBucketPolicy",
    "get_bucket_policy_status": "NoSuchBucketPolicy",
    "get_bucket_lifecycle_configuration": "NoSuchLifecycleConfiguration",
    "get_bucket_cors": "NoSuchCORSConfiguration",
    "get_bucket_encryption": "ServerSideEncryptionConfigurationNotFoundError",
    "get_bucket_website": "NoSuchWebsiteConfiguration",
    "get_bucket_replication": "ReplicationConfigurationNotFoundError",
    "get_public_access_block": "NoSuchPublicAccessBlockConfiguration",
    "get_bucket_ownership_controls": "OwnershipControlsNotFoundError",
    "get_object_lock_configuration": "ObjectLockConfigurationNotFoundError",
    "get_bucket_tagging": "NoSuchTagSet",
}


@pytest.mark.parametrize("call", UNSET_ERROR_CODES)
def test_unset_configurations_return_their_documented_error(s3, bucket, call):
    """The response is 404 with a specific code, or NoSuchBucket for a missing bucket."""
    assert client_error(getattr(s3, call), Bucket=bucket) == (UNSET_ERROR_CODES[call], 404)
    assert client_error(getattr(s3, call), Bucket="missing-bucket") == ("NoSuchBucket", 404)


def test_default_configurations_are_empty_documents(s3, bucket):
    """This covers versioning, logging, notification, acceleration, payment and location."""
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)
    assert "TopicConfigurations" not in s3.get_bucket_notification_configuration(Bucket=bucket)
    assert "Status" not in s3.get_bucket_accelerate_configuration(Bucket=bucket)
    assert s3.get_bucket_request_payment(Bucket=bucket)["Payer"] == "BucketOwner"
    assert s3.get_bucket_location(Bucket=bucket)["LocationConstraint"] is None
    assert client_error(s3.get_bucket_versioning, Bucket="missing-bucket") == ("NoSuchBucket", 404)


@pytest.mark.parametrize(
    "call",
    [
        "delete_bucket_policy",
        "delete_bucket_lifecycle",
        "delete_bucket_cors",
        "delete_bucket_encryption",
        "delete_bucket_website",
        "delete_bucket_replication",
        "delete_public_access_block",
        "delete_bucket_ownership_controls",
        "delete_bucket_tagging",
    ],
)
def test_deleting_an_unset_configuration_succeeds(s3, bucket, call):
    """The response is 204, as documented, provided that the bucket exists."""
    response = getattr(s3, call)(Bucket=bucket)
    assert response["ResponseMetadata"]["HTTPStatusCode"] == 204
    assert client_error(getattr(s3, call), Bucket="missing-bucket") == ("NoSuchBucket", 404)


def test_unimplemented_configurations_cannot_be_set(s3, harness, bucket):
    """The request returns 501 and stores nothing."""
    for selector in ("accelerate", "inventory"):
        response = harness.call("PUT", f"/{bucket}", [selector], body=b"<X/>")
        assert (response.status, response.code) == (501, "NotImplemented")
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)


def test_bucket_tags_are_replaced_as_a_set_of_at_most_50(s3, bucket):
    """A bucket has up to 50 tags, which are replaced as a set."""
    tags = [{"Key": f"k{n}", "Value": "v"} for n in range(50)]
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
    too_many = [*tags, {"Key": "x", "Value": ""}]
    assert (
        client_error(s3.put_bucket_tagging, Bucket=bucket, Tagging={"TagSet": too_many})[1] == 400
    )
    s3.delete_bucket_tagging(Bucket=bucket)
    assert client_error(s3.get_bucket_tagging, Bucket=bucket) == ("NoSuchTagSet", 404)
    assert (
        client_error(s3.put_bucket_tagging, Bucket="missing-bucket", Tagging={"TagSet": []})[1]
        == 404
    )


def test_service_worker_script_requests_are_denied(harness, s3, bucket):
    """Another account may have a bucket of the same name and use the same browser."""
    s3.put_object(Bucket=bucket, Key="k.js", Body=b"onfetch = 0", ContentType="text/javascript")
    url = s3.generate_presigned_url("get_object", Params={"Bucket": bucket, "Key": "k.js"})
    target = url.partition(harness.host)[2]
    assert harness.send(RawRequest("GET", target, {}, b"")).status == 200
    worker_response = harness.send(RawRequest("GET", target, {"Service-Worker": "script"}, b""))
    assert (worker_response.status, worker_response.code) == (403, "AccessDenied")


def test_virtual_host_style_reaches_the_same_bucket(harness, bucket):
    """The Host header names the bucket, and the path contains only the key."""
    harness.call("PUT", f"/{bucket}/k", body=b"x")
    from tests.unit.proxy.s3.signer import Signer

    port = harness.host.rpartition(":")[2]
    for domain in ("localhost", "s3.localhost"):
        signer = Signer(f"{bucket}.{domain}:{port}")
        assert harness.call("GET", "/k", signer=signer).body == b"x"
        assert b"<Key>k</Key>" in harness.call("GET", "/", signer=signer).body
    assert harness.call("GET", f"/{bucket}/k", signer=Signer("s3.localhost")).body == b"x"


def test_store_errors_map_to_server_error_statuses(harness):
    """The endpoint maps Unavailable to 503, Full to 507 and Corrupt to 500."""
    from core.errors import Corrupt, Full, Unavailable, UnknownOutcome
    from proxy.s3.protocol.errors import to_s3_error

    for error, status in (
        (Unavailable("x"), 503),
        (UnknownOutcome("x"), 503),
        (Full("x"), 507),
        (Corrupt("x"), 500),
    ):
        assert to_s3_error(error).status == status


def test_client_errors_are_typed_by_boto(s3):
    """The codes map to boto3's modelled exceptions."""
    with pytest.raises(s3.exceptions.NoSuchBucket):
        s3.list_objects_v2(Bucket="missing-bucket")
    with pytest.raises(ClientError):
        s3.get_object(Bucket="missing-bucket", Key="k")


def test_unimplemented_features_can_be_disabled(s3, bucket):
    """Terraform and `aws s3api` remove a setting by disabling it; enabling is rejected."""
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={})
    payer = {"Payer": "BucketOwner"}
    s3.put_bucket_request_payment(Bucket=bucket, RequestPaymentConfiguration=payer)
    target = {"LoggingEnabled": {"TargetBucket": bucket, "TargetPrefix": ""}}
    with pytest.raises(ClientError, match="NotImplemented"):
        s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus=target)
    bridge = {"EventBridgeConfiguration": {}}
    with pytest.raises(ClientError, match="NotImplemented"):
        s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=bridge)
    payer = {"Payer": "Requester"}
    with pytest.raises(ClientError, match="NotImplemented"):
        s3.put_bucket_request_payment(Bucket=bucket, RequestPaymentConfiguration=payer)
