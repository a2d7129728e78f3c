"""Lifecycle rules: what clients may say, and what then ends and what stays."""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from botocore.exceptions import ClientError

from core.errors import Corrupt, Unavailable
from proxy.s3.errors import S3Error
from proxy.s3.expiration import ACCOUNT, ROOM, Counts, Expiration
from proxy.s3.lifecycle import (
    ATTRIBUTE,
    DAY_US,
    Rule,
    _date_us,
    kept,
    of_document,
    render,
    rules_of,
)
from proxy.s3.xml import parse
from store.record import ListQuery

ALL = {"Prefix": ""}
DAY_S = DAY_US // 1_000_000


def rule(name: str = "one", **given: Any) -> dict[str, Any]:
    return {"ID": name, "Status": "Enabled", "Filter": ALL, "Expiration": {"Days": 1}, **given}


def put(s3, bucket: str, *rules: dict[str, Any]) -> None:
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)}
    )


def later(site, days: float) -> Counts:
    """A pass of so many days from now."""
    work = Expiration(site.env, site.store)
    return site.run(work.one_pass(site.env.wall_us() + int(days * DAY_US)))


def keys(s3, bucket: str) -> list[str]:
    return [one["Key"] for one in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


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
def test_rules_come_back_as_they_were_sent(s3, bucket, given) -> None:
    put(s3, bucket, rule(**given))
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [rule(**given)]


def test_the_smallest_size_for_transitions_is_told_as_it_was_set(s3, bucket) -> None:
    """Terraform waits for it after every change of the rules, though its value is the default."""
    rules = {"Rules": [rule()]}
    for given in ("varies_by_storage_class", "all_storage_classes_128K"):
        options = {"Bucket": bucket, "TransitionDefaultMinimumObjectSize": given}
        s3.put_bucket_lifecycle_configuration(**options, LifecycleConfiguration=rules)
        found = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
        assert found["TransitionDefaultMinimumObjectSize"] == given
    with pytest.raises(ClientError, match="InvalidArgument"):
        s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration=rules, TransitionDefaultMinimumObjectSize="1"
        )


def test_the_old_form_has_its_prefix_outside(s3, bucket) -> None:
    old = {"ID": "old", "Status": "Enabled", "Prefix": "tmp/", "Expiration": {"Days": 2}}
    put(s3, bucket, old)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [old]


def test_rules_without_a_name_get_one(s3, bucket) -> None:
    first, second = rule(), rule()
    del first["ID"], second["ID"]
    put(s3, bucket, first, second)
    found = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert len({one["ID"] for one in found}) == 2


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
        ([{"ID": "idle", "Status": "Enabled", "Filter": ALL}], "InvalidRequest"),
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
def test_what_cannot_be_is_refused_as_documented(s3, bucket, rules, code) -> None:
    with pytest.raises(ClientError) as caught:
        put(s3, bucket, *rules)
    assert caught.value.response["Error"]["Code"] == code
    with pytest.raises(ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_objects_expire_at_midnight_after_their_days(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule(Expiration={"Days": 2}))
    assert later(site, 1.99) == Counts()
    assert keys(s3, bucket) == ["a"]
    assert later(site, 3.01).objects == 1
    assert keys(s3, bucket) == []


def test_only_what_a_rule_is_about_expires(site, s3, bucket) -> None:
    for key, tags in (
        ("tmp/a", ""),
        ("tmp/b", "keep=yes"),
        ("tmp/c", "keep=no"),
        ("kept", "keep=no"),
    ):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x" * 10, Tagging=tags)
    s3.put_object(Bucket=bucket, Key="tmp/large", Body=b"x" * 100, Tagging="keep=no")
    both = {"Prefix": "tmp/", "Tags": [{"Key": "keep", "Value": "no"}], "ObjectSizeLessThan": 50}
    put(s3, bucket, rule(Filter={"And": both}), rule("off", Status="Disabled"))
    assert later(site, 3) == Counts(objects=1)
    assert keys(s3, bucket) == ["kept", "tmp/a", "tmp/b", "tmp/large"]


def test_a_date_in_the_past_ends_all_there_is(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule(Expiration={"Date": dt.datetime(2020, 1, 1, tzinfo=dt.UTC)}))
    assert later(site, 0).objects == 1


def test_uploads_that_nobody_finishes_are_given_up(site, s3, bucket) -> None:
    old = s3.create_multipart_upload(Bucket=bucket, Key="tmp/a")["UploadId"]
    s3.upload_part(Bucket=bucket, Key="tmp/a", UploadId=old, PartNumber=1, Body=b"part")
    s3.create_multipart_upload(Bucket=bucket, Key="other")
    abort = {"ID": "one", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}}
    put(s3, bucket, abort | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}})
    assert later(site, 3) == Counts(uploads=1)
    left = s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    assert [one["Key"] for one in left] == ["other"]


def test_a_bucket_is_looked_at_once_a_day_and_again_when_its_rules_change(site, s3, bucket) -> None:
    put(s3, bucket, rule())
    assert later(site, 3) == Counts()
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert later(site, 3) == Counts()
    put(s3, bucket, rule())
    assert later(site, 3).objects == 1


def test_rules_that_were_taken_back_end_nothing(site, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule())
    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert later(site, 9) == Counts()
    assert keys(s3, bucket) == ["a"]
    page = site.run(site.store.list_objects(ACCOUNT, ROOM, ListQuery()))
    assert not [row for row in page.rows if row.name.endswith(f"/{bucket}")]


def test_many_objects_are_taken_page_by_page(site, s3, bucket, monkeypatch) -> None:
    monkeypatch.setattr("proxy.s3.expiration.PAGE", 3)
    for number in range(10):
        s3.put_object(Bucket=bucket, Key=f"{number}", Body=b"x")
    put(s3, bucket, rule(Filter={"Prefix": ""}))
    assert later(site, 3).objects == 10


def test_a_rule_is_kept_in_few_characters() -> None:
    one = Rule("a", enabled=True, days=3)
    assert kept([one]) == '[{"id":"a","enabled":true,"days":3}]'
    assert rules_of({"s3:lifecycle": kept([one])}) == (one,)
    assert b"<Filter></Filter>" in render([one])


def noted(site, bucket: str) -> str:
    """The account of a bucket that has a note; empty without."""
    page = site.run(site.store.list_objects(ACCOUNT, ROOM, ListQuery()))
    found = [row.name.partition("/") for row in page.rows]
    return next((account for account, _, name in found if name == bucket), "")


def after_each_page(monkeypatch, bucket: str, change: Callable[[], Awaitable[object]]) -> None:
    """Do something just after each page of a bucket was read."""
    read = Expiration._page

    async def page(self, account, name, *given):
        found = await read(self, account, name, *given)
        if name == bucket:
            await change()
        return found

    monkeypatch.setattr(Expiration, "_page", page)


def test_rules_that_go_while_a_page_is_worked_on_end_nothing(site, s3, bucket, monkeypatch) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule())
    account = noted(site, bucket)

    async def change() -> None:
        await site.store.update_container(account, bucket, {ATTRIBUTE: None})

    after_each_page(monkeypatch, bucket, change)
    assert later(site, 3) == Counts()
    assert keys(s3, bucket) == ["a"]


def test_rules_that_cannot_be_read_do_not_stop_those_of_other_buckets(site, s3, bucket) -> None:
    s3.create_bucket(Bucket="aaa-first")
    put(s3, "aaa-first", rule())
    put(s3, bucket, rule())
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    account = noted(site, bucket)
    site.run(site.store.update_container(account, "aaa-first", {ATTRIBUTE: "{"}))
    try:
        assert later(site, 3).objects == 1
    finally:
        site.run(site.store.update_container(account, "aaa-first", {ATTRIBUTE: None}))
        s3.delete_bucket(Bucket="aaa-first")


def test_a_note_waits_for_rules_that_are_on_their_way(site, s3, bucket) -> None:
    put(s3, bucket, rule())
    account = noted(site, bucket)
    site.run(site.store.update_container(account, bucket, {ATTRIBUTE: None}))
    later(site, 0)
    assert noted(site, bucket) == account


def test_new_rules_in_the_middle_of_a_pass_have_one_of_their_own(
    site, s3, bucket, monkeypatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule(Filter={"Prefix": "b"}))
    with monkeypatch.context() as patch:
        after_each_page(patch, bucket, lambda: asyncio.to_thread(put, s3, bucket, rule()))
        assert later(site, 3) == Counts()
    assert later(site, 3).objects == 1


def test_uploads_stay_when_their_rule_goes_while_they_are_looked_at(
    site, s3, bucket, monkeypatch
) -> None:
    s3.create_multipart_upload(Bucket=bucket, Key="a")
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    put(s3, bucket, rule(**abort))
    after_each_page(monkeypatch, bucket, lambda: asyncio.to_thread(put, s3, bucket, rule()))
    assert later(site, 3) == Counts()
    assert s3.list_multipart_uploads(Bucket=bucket)["Uploads"]


def test_a_pass_that_broke_off_yesterday_leaves_nothing_out_today(
    site, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put(s3, bucket, rule(Expiration={"Days": 3}))
    with monkeypatch.context() as patch:
        read, pages = Expiration._page, []

        async def page(self, account, name, *given):
            if name == bucket:
                pages.append(given)
            if len(pages) > 2:
                raise Unavailable("Down")
            return await read(self, account, name, *given)

        patch.setattr(Expiration, "_page", page)
        later(site, 1)
    later(site, 5)
    later(site, 5)
    assert keys(s3, bucket) == []


def test_a_date_that_no_document_can_show_is_refused() -> None:
    with pytest.raises(S3Error, match="XML"):
        _date_us("9999-12-31T12:00:00-12:00")


def test_an_object_that_cannot_be_deleted_keeps_no_other_and_is_tried_again(
    site, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put(s3, bucket, rule())
    delete = site.store.delete_object

    async def failing(where, **given):
        if where.name == "a":
            raise Corrupt("BadRecord")
        return await delete(where, **given)

    with monkeypatch.context() as patch:
        patch.setattr(site.store, "delete_object", failing)
        assert later(site, 3).objects == 2
    assert later(site, 3).objects == 1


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
def test_a_condition_out_of_its_place_is_not_taken_for_all_objects(condition) -> None:
    text = (
        f"<LifecycleConfiguration><Rule>{condition}<Status>Enabled</Status>"
        "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
    )
    with pytest.raises(S3Error, match="XML"):
        of_document(parse(text.encode(), "LifecycleConfiguration"), ["new"])


def test_what_failed_before_a_pass_broke_off_is_tried_again_the_same_day(
    site, s3, bucket, monkeypatch
) -> None:
    monkeypatch.setattr("proxy.s3.expiration.PAGE", 1)
    for key in "abc":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    put(s3, bucket, rule())
    delete, read = site.store.delete_object, Expiration._page

    async def failing(where, **given):
        if where.name == "a":
            raise Corrupt("BadRecord")
        return await delete(where, **given)

    async def page(self, account, name, space, marker, rules):
        if name == bucket and marker == "b":
            raise Unavailable("Down")
        return await read(self, account, name, space, marker, rules)

    with monkeypatch.context() as patch:
        patch.setattr(site.store, "delete_object", failing)
        patch.setattr(Expiration, "_page", page)
        later(site, 3)
    later(site, 3)
    later(site, 3)
    assert keys(s3, bucket) == []


def test_new_rules_do_not_wait_for_tomorrow_when_a_pass_ends_just_before_them(
    site, s3, bucket, monkeypatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    put(s3, bucket, rule(Filter={"Prefix": "b"}))
    update, now_us = site.store.update_container, site.env.wall_us() + 3 * DAY_US

    async def late(*given):
        await Expiration(site.env, site.store).one_pass(now_us)
        await update(*given)

    with monkeypatch.context() as patch:
        patch.setattr(site.store, "update_container", late)
        put(s3, bucket, rule())
    assert later(site, 3).objects == 1


def test_two_workers_at_once_end_each_object_once(site, s3, bucket) -> None:
    for number in range(20):
        s3.put_object(Bucket=bucket, Key=f"{number}", Body=b"x")
    put(s3, bucket, rule())

    async def both() -> list[Counts]:
        now_us = site.env.wall_us() + 3 * DAY_US
        workers = [Expiration(site.env, site.store) for _ in range(2)]
        return await asyncio.gather(*(one.one_pass(now_us) for one in workers))

    assert sum(one.objects for one in site.run(both())) == 20
    assert keys(s3, bucket) == []


def test_a_clock_that_was_ahead_does_not_keep_a_bucket_from_its_passes(site, s3, bucket) -> None:
    put(s3, bucket, rule())
    later(site, 400)
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert later(site, 3).objects == 1


def test_a_worker_goes_on_after_any_failure(site) -> None:
    asked = []

    async def run() -> None:
        again = asyncio.Event()

        async def now_us() -> int:
            asked.append(True)
            if len(asked) > 1:
                again.set()
            raise ValueError

        work = Expiration(site.env, site.store, day_us=20_000)
        task = asyncio.create_task(work.run_for_ever(lambda: True, now_us))
        try:
            await asyncio.wait_for(again.wait(), 5)
        finally:
            task.cancel()

    site.run(run())
    assert len(asked) > 1


# -- versions ------------------------------------------------------------------------------------


def versioned(s3, bucket: str, *rules: dict[str, Any], count: int = 3) -> list[str]:
    """A bucket with so many versions of a key, oldest first."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(s3, bucket, *rules)
    return [s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"] for _ in range(count)]


def versions(s3, bucket: str) -> list[str]:
    found = s3.list_object_versions(Bucket=bucket)
    return [one["VersionId"] for one in found.get("Versions", []) + found.get("DeleteMarkers", [])]


def old(days: int, newer: int = 0) -> dict[str, Any]:
    kept = {"NewerNoncurrentVersions": newer} if newer else {}
    found = rule(NoncurrentVersionExpiration={"NoncurrentDays": days, **kept})
    del found["Expiration"]
    return found


def test_old_versions_end_so_many_days_after_they_were_replaced(s3, site, bucket) -> None:
    made = versioned(s3, bucket, old(3))
    assert later(site, 2).versions == 0
    assert later(site, 5).versions == 2
    assert versions(s3, bucket) == made[-1:]


def test_some_old_versions_can_be_kept_for_good(s3, site, bucket) -> None:
    made = versioned(s3, bucket, old(3, newer=1), count=4)
    assert later(site, 9).versions == 2
    assert versions(s3, bucket) == made[:1:-1]


def test_a_marker_goes_when_nothing_is_left_under_it(s3, site, bucket) -> None:
    versioned(s3, bucket, old(1), rule("two", Expiration={"ExpiredObjectDeleteMarker": True}))
    s3.delete_object(Bucket=bucket, Key="k")
    assert later(site, 9).versions == 4
    s3.delete_bucket(Bucket=bucket)


def test_what_is_locked_stays_and_does_not_come_back(s3, site) -> None:
    """Its marker stays above it for as long, by whichever of two clocks that is longer."""
    s3.create_bucket(Bucket="rules-and-locks", ObjectLockEnabledForBucket=True)
    made = versioned(
        s3, "rules-and-locks", old(1), rule("two", Expiration={"ExpiredObjectDeleteMarker": True})
    )
    until = dt.datetime.now(dt.UTC) + dt.timedelta(days=30)
    s3.put_object_retention(
        Bucket="rules-and-locks",
        Key="k",
        VersionId=made[0],
        Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until},
    )
    marker = s3.delete_object(Bucket="rules-and-locks", Key="k")["VersionId"]
    assert later(site, 9).versions == 2
    for days in (10, 40):
        assert later(site, days).versions == 0
        assert versions(s3, "rules-and-locks") == [made[0], marker]
        assert keys(s3, "rules-and-locks") == []


def test_an_object_with_versions_expires_into_a_marker(s3, site, bucket) -> None:
    versioned(s3, bucket, rule(), count=1)
    assert later(site, 3).objects == 1
    assert keys(s3, bucket) == []
    assert len(versions(s3, bucket)) == 2


def test_answers_say_when_an_object_expires(s3, bucket) -> None:
    put(s3, bucket, rule("by day"), rule("later", Expiration={"Days": 9}))
    told = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["Expiration"]
    assert 'rule-id="by day"' in told
    assert s3.head_object(Bucket=bucket, Key="k")["Expiration"] == told
