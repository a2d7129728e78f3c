"""Tests of S3 storage classes: policy mapping, reporting and lifecycle transitions."""

from __future__ import annotations

import datetime as dt
from typing import Any

import pytest
from botocore.exceptions import ClientError

from core.errors import Refused
from core.real import RealEnv
from proxy.s3.lifecycle import DAY_US
from proxy.s3.operations.expiration import LifecycleCounts, LifecycleWorker
from proxy.s3.storage_class import transition_target, validate_mapping
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.unit.proxy.s3.s3_harness import S3Harness

CLASSES = {"STANDARD_IA": "erasure-2-1", "GLACIER_IR": "zfec-2-1"}
LARGE = b"x" * 128 * 1024


class PolicyRecordingStore(MemoryStore):
    """In-memory store that records the policy to which each body was last written."""

    def __init__(self) -> None:
        super().__init__(RealEnv().wall_us, POLICIES)
        self.policy_of: dict[str, str | None] = {}

    async def put_object(self, where, *args, **options):
        stored = await super().put_object(where, *args, **options)
        self.policy_of[where.name] = options.get("policy", "")
        return stored

    async def copy_object(self, source, where, *args, **options):
        stored = await super().copy_object(source, where, *args, **options)
        self.policy_of[where.name] = options.get("policy")
        return stored

    async def move_object(self, where, policy, *args, **options):
        await super().move_object(where, policy, *args, **options)
        self.policy_of[where.name] = policy


@pytest.fixture(scope="module")
def harness():
    running = S3Harness(PolicyRecordingStore(), classes=CLASSES)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def s3(harness):
    return harness.client()


def put_rule(s3, bucket: str, **actions: Any) -> None:
    rule = {"ID": "one", "Status": "Enabled", "Filter": {"Prefix": ""}, **actions}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})


def run_pass_after_days(harness, days: float, classes=CLASSES) -> LifecycleCounts:
    worker = LifecycleWorker(harness.env, harness.store, classes=classes)
    return harness.run(worker.run_pass(harness.env.wall_us() + int(days * DAY_US)))


def class_of(s3, bucket: str, key: str = "k", **options: str) -> str | None:
    return s3.head_object(Bucket=bucket, Key=key, **options).get("StorageClass")


def test_responses_report_the_storage_class(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x", StorageClass="STANDARD_IA")
    # This class has no policy.
    s3.put_object(Bucket=bucket, Key="b", Body=b"x", StorageClass="ONEZONE_IA")
    assert harness.store.policy_of["a"] == "erasure-2-1"
    assert harness.store.policy_of["b"] == ""
    assert class_of(s3, bucket, "a") == "STANDARD_IA"
    assert class_of(s3, bucket, "b") == "ONEZONE_IA"
    expected = ["STANDARD_IA", "ONEZONE_IA"]
    for page in (
        s3.list_objects(Bucket=bucket)["Contents"],
        s3.list_objects_v2(Bucket=bucket)["Contents"],
        s3.list_object_versions(Bucket=bucket)["Versions"],
        [
            s3.get_object_attributes(Bucket=bucket, Key=key, ObjectAttributes=["StorageClass"])
            for key in "ab"
        ],
    ):
        assert [entry["StorageClass"] for entry in page] == expected


def test_copy_uses_the_requested_class_or_the_default(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    source = {"Bucket": bucket, "Key": "a"}
    for options, policy in (
        ({}, None),
        ({"StorageClass": "STANDARD_IA"}, "erasure-2-1"),
        ({"StorageClass": "GLACIER_IR"}, "zfec-2-1"),
    ):
        s3.copy_object(Bucket=bucket, Key="b", CopySource=source, **options)
        assert class_of(s3, bucket, "b") == options.get("StorageClass")
        assert harness.store.policy_of["b"] == policy
    s3.copy_object(Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "b"})
    assert class_of(s3, bucket, "c") is None
    assert harness.store.policy_of["c"] == ""  # The bucket's policy, not the source's.


def test_parts_use_the_storage_class_of_their_upload(harness, s3, bucket) -> None:
    created = s3.create_multipart_upload(Bucket=bucket, Key="k", StorageClass="GLACIER_IR")
    upload = {"Bucket": bucket, "Key": "k", "UploadId": created["UploadId"]}
    s3.put_object(Bucket=bucket, Key="a", Body=b"copied")
    source = {"Bucket": bucket, "Key": "a"}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source)["CopyPartResult"]
    parts = {
        name: policy
        for name, policy in harness.store.policy_of.items()
        if created["UploadId"] in name
    }
    assert "zfec-2-1" in parts.values()
    assert s3.list_parts(**upload)["StorageClass"] == "GLACIER_IR"
    (row,) = s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    assert row["StorageClass"] == "GLACIER_IR"
    chosen = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    s3.complete_multipart_upload(**upload, MultipartUpload=chosen)
    assert class_of(s3, bucket) == "GLACIER_IR"


@pytest.mark.parametrize(
    "actions",
    [
        {"Transitions": [{"Days": 30, "StorageClass": "STANDARD_IA"}]},
        {
            "Transitions": [
                {"Days": 30, "StorageClass": "STANDARD_IA"},
                {"Days": 90, "StorageClass": "GLACIER_IR"},
            ],
            "Expiration": {"Days": 91},
        },
        {
            "Transitions": [
                {"Date": dt.datetime(2030, 1, 1, tzinfo=dt.UTC), "StorageClass": "GLACIER_IR"}
            ]
        },
        {"Transitions": [{"Days": 0, "StorageClass": "GLACIER_IR"}]},
        {
            "NoncurrentVersionTransitions": [
                {"NoncurrentDays": 30, "StorageClass": "STANDARD_IA", "NewerNoncurrentVersions": 2}
            ]
        },
    ],
)
def test_transition_rules_round_trip(s3, bucket, actions) -> None:
    put_rule(s3, bucket, **actions)
    (stored_rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert {name: stored_rule[name] for name in actions} == actions


GLACIER_IR = {"StorageClass": "GLACIER_IR"}


@pytest.mark.parametrize(
    ("actions", "code"),
    [
        ({"Transitions": [{"Days": 1, "StorageClass": "DEEP_ARCHIVE"}]}, "InvalidStorageClass"),
        ({"Transitions": [{"Days": 1, "StorageClass": "STANDARD"}]}, "InvalidStorageClass"),
        ({"Transitions": [{"Days": 29, "StorageClass": "STANDARD_IA"}]}, "InvalidArgument"),
        ({"Transitions": [{"Days": -1, **GLACIER_IR}]}, "InvalidArgument"),
        ({"Transitions": [GLACIER_IR]}, "MalformedXML"),
        ({"Transitions": [{"Days": 1}]}, "MalformedXML"),
        ({"Transitions": [{"Days": 1, **GLACIER_IR}, {"Days": 2, **GLACIER_IR}]}, "InvalidRequest"),
        (
            {"Transitions": [{"Days": 5, **GLACIER_IR}], "Expiration": {"Days": 5}},
            "InvalidArgument",
        ),
        (
            {
                "Transitions": [{"Days": 5, **GLACIER_IR}],
                "Expiration": {"Date": dt.datetime(2030, 1, 1, tzinfo=dt.UTC)},
            },
            "InvalidRequest",
        ),
        ({"NoncurrentVersionTransitions": [GLACIER_IR]}, "MalformedXML"),
        (
            {
                "NoncurrentVersionTransitions": [
                    {"NoncurrentDays": 1, "NewerNoncurrentVersions": 101, **GLACIER_IR}
                ]
            },
            "InvalidArgument",
        ),
    ],
)
def test_transitions_that_aws_rejects_are_rejected(s3, bucket, actions, code) -> None:
    with pytest.raises(ClientError) as caught:
        put_rule(s3, bucket, **actions)
    assert caught.value.response["Error"]["Code"] == code


def test_objects_transition_when_due(harness, s3, bucket) -> None:
    put_response = s3.put_object(
        Bucket=bucket, Key="k", Body=LARGE, Metadata={"a": "b"}, Tagging="t=1"
    )
    s3.put_object(Bucket=bucket, Key="small", Body=LARGE[1:])
    before = s3.head_object(Bucket=bucket, Key="k")
    transitions = [{"Days": 30, "StorageClass": "STANDARD_IA"}, {"Days": 60, **GLACIER_IR}]
    put_rule(s3, bucket, Transitions=transitions)
    assert run_pass_after_days(harness, 20) == LifecycleCounts()
    for days, name in ((35, "STANDARD_IA"), (70, "GLACIER_IR")):
        assert run_pass_after_days(harness, days) == LifecycleCounts(moved=1)
        assert run_pass_after_days(harness, days + 2) == LifecycleCounts()
        after = s3.head_object(Bucket=bucket, Key="k")
        assert after["StorageClass"] == name
        assert harness.store.policy_of["k"] == CLASSES[name]
        for same in ("LastModified", "ETag", "Metadata", "ContentLength"):
            assert after[same] == before[same]
    assert put_response["ETag"] == after["ETag"]
    assert class_of(s3, bucket, "small") is None


def test_transition_respects_size_and_tag_filters(harness, s3, bucket) -> None:
    for key, tag in (("a", "move=yes"), ("b", "move=no")):
        s3.put_object(Bucket=bucket, Key=key, Body=b"small", Tagging=tag)
    and_filter = {"Tags": [{"Key": "move", "Value": "yes"}], "ObjectSizeGreaterThan": 1}
    transition = {"Days": 0, **GLACIER_IR}
    put_rule(s3, bucket, Filter={"And": and_filter}, Transitions=[transition])
    assert run_pass_after_days(harness, 2) == LifecycleCounts(moved=1)
    assert [class_of(s3, bucket, key) for key in "ab"] == ["GLACIER_IR", None]


def test_noncurrent_versions_transition_even_if_locked(harness, s3, bucket) -> None:
    s3.create_bucket(Bucket=f"{bucket}-locked", ObjectLockEnabledForBucket=True)
    where = {"Bucket": f"{bucket}-locked", "Key": "k"}
    ids = [
        s3.put_object(**where, Body=LARGE, ObjectLockLegalHoldStatus="ON")["VersionId"]
        for _ in range(4)
    ]
    older = {"NoncurrentDays": 3, "NewerNoncurrentVersions": 1, **GLACIER_IR}
    put_rule(s3, where["Bucket"], NoncurrentVersionTransitions=[older])
    assert run_pass_after_days(harness, 1) == LifecycleCounts()
    assert run_pass_after_days(harness, 9) == LifecycleCounts(moved=2)
    versions = s3.list_object_versions(Bucket=where["Bucket"])["Versions"]
    assert [version["VersionId"] for version in versions] == ids[::-1]
    version_classes = [version["StorageClass"] for version in versions]
    assert version_classes == ["STANDARD", "STANDARD", "GLACIER_IR", "GLACIER_IR"]
    legal_hold = s3.get_object_legal_hold(**where, VersionId=ids[0])
    assert legal_hold["LegalHold"]["Status"] == "ON"


def test_transition_is_throttled_before_moving_data(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=LARGE)
    put_rule(s3, bucket, Transitions=[{"Days": 0, **GLACIER_IR}])
    throttle_calls = []

    async def take(byte_count: int) -> None:
        throttle_calls.append((byte_count, harness.store.policy_of["k"]))

    worker = LifecycleWorker(harness.env, harness.store, classes=CLASSES, throttle=take)
    assert harness.run(worker.run_pass(harness.env.wall_us() + 2 * DAY_US)).moved == 1
    assert throttle_calls == [(len(LARGE), "")]


def test_transition_to_an_unmapped_class_moves_no_data(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=LARGE)
    put_rule(s3, bucket, Transitions=[{"Days": 0, **GLACIER_IR}])
    assert run_pass_after_days(harness, 3, classes={}) == LifecycleCounts(moved=1)
    assert class_of(s3, bucket) == "GLACIER_IR"
    assert harness.store.policy_of["k"] == ""


def test_objects_only_transition_to_colder_classes() -> None:
    assert transition_target("STANDARD", {"STANDARD_IA", "GLACIER_IR"}) == "GLACIER_IR"
    assert transition_target("GLACIER_IR", {"STANDARD_IA"}) == ""
    assert transition_target("ONEZONE_IA", {"GLACIER_IR"}) == ""
    assert transition_target("STANDARD_IA", {"STANDARD_IA"}) == ""


@pytest.mark.parametrize(
    ("classes", "text"),
    [
        ({"STANDARD": "erasure-2-1"}, "storage policy of the bucket"),
        ({"GLACIER": "erasure-2-1"}, "not a storage class that can be mapped"),
        ({"STANDARD_IA": "erasure"}, "policies are replicated-3, erasure-2-1, zfec-2-1"),
    ],
)
def test_invalid_class_mapping_is_rejected_with_a_reason(classes, text) -> None:
    with pytest.raises(Refused, match=text):
        validate_mapping(classes, POLICIES)
    assert validate_mapping(CLASSES, POLICIES) == CLASSES
