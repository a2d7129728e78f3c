"""Storage classes that stand for storage policies: what writes there, who says so, and which rules move objects."""

from __future__ import annotations

import datetime as dt
from typing import Any

import pytest
from botocore.exceptions import ClientError

from core.errors import Refused
from core.real import RealEnv
from proxy.s3.expiration import Counts, Expiration
from proxy.s3.lifecycle import DAY_US
from proxy.s3.storage_class import checked, onward
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.unit.proxy_s3.site import Site

CLASSES = {"STANDARD_IA": "erasure-2-1", "GLACIER_IR": "zfec-2-1"}
LARGE = b"x" * 128 * 1024


class Watched(MemoryStore):
    """The model, which also knows the policy that each body was last written to."""

    def __init__(self) -> None:
        super().__init__(RealEnv().wall_us, POLICIES)
        self.lies_in: dict[str, str | None] = {}

    async def put_object(self, where, *args, **options):
        found = await super().put_object(where, *args, **options)
        self.lies_in[where.name] = options.get("policy", "")
        return found

    async def copy_object(self, source, where, *args, **options):
        found = await super().copy_object(source, where, *args, **options)
        self.lies_in[where.name] = options.get("policy")
        return found

    async def move_object(self, where, policy, *args, **options):
        await super().move_object(where, policy, *args, **options)
        self.lies_in[where.name] = policy


@pytest.fixture(scope="module")
def site():
    running = Site(Watched(), classes=CLASSES)
    yield running
    running.stop()


@pytest.fixture(scope="module")
def s3(site):
    return site.client()


def put_rule(s3, bucket: str, **actions: Any) -> None:
    rule = {"ID": "one", "Status": "Enabled", "Filter": {"Prefix": ""}, **actions}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})


def later(site, days: float, classes=CLASSES) -> Counts:
    work = Expiration(site.env, site.store, classes=classes)
    return site.run(work.one_pass(site.env.wall_us() + int(days * DAY_US)))


def class_of(s3, bucket: str, key: str = "k", **options: str) -> str | None:
    return s3.head_object(Bucket=bucket, Key=key, **options).get("StorageClass")


def test_every_answer_names_the_class_of_an_object(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x", StorageClass="STANDARD_IA")
    s3.put_object(Bucket=bucket, Key="b", Body=b"x", StorageClass="ONEZONE_IA")  # has no policy
    assert site.store.lies_in["a"] == "erasure-2-1"
    assert site.store.lies_in["b"] == ""
    assert class_of(s3, bucket, "a") == "STANDARD_IA"
    assert class_of(s3, bucket, "b") == "ONEZONE_IA"
    told = ["STANDARD_IA", "ONEZONE_IA"]
    for page in (
        s3.list_objects(Bucket=bucket)["Contents"],
        s3.list_objects_v2(Bucket=bucket)["Contents"],
        s3.list_object_versions(Bucket=bucket)["Versions"],
        [
            s3.get_object_attributes(Bucket=bucket, Key=key, ObjectAttributes=["StorageClass"])
            for key in "ab"
        ],
    ):
        assert [one["StorageClass"] for one in page] == told


def test_a_copy_has_the_class_that_is_asked_for_and_else_the_usual_one(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    source = {"Bucket": bucket, "Key": "a"}
    for options, policy in (
        ({}, None),
        ({"StorageClass": "STANDARD_IA"}, "erasure-2-1"),
        ({"StorageClass": "GLACIER_IR"}, "zfec-2-1"),
    ):
        s3.copy_object(Bucket=bucket, Key="b", CopySource=source, **options)
        assert class_of(s3, bucket, "b") == options.get("StorageClass")
        assert site.store.lies_in["b"] == policy
    s3.copy_object(Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "b"})
    assert class_of(s3, bucket, "c") is None
    assert site.store.lies_in["c"] == ""  # the bucket's, not where the source lies


def test_parts_lie_where_their_upload_says(site, s3, bucket) -> None:
    made = s3.create_multipart_upload(Bucket=bucket, Key="k", StorageClass="GLACIER_IR")
    upload = {"Bucket": bucket, "Key": "k", "UploadId": made["UploadId"]}
    s3.put_object(Bucket=bucket, Key="a", Body=b"copied")
    source = {"Bucket": bucket, "Key": "a"}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source)["CopyPartResult"]
    parts = {name: lies for name, lies in site.store.lies_in.items() if made["UploadId"] in name}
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
def test_transitions_come_back_as_they_were_sent(s3, bucket, actions) -> None:
    put_rule(s3, bucket, **actions)
    (found,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert {name: found[name] for name in actions} == actions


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
def test_transitions_that_amazon_refuses_are_refused(s3, bucket, actions, code) -> None:
    with pytest.raises(ClientError) as caught:
        put_rule(s3, bucket, **actions)
    assert caught.value.response["Error"]["Code"] == code


def test_objects_move_when_their_time_has_come(site, s3, bucket) -> None:
    made = s3.put_object(Bucket=bucket, Key="k", Body=LARGE, Metadata={"a": "b"}, Tagging="t=1")
    s3.put_object(Bucket=bucket, Key="small", Body=LARGE[1:])
    before = s3.head_object(Bucket=bucket, Key="k")
    two = [{"Days": 30, "StorageClass": "STANDARD_IA"}, {"Days": 60, **GLACIER_IR}]
    put_rule(s3, bucket, Transitions=two)
    assert later(site, 20) == Counts()
    for days, name in ((35, "STANDARD_IA"), (70, "GLACIER_IR")):
        assert later(site, days) == Counts(moved=1)
        assert later(site, days + 2) == Counts()
        after = s3.head_object(Bucket=bucket, Key="k")
        assert after["StorageClass"] == name
        assert site.store.lies_in["k"] == CLASSES[name]
        for same in ("LastModified", "ETag", "Metadata", "ContentLength"):
            assert after[same] == before[same]
    assert made["ETag"] == after["ETag"]
    assert class_of(s3, bucket, "small") is None


def test_a_rule_about_sizes_or_tags_moves_what_it_is_about(site, s3, bucket) -> None:
    for key, tag in (("a", "move=yes"), ("b", "move=no")):
        s3.put_object(Bucket=bucket, Key=key, Body=b"small", Tagging=tag)
    both = {"Tags": [{"Key": "move", "Value": "yes"}], "ObjectSizeGreaterThan": 1}
    transition = {"Days": 0, **GLACIER_IR}
    put_rule(s3, bucket, Filter={"And": both}, Transitions=[transition])
    assert later(site, 2) == Counts(moved=1)
    assert [class_of(s3, bucket, key) for key in "ab"] == ["GLACIER_IR", None]


def test_older_versions_move_also_when_they_are_locked(site, s3, bucket) -> None:
    s3.create_bucket(Bucket=f"{bucket}-locked", ObjectLockEnabledForBucket=True)
    where = {"Bucket": f"{bucket}-locked", "Key": "k"}
    ids = [
        s3.put_object(**where, Body=LARGE, ObjectLockLegalHoldStatus="ON")["VersionId"]
        for _ in range(4)
    ]
    older = {"NoncurrentDays": 3, "NewerNoncurrentVersions": 1, **GLACIER_IR}
    put_rule(s3, where["Bucket"], NoncurrentVersionTransitions=[older])
    assert later(site, 1) == Counts()
    assert later(site, 9) == Counts(moved=2)
    found = s3.list_object_versions(Bucket=where["Bucket"])["Versions"]
    assert [one["VersionId"] for one in found] == ids[::-1]
    told = [one["StorageClass"] for one in found]
    assert told == ["STANDARD", "STANDARD", "GLACIER_IR", "GLACIER_IR"]
    held = s3.get_object_legal_hold(**where, VersionId=ids[0])
    assert held["LegalHold"]["Status"] == "ON"


def test_a_move_waits_for_its_turn_beside_clients(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=LARGE)
    put_rule(s3, bucket, Transitions=[{"Days": 0, **GLACIER_IR}])
    taken = []

    async def take(byte_count: int) -> None:
        taken.append((byte_count, site.store.lies_in["k"]))

    work = Expiration(site.env, site.store, classes=CLASSES, take=take)
    assert site.run(work.one_pass(site.env.wall_us() + 2 * DAY_US)).moved == 1
    assert taken == [(len(LARGE), "")]


def test_a_class_without_a_policy_is_a_name_and_moves_no_bytes(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=LARGE)
    put_rule(s3, bucket, Transitions=[{"Days": 0, **GLACIER_IR}])
    assert later(site, 3, classes={}) == Counts(moved=1)
    assert class_of(s3, bucket) == "GLACIER_IR"
    assert site.store.lies_in["k"] == ""


def test_objects_only_move_to_what_is_meant_for_fewer_reads() -> None:
    assert onward("STANDARD", {"STANDARD_IA", "GLACIER_IR"}) == "GLACIER_IR"
    assert onward("GLACIER_IR", {"STANDARD_IA"}) == ""
    assert onward("ONEZONE_IA", {"GLACIER_IR"}) == ""
    assert onward("STANDARD_IA", {"STANDARD_IA"}) == ""


@pytest.mark.parametrize(
    ("classes", "text"),
    [
        ({"STANDARD": "erasure-2-1"}, "that of the bucket"),
        ({"GLACIER": "erasure-2-1"}, "no storage class that can be mapped"),
        ({"STANDARD_IA": "erasure"}, "policies are replicated-3, erasure-2-1, zfec-2-1"),
    ],
)
def test_a_mapping_that_means_nothing_is_refused_in_a_sentence(classes, text) -> None:
    with pytest.raises(Refused, match=text):
        checked(classes, POLICIES)
    assert checked(CLASSES, POLICIES) == CLASSES
