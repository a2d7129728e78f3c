"""Tests that bucket settings are returned exactly as they were sent.

Terraform, Pulumi and similar tools compare them and would reapply a differing setting forever.
"""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError
from lxml import etree

from core.real import RealEnv
from tests.model.memory_store import MemoryStore
from tests.support.encrypted_store import encrypted as encrypting
from tests.unit.proxy.s3.s3_harness import POLICIES, S3Harness

ARN = "arn:aws:kms:us-east-1:123456789012:alias/default"


@pytest.fixture(scope="module")
def harness():
    """Override the package's harness with one whose store encrypts."""
    env = RealEnv()
    running = S3Harness(encrypting(MemoryStore(env.wall_us, POLICIES), env))
    yield running
    running.stop()


@pytest.fixture(scope="module")
def s3(harness):
    return harness.client()


def encryption_config(algorithm="aws:kms", key="", **more):
    by_default = {"SSEAlgorithm": algorithm} | ({"KMSMasterKeyID": key} if key else {})
    return {"Rules": [{"ApplyServerSideEncryptionByDefault": by_default, **more}]}


ENCRYPTION = ("bucket_encryption", "ServerSideEncryptionConfiguration")
CORS = ("bucket_cors", "CORSConfiguration")
WEBSITE = ("bucket_website", "WebsiteConfiguration")
BLOCK = ("public_access_block", "PublicAccessBlockConfiguration")
BLOCK_FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


CASES = pytest.mark.parametrize(
    ("kind", "given"),
    [
        (ENCRYPTION, encryption_config("AES256", BucketKeyEnabled=False)),
        (ENCRYPTION, encryption_config(key=ARN, BucketKeyEnabled=True)),
        (ENCRYPTION, encryption_config(key="alias/aws/s3", BucketKeyEnabled=False)),
        (ENCRYPTION, encryption_config(key="default", BucketKeyEnabled=False)),
        *(
            (
                ENCRYPTION,
                encryption_config(
                    "AES256",
                    BucketKeyEnabled=False,
                    BlockedEncryptionTypes={"EncryptionType": [blocked]},
                ),
            )
            for blocked in ("NONE", "SSE-C")
        ),
        (
            CORS,
            {
                "CORSRules": [
                    {
                        "AllowedMethods": ["PUT", "GET"],
                        "AllowedOrigins": ["https://b", "https://a"],
                    },
                    {
                        "ID": "z",
                        "AllowedHeaders": ["x-b", "*"],
                        "AllowedMethods": ["HEAD"],
                        "AllowedOrigins": ["*"],
                        "ExposeHeaders": ["ETag", "x-a"],
                        "MaxAgeSeconds": 0,
                    },
                ]
            },
        ),
        (WEBSITE, {"IndexDocument": {"Suffix": "index.html"}}),
        (WEBSITE, {"RedirectAllRequestsTo": {"HostName": "example.org"}}),
        (WEBSITE, {"RedirectAllRequestsTo": {"HostName": "example.org", "Protocol": "https"}}),
        (
            WEBSITE,
            {
                "IndexDocument": {"Suffix": "i"},
                "ErrorDocument": {"Key": "e"},
                "RoutingRules": [
                    {
                        "Condition": {"KeyPrefixEquals": "docs/"},
                        "Redirect": {"ReplaceKeyPrefixWith": "documents/"},
                    },
                    {
                        "Condition": {"HttpErrorCodeReturnedEquals": "404"},
                        "Redirect": {
                            "HostName": "h",
                            "HttpRedirectCode": "302",
                            "Protocol": "http",
                            "ReplaceKeyWith": "",
                        },
                    },
                    {"Redirect": {"ReplaceKeyPrefixWith": ""}},
                ],
            },
        ),
        (BLOCK, dict.fromkeys(BLOCK_FLAGS, True)),
        (BLOCK, dict.fromkeys(BLOCK_FLAGS, False)),
        (BLOCK, {name: name.startswith("Block") for name in BLOCK_FLAGS}),
        *(
            (
                ("bucket_ownership_controls", "OwnershipControls"),
                {"Rules": [{"ObjectOwnership": ownership}]},
            )
            for ownership in ("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")
        ),
    ],
)


@CASES
def test_setting_is_returned_as_sent(s3, bucket, kind, given):
    name, field = kind
    getattr(s3, f"put_{name}")(Bucket=bucket, **{field: given})
    response = getattr(s3, f"get_{name}")(Bucket=bucket)
    assert (
        response.get(field, {name: response[name] for name in response if name in given}) == given
    )


@CASES
def test_unknown_element_is_not_ignored(s3, bucket, kind, given):
    """An unknown element anywhere invalidates the document, because it may be important."""
    element_counts = []

    def spoil(params, **_):
        root = etree.fromstring(params["body"])
        elements = list(root.iter())
        etree.SubElement(elements[len(element_counts)], "Absurd").text = "1"
        element_counts.append(len(elements))
        params["body"] = etree.tostring(root)

    s3.meta.events.register("before-call.s3", spoil)
    try:
        while not element_counts or len(element_counts) < element_counts[0]:
            with pytest.raises(ClientError, match="MalformedXML"):
                getattr(s3, f"put_{kind[0]}")(Bucket=bucket, **{kind[1]: given})
    finally:
        s3.meta.events.unregister("before-call.s3", spoil)


def test_tags_keep_their_order(s3, bucket):
    tags = [{"Key": "z", "Value": "1"}, {"Key": "a", "Value": ""}]
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags


def test_object_lock_stays_enabled_without_default_retention(s3, bucket):
    """Terraform removes the default retention by sending a configuration without one."""
    name = f"{bucket}-locking"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    for configuration in (
        {"ObjectLockEnabled": "Enabled", "Rule": retention},
        {"ObjectLockEnabled": "Enabled"},
    ):
        s3.put_object_lock_configuration(Bucket=name, ObjectLockConfiguration=configuration)
        returned = s3.get_object_lock_configuration(Bucket=name)["ObjectLockConfiguration"]
        assert returned == configuration
