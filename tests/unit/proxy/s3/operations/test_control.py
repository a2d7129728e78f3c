"""Bucket tagging through the S3 Control API, used by Terraform and the AWS CLI."""

from __future__ import annotations

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.unit.proxy.s3.signer import ACCESS_KEY, SECRET_KEY


@pytest.fixture(scope="module")
def control(harness):
    """Yield an S3 Control client, which prefixes the host name with the account ID."""
    client = boto3.client(
        "s3control",
        endpoint_url=f"http://localhost:{harness.port}",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1, "mode": "standard"}),
    )

    def connect(request, **_):
        """Send to the test server, because not every machine resolves *.localhost."""
        host = request.url.split("/")[2]
        request.headers["Host"] = host
        request.url = request.url.replace(host, harness.host, 1)

    client.meta.events.register("before-send", connect)
    yield client
    client.close()


@pytest.mark.parametrize("arn", ["arn:aws:s3:::{}", "arn:aws:s3:us-east-1:1:bucket/{}"])
def test_buckets_are_tagged_by_arn(control, s3, bucket, arn):
    resource = {"AccountId": "admin", "ResourceArn": arn.format(bucket)}
    assert control.list_tags_for_resource(**resource)["Tags"] == []
    control.tag_resource(**resource, Tags=[{"Key": "a", "Value": "1"}, {"Key": "b", "Value": ""}])
    control.tag_resource(**resource, Tags=[{"Key": "a", "Value": "2"}, {"Key": "c", "Value": "3"}])
    control.untag_resource(**resource, TagKeys=["b", "c", "d"])
    remaining_tags = [{"Key": "a", "Value": "2"}]
    assert control.list_tags_for_resource(**resource)["Tags"] == remaining_tags
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == remaining_tags


@pytest.mark.parametrize(
    ("account", "arn", "code"),
    [
        ("other", "arn:aws:s3:::{}", "AccessDenied"),
        ("admin", "arn:aws:s3:::{}-none", "NoSuchBucket"),
        ("admin", "arn:aws:s3:us-east-1:1:accesspoint/{}", "InvalidRequest"),
    ],
)
def test_errors_use_the_s3_control_format(control, bucket, account, arn, code):
    with pytest.raises(ClientError) as caught:
        control.list_tags_for_resource(AccountId=account, ResourceArn=arn.format(bucket))
    assert caught.value.response["Error"]["Code"] == code


def test_an_absent_bucket_is_not_confused_with_the_account(control, bucket):
    resource = {"AccountId": "admin", "ResourceArn": f"arn:aws:s3:::{bucket}-none"}
    with pytest.raises(ClientError, match=r"does not exist$"):
        control.tag_resource(**resource, Tags=[{"Key": "a", "Value": "b"}])


def test_other_s3_control_operations_are_not_implemented(control):
    with pytest.raises(ClientError, match="NotImplemented"):
        control.list_jobs(AccountId="admin")


def test_bucket_may_be_named_like_the_control_api_prefix(s3):
    s3.create_bucket(Bucket="v20180820")
    s3.put_object(Bucket="v20180820", Key="tags/a", Body=b"x")
    assert s3.get_object(Bucket="v20180820", Key="tags/a")["Body"].read() == b"x"
