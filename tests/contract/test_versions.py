"""Versions in the cluster and in its model: one suite."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from core.errors import Conflict, NotFound, Refused
from core.limits import INLINE_BYTES_MAX
from proxy import large_objects
from store.contract import Change, Deleted, Store, VersionDelete
from store.object_lock import (
    BUCKET,
    COMPLIANCE,
    GOVERNANCE,
    HOLD,
    MODE,
    BucketLock,
    bucket_attribute,
    retention,
)
from store.record import Draft, ListQuery, ObjectRecord, StoredObject
from tests.contract.test_store import A, C, OnStore, body_of, on_store, put, read, refused, where

__all__ = ["on_store"]
K = where("key")
SIZES = (3, INLINE_BYTES_MAX + 1)
MARKS = (large_objects.SLO, large_objects.DLO, large_objects.LINK)


async def enable(store: Store, state: str = "enabled") -> None:
    await store.update_container(A, C, {"versioning": state})


async def told(store: Store, **options: Any) -> list[tuple[str, bytes, bool, int]]:
    """Name, version id, whether it is a marker and its size, of all versions."""
    after = options.pop("after", None)
    page = await store.list_versions(A, C, ListQuery(**options), after=after)
    return [
        (row.name, row.summary.version_id, row.summary.marker, row.summary.size)
        for row in page.rows
        if row.summary is not None
    ]


@pytest.mark.parametrize("size", SIZES)
def test_each_put_keeps_the_version_before(on_store: OnStore, size: int) -> None:
    """With its bytes and metadata, under an id of its own; what was there before is the null version."""

    async def work(store: Store) -> None:
        await put(store, K, b"0" * size, attributes={"meta:n": "0"})
        await enable(store)
        first = await put(store, K, b"1" * size, attributes={"meta:n": "1"})
        second = await put(store, K, b"2" * size)
        ids = [second.record.version_id, first.record.version_id, b""]
        assert [row[1] for row in await told(store)] == ids
        assert await read(store, K) == b"2" * size
        for number, version_id in zip("10", ids[1:], strict=True):
            found = await store.get_object(K, version_id=version_id)
            assert await body_of(store, found) == number.encode() * size
            assert found.record.attributes == {"meta:n": number}
        info = await store.count_container(A, C)
        assert (info.object_count, info.bytes_used) == (1, 3 * size)

    on_store(work)


@pytest.mark.parametrize("size", SIZES)
def test_a_deletion_is_a_marker_and_its_removal_undeletes(on_store: OnStore, size: int) -> None:
    """The object is neither found nor listed meanwhile, and its container is not empty."""

    async def work(store: Store) -> None:
        await enable(store)
        await put(store, K, b"1" * size)
        marker = await store.delete_object(K)
        assert marker is not None
        assert marker.is_marker
        gone = await refused(store.get_object(K), NotFound, "NoSuchObject")
        assert isinstance(gone, Deleted)
        assert gone.marker.version_id == marker.version_id
        assert (await store.list_objects(A, C, ListQuery())).rows == []
        info = await store.count_container(A, C)
        assert (info.object_count, info.bytes_used) == (0, size)
        await refused(store.delete_container(A, C), Conflict, "ContainerNotEmpty")
        await store.delete_version(K, marker.version_id)
        assert await read(store, K) == b"1" * size

    on_store(work)


def test_the_end_of_the_newest_version_brings_back_the_one_before(on_store: OnStore) -> None:
    """And the end of the last leaves nothing, so the container can go."""

    async def work(store: Store) -> None:
        await enable(store)
        ids = [(await put(store, K, b"%d" % n)).record.version_id for n in range(3)]
        await store.delete_version(K, ids[2])
        assert await read(store, K) == b"1"
        await store.delete_version(K, ids[0])
        assert await read(store, K) == b"1"
        await refused(store.delete_version(K, ids[0]), NotFound, "NoSuchVersion")
        await store.delete_version(K, ids[1])
        await refused(store.get_object(K), NotFound, "NoSuchObject")
        assert await told(store) == []
        await store.delete_container(A, C)

    on_store(work)


def test_while_suspended_there_is_one_null_version(on_store: OnStore) -> None:
    """It replaces the null version wherever that is, and no other."""

    async def work(store: Store) -> None:
        await put(store, K, b"old")
        await enable(store)
        kept = await put(store, K, b"kept")
        await enable(store, "suspended")
        await put(store, K, b"new")
        await put(store, K, b"newer")
        assert [row[1] for row in await told(store)] == [b"", kept.record.version_id]
        await store.delete_object(K)
        assert await told(store) == [
            ("key", b"", True, 0),
            ("key", kept.record.version_id, False, 4),
        ]
        found = await store.get_object(K, version_id=kept.record.version_id)
        assert await body_of(store, found) == b"kept"

    on_store(work)


def test_a_copy_of_an_old_version_onto_the_name_restores_it(on_store: OnStore) -> None:
    """Both go on having the bytes, whichever ends first."""

    async def work(store: Store) -> None:
        await enable(store)
        body = b"x" * (INLINE_BYTES_MAX + 1)
        first = await put(store, K, body)
        await put(store, K, b"later")
        old = await store.get_object(K, version_id=first.record.version_id)
        copy = await store.copy_object(old, K, Draft("text/plain", {}))
        await store.delete_version(K, first.record.version_id)
        assert await read(store, K) == body
        other = where("other")
        await store.copy_object(await store.get_object(K), other, Draft("text/plain", {}))
        await store.delete_version(K, copy.record.version_id)
        assert await read(store, other) == body
        assert await read(store, K) == b"later"

    on_store(work)


def test_metadata_of_an_old_version_change_alone(on_store: OnStore) -> None:
    """The newest one keeps its own, and its bytes."""

    async def work(store: Store) -> None:
        await enable(store)
        first = await put(store, K, b"1")
        await put(store, K, b"2")

        def tag(record: ObjectRecord) -> Draft:
            return Draft(record.content_type, {"s3:tagging": "a=b"}, etag=record.etag)

        old = first.record.version_id
        await store.update_object(K, tag, touch=False, version_id=old)
        assert (await store.get_object(K, version_id=old)).record.attributes == {
            "s3:tagging": "a=b"
        }
        assert (await store.get_object(K)).record.attributes == {}
        assert await read(store, K) == b"2"

    on_store(work)


def test_a_locked_version_stays_whoever_asks(on_store: OnStore) -> None:
    """A marker may hide it; governance can be bypassed, compliance not."""

    async def work(store: Store) -> None:
        await enable(store)
        until_us = 4_000_000_000 * 1_000_000
        modes = {mode: retention(mode, until_us) for mode in (GOVERNANCE, COMPLIANCE)}
        found = {mode: await put(store, K, b"1", attributes=lock) for mode, lock in modes.items()}
        await store.delete_object(K)
        for one in found.values():
            version_id = one.record.version_id
            await refused(store.delete_version(K, version_id), Refused, "ObjectLocked")
        strict = found[COMPLIANCE].record.version_id
        await refused(store.delete_version(K, strict, bypass_lock=True), Refused, "ObjectLocked")
        await store.delete_version(K, found[GOVERNANCE].record.version_id, bypass_lock=True)

        def unlocked(record: ObjectRecord) -> Draft:
            return Draft(record.content_type, {}, etag=record.etag)

        await refused(store.update_object(K, unlocked, version_id=strict), Refused, "ObjectLocked")

    on_store(work)


def test_new_versions_are_retained_as_their_bucket_says(on_store: OnStore) -> None:
    """However they come, unless they bring a retention of their own; a marker needs none."""

    async def work(store: Store) -> None:
        rule = bucket_attribute(BucketLock(GOVERNANCE, days=1))
        change = {"versioning": "enabled", BUCKET: rule}
        await store.update_container(A, C, change)
        first = await put(store, K, b"1")
        assert first.record.attributes[MODE] == GOVERNANCE
        copy = await store.copy_object(first, where("copy"), Draft("", {}))
        assert copy.record.attributes[MODE] == GOVERNANCE
        own = retention(COMPLIANCE, 4_000_000_000_000_000)
        assert (await put(store, K, b"2", attributes=own)).record.attributes == own
        assert await store.delete_object(K) is not None
        await refused(store.delete_version(K, first.record.version_id), Refused, "ObjectLocked")

    on_store(work)


def test_what_reads_as_other_objects_do_is_never_locked(on_store: OnStore) -> None:
    """Neither does it come into a bucket that locks, nor is what was there before retained: it could change all the same."""

    async def work(store: Store) -> None:
        lock = retention(COMPLIANCE, 4_000_000_000_000_000)
        await enable(store)
        for mark in MARKS:
            await put(store, where(mark), b"", attributes={mark: "c/o"})
        plain = await put(store, K, b"1")
        await store.update_container(A, C, {BUCKET: bucket_attribute(BucketLock())})

        def becoming(change: dict[str, str]) -> Change:
            return lambda old: Draft("", {**old.attributes, **change}, etag=old.etag)

        for mark in MARKS:
            attributes = {mark: "c/o"}
            await refused(put(store, K, b"", attributes=attributes), Refused, "BytesElsewhere")
            copy = store.copy_object(plain, where("copy"), Draft("", attributes))
            await refused(copy, Refused, "BytesElsewhere")
            old = where(mark)
            for change in (lock, {HOLD: "ON"}):
                locked = store.update_object(old, becoming(change))
                await refused(locked, Refused, "BytesElsewhere")
            await store.update_object(old, becoming({"meta:a": "1", HOLD: "OFF"}))
            turned = store.update_object(K, becoming(attributes))
            await refused(turned, Refused, "BytesElsewhere")
        await store.update_object(K, becoming(lock))

    on_store(work)


def test_pages_of_versions_end_anywhere(on_store: OnStore) -> None:
    """Also between two versions of a name, deleted ones and common prefixes among them."""

    async def work(store: Store) -> None:
        await enable(store)
        rng = random.Random(5)
        names = ["a", "b/1", "b/2", "c", "d" * 500]
        for _ in range(20):
            target = where(rng.choice(names))
            await (store.delete_object(target) if rng.random() < 0.3 else put(store, target, b"x"))
        whole = await told(store)
        assert len(whole) == 20
        assert [row[0] for row in whole] == sorted(row[0] for row in whole)
        for limit in (1, 3, 7):
            rows: list[Any] = []
            marker, after = "", None
            while True:
                page = await store.list_versions(
                    A, C, ListQuery(marker=marker, limit=limit), after=after
                )
                rows += [(row.name, row.summary.version_id) for row in page.rows if row.summary]
                if not page.truncated:
                    break
                marker, after = rows[-1]
            assert rows == [row[:2] for row in whole]
        page = await store.list_versions(A, C, ListQuery(delimiter="/"))
        assert [row.name for row in page.rows if row.summary is None] == ["b/"]

    on_store(work)


def test_who_deletes_page_by_page_leaves_nothing(on_store: OnStore) -> None:
    """boto3's `object_versions.delete()` and Terraform's `force_destroy`: the version that ended a page is gone when the next is asked for."""

    async def work(store: Store) -> None:
        await enable(store)
        for number in range(12):
            await put(store, where("ab"[number // 6]), b"%d" % number)
        marker, after, truncated = "", None, True
        while truncated:
            page = await store.list_versions(A, C, ListQuery(marker=marker, limit=4), after=after)
            for row in page.rows:
                assert row.summary is not None
                marker, after = row.name, row.summary.version_id
                await store.delete_version(where(marker), after)
            truncated = page.truncated
        assert not await told(store)

    on_store(work)


def test_writers_at_once_lose_no_version(on_store: OnStore) -> None:
    """Each is one change of one record."""

    async def work(store: Store) -> None:
        await enable(store)
        made: list[StoredObject] = await asyncio.gather(
            *(put(store, K, b"%d" % n) for n in range(12))
        )
        assert {row[1] for row in await told(store)} == {one.record.version_id for one in made}
        for number, one in enumerate(made):
            found = await store.get_object(K, version_id=one.record.version_id)
            assert await body_of(store, found) == b"%d" % number

    on_store(work)


def test_a_version_with_a_long_record_comes_back_whole(on_store: OnStore) -> None:
    """As old version, as copy and as the newest again, with what was changed of it meanwhile."""

    async def work(store: Store) -> None:
        await enable(store)
        body = b"x" * (INLINE_BYTES_MAX + 1)
        long = {f"meta:{number}": "y" * 600 for number in range(12)}
        first = await put(store, K, body, attributes={**long, "meta:short": "a"})
        second = await put(store, K, b"2")

        def change(record: ObjectRecord) -> Draft:
            return Draft(
                record.content_type, {**record.attributes, "meta:short": "b"}, etag=record.etag
            )

        old = first.record.version_id
        await store.update_object(K, change, touch=False, version_id=old)
        found = await store.get_object(K, version_id=old)
        assert found.record.attributes == {**long, "meta:short": "b"}
        assert await body_of(store, found) == body
        await store.copy_object(found, where("copy"), Draft("text/plain", {}))
        await store.delete_version(K, second.record.version_id)
        newest = await store.get_object(K)
        assert newest.record.attributes == {**long, "meta:short": "b"}
        assert await read(store, K) == body
        await put(store, K, b"3")
        await store.delete_version(K, old)
        assert await read(store, where("copy")) == body

    on_store(work)


def test_pruning_brings_nothing_back(on_store: OnStore) -> None:
    """A version that is locked stays, and so does the marker above it."""

    async def work(store: Store) -> None:
        await enable(store)
        locked = retention(COMPLIANCE, 4_000_000_000_000_000)
        old = (await put(store, K, b"1", attributes=locked)).record.version_id
        free = (await put(store, K, b"2")).record.version_id
        marker = await store.delete_object(K)
        assert marker is not None
        gone = await store.prune_versions(K, lambda versions: versions)
        assert [one.version_id for one in gone] == [free]
        assert [row[1] for row in await told(store)] == [marker.version_id, old]
        await refused(store.get_object(K), NotFound, "NoSuchObject")
        assert not await store.prune_versions(K, lambda versions: versions)

    on_store(work)


def test_a_version_can_be_restored_by_several_at_once(on_store: OnStore) -> None:
    """None of them is told that it has changed: it has not."""

    async def work(store: Store) -> None:
        await enable(store)
        body = b"1" * (INLINE_BYTES_MAX + 1)
        old = await put(store, K, body)
        await put(store, K, b"2")
        found = await store.get_object(K, version_id=old.record.version_id)
        for _ in range(2):
            await store.copy_object(found, K, Draft("text/plain", {}))
            assert await read(store, K) == body

    on_store(work)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("position", range(5))
def test_a_version_marker_stays_valid_after_its_version_is_deleted(
    on_store: OnStore, position: int, reverse: bool
) -> None:
    """The null version is in the middle, and its position has to survive too."""

    async def work(store: Store) -> None:
        for state in ("enabled", "enabled", "suspended", "enabled", "enabled"):
            await enable(store, state)
            await put(store, K, b"x")
        ids = [row[1] for row in await told(store, reverse=reverse)]
        assert ids[2] == b""
        assert ids == [row[1] for row in await told(store, reverse=not reverse)][::-1]
        await store.delete_version(K, ids[position])
        rest = await told(store, marker=K.name, after=ids[position], reverse=reverse)
        assert [row[1] for row in rest] == ids[position + 1 :]

    on_store(work)


def test_a_version_marker_lists_nothing_outside_the_query(on_store: OnStore) -> None:
    """A policy may limit a caller to one prefix, so the marker's key has to match it."""

    async def work(store: Store) -> None:
        await enable(store)
        await put(store, where("secret/a"), b"x")
        after = (await put(store, where("secret/a"), b"y")).record.version_id
        assert len(await told(store, marker="secret/a", after=after)) == 1
        for bounds in ({"prefix": "open/"}, {"delimiter": "/"}, {"end_marker": "secret/a"}):
            assert not await told(store, marker="secret/a", after=after, **bounds)

    on_store(work)


@pytest.mark.parametrize("size", SIZES)
def test_deleting_several_versions_reports_each_result(on_store: OnStore, size: int) -> None:
    async def work(store: Store) -> None:
        def reject(_: ObjectRecord | None) -> None:
            raise Refused("Rejected")

        await enable(store)
        ids = [(await put(store, K, bytes([n]) * size)).record.version_id for n in range(4)]
        await store.update_object(K, lambda _: Draft("", {HOLD: "ON"}), version_id=ids[0])
        requests = [VersionDelete(ids[n], reject if n == 1 else None) for n in (3, 0, 1, 2, 3)]
        results = await store.delete_versions(K, requests)
        assert [r.version_id if isinstance(r, ObjectRecord) else r.code for r in results] == [
            ids[3], "ObjectLocked", "Rejected", ids[2], "NoSuchVersion",
        ]  # fmt: skip
        assert [row[1] for row in await told(store)] == [ids[1], ids[0]]
        found = await store.get_object(K)
        assert b"".join([bytes(piece) async for piece in store.read(found)]) == b"\1" * size

    on_store(work)


@pytest.mark.parametrize("mode", [COMPLIANCE, GOVERNANCE, HOLD])
def test_a_locked_version_rejects_a_metadata_update(on_store: OnStore, mode: str) -> None:
    async def work(store: Store) -> None:
        await enable(store)
        created_us = (await put(store, K, b"x")).record.modified_us
        lock = {HOLD: "ON"} if mode == HOLD else retention(mode, created_us + 10**12)
        await store.update_object(K, lambda _: Draft("a/b", lock), unless_locked=True)
        update = store.update_object(K, lambda _: Draft("c/d", lock), unless_locked=True)
        await refused(update, Refused, "ObjectLocked")
        assert (await store.get_object(K)).record.content_type == "a/b"

    on_store(work)
