"""Tests of S3 lifecycle rules: configuration and expiration."""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from botocore.exceptions import ClientError

from core.errors import Corrupt, Unavailable
from proxy.s3.lifecycle import ATTRIBUTE, DAY_US, Rule, encode_rules, rules_of
from proxy.s3.lifecycle_xml import _date_us, parse_document, render
from proxy.s3.operations.expiration import ACCOUNT, CONTAINER, LifecycleCounts, LifecycleWorker
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import parse
from store.record import ListQuery

MATCH_ALL = {"Prefix": ""}
DAY_S = DAY_US // 1_000_000


def rule(name: str = "one", **overrides: Any) -> dict[str, Any]:
    return {
        "ID": name,
        "Status": "Enabled",
        "Filter": MATCH_ALL,
        "Expiration": {"Days": 1},
        **overrides,
    }


def put_rules(s3, bucket: str, *rules: dict[str, Any]) -> None:
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)}
    )


def run_pass_after_days(harness, days: float) -> LifecycleCounts:
    """Run a lifecycle pass as if `days` had passed."""
    worker = LifecycleWorker(harness.env, harness.store)
    return harness.run(worker.run_pass(harness.env.wall_us() + int(days * DAY_US)))


def keys(s3, bucket: str) -> list[str]:
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"Filter": {"Prefix": "logs/"}, "Status": "Disabled"},
        {"Filter": {}},
        {"Filter": {"Tag": {"Key": "a", "Value": "b c"}}},
        {"Filter": {"And": {"Prefix": "", "Tags": [{"Key": "a", "Value": "b"}]}}},
        {"Filter": {"ObjectSizeGreaterThan": 500}},
        {
            "Filter": {
                "And": {
                    "Prefix": "a",
                    "Tags": [{"Key": "k", "Value": "v"}],
                    "ObjectSizeLessThan": 9,
                }
            }
        },
        {"Expiration": {"Date": dt.datetime(2030, 1, 1, tzinfo=dt.UTC)}},
        {"Expiration": {"ExpiredObjectDeleteMarker": True}},
        {"Expiration": {"ExpiredObjectDeleteMarker": False}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2}},
        {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7}},
    ],
)
def test_lifecycle_rules_round_trip(s3, bucket, given) -> None:
    put_rules(s3, bucket, rule(**given))
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [rule(**given)]


def test_transition_minimum_object_size_round_trips(s3, bucket) -> None:
    """Terraform waits for this value after every rule change, even if it is the default."""
    rules = {"Rules": [rule()]}
    for setting in ("varies_by_storage_class", "all_storage_classes_128K"):
        options = {"Bucket": bucket, "TransitionDefaultMinimumObjectSize": setting}
        s3.put_bucket_lifecycle_configuration(**options, LifecycleConfiguration=rules)
        configuration = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
        assert configuration["TransitionDefaultMinimumObjectSize"] == setting
    with pytest.raises(ClientError, match="InvalidArgument"):
        s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration=rules, TransitionDefaultMinimumObjectSize="1"
        )


def test_legacy_top_level_prefix_round_trips(s3, bucket) -> None:
    old = {"ID": "old", "Status": "Enabled", "Prefix": "tmp/", "Expiration": {"Days": 2}}
    put_rules(s3, bucket, old)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [old]


def test_rules_without_an_id_get_unique_ids(s3, bucket) -> None:
    first, second = rule(), rule()
    del first["ID"], second["ID"]
    put_rules(s3, bucket, first, second)
    stored_rules = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert len({stored_rule["ID"] for stored_rule in stored_rules}) == 2


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ([rule(Expiration={"Days": 0})], "InvalidArgument"),
        ([rule(Expiration={"Days": -1})], "InvalidArgument"),
        ([rule("a" * 256)], "InvalidArgument"),
        ([rule("same"), rule("same")], "InvalidArgument"),
        ([rule(Expiration={"Date": dt.datetime(2030, 1, 1, 5, tzinfo=dt.UTC)})], "InvalidArgument"),
        ([rule(Status="enabled")], "MalformedXML"),
        ([rule(Expiration={})], "MalformedXML"),
        ([rule(Prefix="both")], "MalformedXML"),
        ([{"ID": "idle", "Status": "Enabled", "Filter": MATCH_ALL}], "InvalidRequest"),
        ([rule(Transitions=[{"Days": 1, "StorageClass": "GLACIER"}])], "InvalidStorageClass"),
        (
            [
                rule(
                    Filter={"Tag": {"Key": "a", "Value": "b"}},
                    AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1},
                )
            ],
            "InvalidRequest",
        ),
    ],
)
def test_invalid_rules_are_rejected_with_documented_codes(s3, bucket, rules, code) -> None:
    with pytest.raises(ClientError) as caught:
        put_rules(s3, bucket, *rules)
    assert caught.value.response["Error"]["Code"] == code
    with pytest.raises(ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_objects_expire_at_midnight_after_their_days(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule(Expiration={"Days": 2}))
    assert run_pass_after_days(harness, 1.99) == LifecycleCounts()
    assert keys(s3, bucket) == ["a"]
    assert run_pass_after_days(harness, 3.01).objects == 1
    assert keys(s3, bucket) == []


def test_only_objects_matching_an_enabled_rule_expire(harness, s3, bucket) -> None:
    for key, tags in (
        ("tmp/a", ""),
        ("tmp/b", "keep=yes"),
        ("tmp/c", "keep=no"),
        ("kept", "keep=no"),
    ):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x" * 10, Tagging=tags)
    s3.put_object(Bucket=bucket, Key="tmp/large", Body=b"x" * 100, Tagging="keep=no")
    and_filter = {
        "Prefix": "tmp/",
        "Tags": [{"Key": "keep", "Value": "no"}],
        "ObjectSizeLessThan": 50,
    }
    put_rules(s3, bucket, rule(Filter={"And": and_filter}), rule("off", Status="Disabled"))
    assert run_pass_after_days(harness, 3) == LifecycleCounts(objects=1)
    assert keys(s3, bucket) == ["kept", "tmp/a", "tmp/b", "tmp/large"]


def test_past_expiration_date_expires_existing_objects(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule(Expiration={"Date": dt.datetime(2020, 1, 1, tzinfo=dt.UTC)}))
    assert run_pass_after_days(harness, 0).objects == 1


def test_incomplete_uploads_are_aborted(harness, s3, bucket) -> None:
    old = s3.create_multipart_upload(Bucket=bucket, Key="tmp/a")["UploadId"]
    s3.upload_part(Bucket=bucket, Key="tmp/a", UploadId=old, PartNumber=1, Body=b"part")
    s3.create_multipart_upload(Bucket=bucket, Key="other")
    abort = {"ID": "one", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}}
    put_rules(s3, bucket, abort | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}})
    assert run_pass_after_days(harness, 3) == LifecycleCounts(uploads=1)
    remaining = s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    assert [upload["Key"] for upload in remaining] == ["other"]


def test_bucket_is_scanned_daily_and_after_rule_changes(harness, s3, bucket) -> None:
    put_rules(s3, bucket, rule())
    assert run_pass_after_days(harness, 3) == LifecycleCounts()
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert run_pass_after_days(harness, 3) == LifecycleCounts()
    put_rules(s3, bucket, rule())
    assert run_pass_after_days(harness, 3).objects == 1


def test_deleted_rules_expire_nothing(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule())
    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert run_pass_after_days(harness, 9) == LifecycleCounts()
    assert keys(s3, bucket) == ["a"]
    page = harness.run(harness.store.list_objects(ACCOUNT, CONTAINER, ListQuery()))
    assert not [row for row in page.rows if row.name.endswith(f"/{bucket}")]


def test_expiration_covers_all_listing_pages(harness, s3, bucket, monkeypatch) -> None:
    monkeypatch.setattr("proxy.s3.operations.expiration.PAGE", 3)
    for number in range(10):
        s3.put_object(Bucket=bucket, Key=f"{number}", Body=b"x")
    put_rules(s3, bucket, rule(Filter={"Prefix": ""}))
    assert run_pass_after_days(harness, 3).objects == 10


def test_rule_is_stored_in_compact_json() -> None:
    simple_rule = Rule("a", enabled=True, days=3)
    assert encode_rules([simple_rule]) == '[{"id":"a","enabled":true,"days":3}]'
    assert rules_of({"s3:lifecycle": encode_rules([simple_rule])}) == (simple_rule,)
    assert b"<Filter></Filter>" in render([simple_rule])


def registered_account(harness, bucket: str) -> str:
    """Return the account in a bucket's lifecycle registration, or "" if there is none."""
    page = harness.run(harness.store.list_objects(ACCOUNT, CONTAINER, ListQuery()))
    entries = [row.name.partition("/") for row in page.rows]
    return next((account for account, _, name in entries if name == bucket), "")


def after_each_page(monkeypatch, bucket: str, change: Callable[[], Awaitable[object]]) -> None:
    """Run `change` right after each listing page of a bucket is read."""
    read = LifecycleWorker._page

    async def page(self, account, name, *arguments):
        result = await read(self, account, name, *arguments)
        if name == bucket:
            await change()
        return result

    monkeypatch.setattr(LifecycleWorker, "_page", page)


def test_rules_deleted_during_a_page_expire_nothing(harness, s3, bucket, monkeypatch) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule())
    account = registered_account(harness, bucket)

    async def change() -> None:
        await harness.store.update_container(account, bucket, {ATTRIBUTE: None})

    after_each_page(monkeypatch, bucket, change)
    assert run_pass_after_days(harness, 3) == LifecycleCounts()
    assert keys(s3, bucket) == ["a"]


def test_corrupt_rules_do_not_block_other_buckets(harness, s3, bucket) -> None:
    s3.create_bucket(Bucket="aaa-first")
    put_rules(s3, "aaa-first", rule())
    put_rules(s3, bucket, rule())
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    account = registered_account(harness, bucket)
    harness.run(harness.store.update_container(account, "aaa-first", {ATTRIBUTE: "{"}))
    try:
        assert run_pass_after_days(harness, 3).objects == 1
    finally:
        harness.run(harness.store.update_container(account, "aaa-first", {ATTRIBUTE: None}))
        s3.delete_bucket(Bucket="aaa-first")


def test_registration_survives_while_rules_are_being_written(harness, s3, bucket) -> None:
    put_rules(s3, bucket, rule())
    account = registered_account(harness, bucket)
    harness.run(harness.store.update_container(account, bucket, {ATTRIBUTE: None}))
    run_pass_after_days(harness, 0)
    assert registered_account(harness, bucket) == account


def test_rules_changed_during_a_pass_get_another_pass(harness, s3, bucket, monkeypatch) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule(Filter={"Prefix": "b"}))
    with monkeypatch.context() as patch:
        after_each_page(patch, bucket, lambda: asyncio.to_thread(put_rules, s3, bucket, rule()))
        assert run_pass_after_days(harness, 3) == LifecycleCounts()
    assert run_pass_after_days(harness, 3).objects == 1


def test_uploads_survive_if_their_rule_is_removed_mid_pass(
    harness, s3, bucket, monkeypatch
) -> None:
    s3.create_multipart_upload(Bucket=bucket, Key="a")
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    put_rules(s3, bucket, rule(**abort))
    after_each_page(monkeypatch, bucket, lambda: asyncio.to_thread(put_rules, s3, bucket, rule()))
    assert run_pass_after_days(harness, 3) == LifecycleCounts()
    assert s3.list_multipart_uploads(Bucket=bucket)["Uploads"]


def test_interrupted_pass_does_not_skip_objects_on_later_days(
    harness, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.operations.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put_rules(s3, bucket, rule(Expiration={"Days": 3}))
    with monkeypatch.context() as patch:
        read, pages = LifecycleWorker._page, []

        async def page(self, account, name, *arguments):
            if name == bucket:
                pages.append(arguments)
            if len(pages) > 2:
                raise Unavailable("Down")
            return await read(self, account, name, *arguments)

        patch.setattr(LifecycleWorker, "_page", page)
        run_pass_after_days(harness, 1)
    run_pass_after_days(harness, 5)
    run_pass_after_days(harness, 5)
    assert keys(s3, bucket) == []


def test_date_beyond_year_9999_is_rejected() -> None:
    with pytest.raises(S3Error, match="XML"):
        _date_us("9999-12-31T12:00:00-12:00")


def test_failed_delete_is_retried_and_does_not_block_others(
    harness, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.operations.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put_rules(s3, bucket, rule())
    delete = harness.store.delete_object

    async def failing(where, **options):
        if where.name == "a":
            raise Corrupt("BadRecord")
        return await delete(where, **options)

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "delete_object", failing)
        assert run_pass_after_days(harness, 3).objects == 2
    assert run_pass_after_days(harness, 3).objects == 1


@pytest.mark.parametrize(
    "condition",
    [
        "<Filter>logs/</Filter>",
        "<Filter><Prefix><Value>logs/</Value></Prefix></Filter>",
        "<Prefix><Value>logs/</Value></Prefix>",
        "<Filter/><Tag><Key>a</Key><Value>b</Value></Tag>",
        "<Prefix/><ObjectSizeGreaterThan>5</ObjectSizeGreaterThan>",
    ],
)
def test_misplaced_filter_is_rejected_instead_of_matching_all(condition) -> None:
    text = (
        f"<LifecycleConfiguration><Rule>{condition}<Status>Enabled</Status>"
        "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
    )
    with pytest.raises(S3Error, match="XML"):
        parse_document(parse(text.encode(), "LifecycleConfiguration"), ["new"])


def test_failures_before_an_interruption_are_retried_the_same_day(
    harness, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.operations.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put_rules(s3, bucket, rule())
    delete, read = harness.store.delete_object, LifecycleWorker._page

    async def failing(where, **options):
        if where.name == "a":
            raise Corrupt("BadRecord")
        return await delete(where, **options)

    async def page(self, account, name, space, marker, rules):
        if name == bucket and marker == "b":
            raise Unavailable("Down")
        return await read(self, account, name, space, marker, rules)

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "delete_object", failing)
        patch.setattr(LifecycleWorker, "_page", page)
        run_pass_after_days(harness, 3)
    run_pass_after_days(harness, 3)
    run_pass_after_days(harness, 3)
    assert keys(s3, bucket) == []


def test_new_rules_apply_today_if_a_pass_ends_just_before_them(
    harness, s3, bucket, monkeypatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put_rules(s3, bucket, rule(Filter={"Prefix": "b"}))
    update, now_us = harness.store.update_container, harness.env.wall_us() + 3 * DAY_US

    async def late(*arguments):
        await LifecycleWorker(harness.env, harness.store).run_pass(now_us)
        await update(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "update_container", late)
        put_rules(s3, bucket, rule())
    assert run_pass_after_days(harness, 3).objects == 1


def test_concurrent_workers_expire_each_object_once(harness, s3, bucket) -> None:
    for number in range(20):
        s3.put_object(Bucket=bucket, Key=f"{number}", Body=b"x")
    put_rules(s3, bucket, rule())

    async def and_filter() -> list[LifecycleCounts]:
        now_us = harness.env.wall_us() + 3 * DAY_US
        workers = [LifecycleWorker(harness.env, harness.store) for _ in range(2)]
        return await asyncio.gather(*(worker.run_pass(now_us) for worker in workers))

    assert sum(counts.objects for counts in harness.run(and_filter())) == 20
    assert keys(s3, bucket) == []


def test_pass_with_a_future_clock_does_not_block_later_passes(harness, s3, bucket) -> None:
    put_rules(s3, bucket, rule())
    run_pass_after_days(harness, 400)
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert run_pass_after_days(harness, 3).objects == 1


def test_worker_continues_after_any_exception(harness) -> None:
    calls = []

    async def run() -> None:
        again = asyncio.Event()

        async def now_us() -> int:
            calls.append(True)
            if len(calls) > 1:
                again.set()
            raise ValueError

        worker = LifecycleWorker(harness.env, harness.store, day_us=20_000)
        task = asyncio.create_task(worker.run_forever(lambda: True, now_us))
        try:
            await asyncio.wait_for(again.wait(), 30)
        finally:
            task.cancel()

    harness.run(run())
    assert len(calls) > 1


# -- Versioned buckets ----------------------------------------------------------------------------


def write_versions(s3, bucket: str, *rules: dict[str, Any], count: int = 3) -> list[str]:
    """Enable versioning, set the rules and write versions. Return IDs, oldest first."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put_rules(s3, bucket, *rules)
    return [s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"] for _ in range(count)]


def versions(s3, bucket: str) -> list[str]:
    listing = s3.list_object_versions(Bucket=bucket)
    return [
        version["VersionId"]
        for version in listing.get("Versions", []) + listing.get("DeleteMarkers", [])
    ]


def noncurrent_expiration_rule(days: int, newer: int = 0) -> dict[str, Any]:
    retention = {"NewerNoncurrentVersions": newer} if newer else {}
    noncurrent_rule = rule(NoncurrentVersionExpiration={"NoncurrentDays": days, **retention})
    del noncurrent_rule["Expiration"]
    return noncurrent_rule


def test_noncurrent_versions_expire_after_noncurrent_days(s3, harness, bucket) -> None:
    version_ids = write_versions(s3, bucket, noncurrent_expiration_rule(3))
    assert run_pass_after_days(harness, 2).versions == 0
    assert run_pass_after_days(harness, 5).versions == 2
    assert versions(s3, bucket) == version_ids[-1:]


def test_newer_noncurrent_versions_are_retained(s3, harness, bucket) -> None:
    version_ids = write_versions(s3, bucket, noncurrent_expiration_rule(3, newer=1), count=4)
    assert run_pass_after_days(harness, 9).versions == 2
    assert versions(s3, bucket) == version_ids[:1:-1]


def test_expired_delete_marker_is_removed(s3, harness, bucket) -> None:
    write_versions(
        s3,
        bucket,
        noncurrent_expiration_rule(1),
        rule("two", Expiration={"ExpiredObjectDeleteMarker": True}),
    )
    s3.delete_object(Bucket=bucket, Key="k")
    assert run_pass_after_days(harness, 9).versions == 4
    s3.delete_bucket(Bucket=bucket)


def test_locked_version_survives_and_stays_hidden(s3, harness) -> None:
    """Its delete marker stays while the lock holds by either the pass's clock or the real one."""
    s3.create_bucket(Bucket="rules-and-locks", ObjectLockEnabledForBucket=True)
    version_ids = write_versions(
        s3,
        "rules-and-locks",
        noncurrent_expiration_rule(1),
        rule("two", Expiration={"ExpiredObjectDeleteMarker": True}),
    )
    until = dt.datetime.now(dt.UTC) + dt.timedelta(days=30)
    s3.put_object_retention(
        Bucket="rules-and-locks",
        Key="k",
        VersionId=version_ids[0],
        Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until},
    )
    marker = s3.delete_object(Bucket="rules-and-locks", Key="k")["VersionId"]
    assert run_pass_after_days(harness, 9).versions == 2
    for days in (10, 40):
        assert run_pass_after_days(harness, days).versions == 0
        assert versions(s3, "rules-and-locks") == [version_ids[0], marker]
        assert keys(s3, "rules-and-locks") == []


def test_expiring_a_versioned_object_creates_a_delete_marker(s3, harness, bucket) -> None:
    write_versions(s3, bucket, rule(), count=1)
    assert run_pass_after_days(harness, 3).objects == 1
    assert keys(s3, bucket) == []
    assert len(versions(s3, bucket)) == 2


def test_responses_include_the_expiration_header(s3, bucket) -> None:
    put_rules(s3, bucket, rule("by day"), rule("later", Expiration={"Days": 9}))
    expiration = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["Expiration"]
    assert 'rule-id="by day"' in expiration
    assert s3.head_object(Bucket=bucket, Key="k")["Expiration"] == expiration
