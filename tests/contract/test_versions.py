"""Contract tests for object versioning, on the cluster and on its model."""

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
from store.record import Draft, ListQuery, ObjectRecord, Original, StoredObject
from tests.contract.stores import (
    A,
    C,
    OnStore,
    expect_error,
    object_name,
    on_store,
    put,
    read,
    read_body,
)

__all__ = ["on_store"]
K = object_name("key")
SIZES = (3, INLINE_BYTES_MAX + 1)
REFERENCE_ATTRIBUTES = (large_objects.SLO, large_objects.DLO, large_objects.LINK)


async def set_versioning(store: Store, state: str = "enabled") -> None:
    await store.update_container(A, C, {"versioning": state})


async def list_version_rows(store: Store, **options: Any) -> list[tuple[str, bytes, bool, int]]:
    """Return (name, version ID, is marker, size) for each listed version."""
    after = options.pop("after", None)
    page = await store.list_versions(A, C, ListQuery(**options), after=after)
    return [
        (row.name, row.summary.version_id, row.summary.marker, row.summary.size)
        for row in page.rows
        if row.summary is not None
    ]


@pytest.mark.parametrize("size", SIZES)
def test_each_put_keeps_previous_version(on_store: OnStore, size: int) -> None:
    """Each version has its data, metadata and ID. An earlier object becomes the null version."""

    async def work(store: Store) -> None:
        await put(store, K, b"0" * size, attributes={"meta:n": "0"})
        await set_versioning(store)
        first = await put(store, K, b"1" * size, attributes={"meta:n": "1"})
        second = await put(store, K, b"2" * size)
        ids = [second.record.version_id, first.record.version_id, b""]
        assert [row[1] for row in await list_version_rows(store)] == ids
        assert await read(store, K) == b"2" * size
        for number, version_id in zip("10", ids[1:], strict=True):
            version = await store.get_object(K, version_id=version_id)
            assert await read_body(store, version) == number.encode() * size
            assert version.record.attributes == {"meta:n": number}
        info = await store.count_container(A, C)
        assert (info.object_count, info.bytes_used) == (1, 3 * size)

    on_store(work)


@pytest.mark.parametrize("size", SIZES)
def test_delete_adds_marker_and_removing_it_undeletes(on_store: OnStore, size: int) -> None:
    """Meanwhile the object is neither found nor listed, but its container is not empty."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        await put(store, K, b"1" * size)
        marker = await store.delete_object(K)
        assert marker is not None
        assert marker.is_marker
        gone = await expect_error(store.get_object(K), NotFound, "NoSuchObject")
        assert isinstance(gone, Deleted)
        assert gone.marker.version_id == marker.version_id
        assert (await store.list_objects(A, C, ListQuery())).rows == []
        info = await store.count_container(A, C)
        assert (info.object_count, info.bytes_used) == (0, size)
        await expect_error(store.delete_container(A, C), Conflict, "ContainerNotEmpty")
        await store.delete_version(K, marker.version_id)
        assert await read(store, K) == b"1" * size

    on_store(work)


def test_deleting_newest_version_restores_previous(on_store: OnStore) -> None:
    """Deleting the last version leaves nothing, so the container can be deleted."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        ids = [(await put(store, K, b"%d" % n)).record.version_id for n in range(3)]
        await store.delete_version(K, ids[2])
        assert await read(store, K) == b"1"
        await store.delete_version(K, ids[0])
        assert await read(store, K) == b"1"
        await expect_error(store.delete_version(K, ids[0]), NotFound, "NoSuchVersion")
        await store.delete_version(K, ids[1])
        await expect_error(store.get_object(K), NotFound, "NoSuchObject")
        assert await list_version_rows(store) == []
        await store.delete_container(A, C)

    on_store(work)


def test_suspended_versioning_keeps_one_null_version(on_store: OnStore) -> None:
    """A write replaces the null version at any position, and no other version."""

    async def work(store: Store) -> None:
        await put(store, K, b"old")
        await set_versioning(store)
        versioned = await put(store, K, b"kept")
        await set_versioning(store, "suspended")
        await put(store, K, b"new")
        await put(store, K, b"newer")
        assert [row[1] for row in await list_version_rows(store)] == [
            b"",
            versioned.record.version_id,
        ]
        await store.delete_object(K)
        assert await list_version_rows(store) == [
            ("key", b"", True, 0),
            ("key", versioned.record.version_id, False, 4),
        ]
        version = await store.get_object(K, version_id=versioned.record.version_id)
        assert await read_body(store, version) == b"kept"

    on_store(work)


def test_copying_old_version_onto_its_name_restores_it(on_store: OnStore) -> None:
    """The copy and its source each keep the data when the other is deleted."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        body = b"x" * (INLINE_BYTES_MAX + 1)
        first = await put(store, K, body)
        await put(store, K, b"later")
        old = await store.get_object(K, version_id=first.record.version_id)
        copy = await store.copy_object(old, K, Draft("text/plain", {}))
        await store.delete_version(K, first.record.version_id)
        assert await read(store, K) == body
        other = object_name("other")
        await store.copy_object(await store.get_object(K), other, Draft("text/plain", {}))
        await store.delete_version(K, copy.record.version_id)
        assert await read(store, other) == body
        assert await read(store, K) == b"later"

    on_store(work)


def test_old_version_metadata_changes_independently(on_store: OnStore) -> None:
    """The newest version keeps its metadata and data."""

    async def work(store: Store) -> None:
        await set_versioning(store)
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


def test_locked_version_cannot_be_deleted(on_store: OnStore) -> None:
    """A marker may hide it. Governance mode can be bypassed, but compliance mode cannot."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        until_us = 4_000_000_000 * 1_000_000
        modes = {mode: retention(mode, until_us) for mode in (GOVERNANCE, COMPLIANCE)}
        by_mode = {mode: await put(store, K, b"1", attributes=lock) for mode, lock in modes.items()}
        await store.delete_object(K)
        for stored in by_mode.values():
            version_id = stored.record.version_id
            await expect_error(store.delete_version(K, version_id), Refused, "ObjectLocked")
        compliance_id = by_mode[COMPLIANCE].record.version_id
        await expect_error(
            store.delete_version(K, compliance_id, bypass_lock=True), Refused, "ObjectLocked"
        )
        await store.delete_version(K, by_mode[GOVERNANCE].record.version_id, bypass_lock=True)

        def unlocked(record: ObjectRecord) -> Draft:
            return Draft(record.content_type, {}, etag=record.etag)

        await expect_error(
            store.update_object(K, unlocked, version_id=compliance_id), Refused, "ObjectLocked"
        )

    on_store(work)


def test_new_versions_get_bucket_default_retention(on_store: OnStore) -> None:
    """This applies to puts and copies without an explicit retention, but not to markers."""

    async def work(store: Store) -> None:
        rule = bucket_attribute(BucketLock(GOVERNANCE, days=1))
        change = {"versioning": "enabled", BUCKET: rule}
        await store.update_container(A, C, change)
        first = await put(store, K, b"1")
        assert first.record.attributes[MODE] == GOVERNANCE
        copy = await store.copy_object(first, object_name("copy"), Draft("", {}))
        assert copy.record.attributes[MODE] == GOVERNANCE
        explicit = retention(COMPLIANCE, 4_000_000_000_000_000)
        assert (await put(store, K, b"2", attributes=explicit)).record.attributes == explicit
        assert await store.delete_object(K) is not None
        await expect_error(
            store.delete_version(K, first.record.version_id), Refused, "ObjectLocked"
        )

    on_store(work)


def test_manifests_and_symlinks_cannot_be_locked(on_store: OnStore) -> None:
    """Their content lives in other objects and could change despite a lock.

    A bucket with Object Lock rejects new ones, and existing ones cannot get a retention or hold.
    """

    async def work(store: Store) -> None:
        lock = retention(COMPLIANCE, 4_000_000_000_000_000)
        await set_versioning(store)
        for mark in REFERENCE_ATTRIBUTES:
            await put(store, object_name(mark), b"", attributes={mark: "c/o"})
        plain = await put(store, K, b"1")
        await store.update_container(A, C, {BUCKET: bucket_attribute(BucketLock())})

        def with_attributes(change: dict[str, str]) -> Change:
            return lambda old: Draft("", {**old.attributes, **change}, etag=old.etag)

        for mark in REFERENCE_ATTRIBUTES:
            attributes = {mark: "c/o"}
            await expect_error(put(store, K, b"", attributes=attributes), Refused, "BytesElsewhere")
            copy = store.copy_object(plain, object_name("copy"), Draft("", attributes))
            await expect_error(copy, Refused, "BytesElsewhere")
            old = object_name(mark)
            for change in (lock, {HOLD: "ON"}):
                locked = store.update_object(old, with_attributes(change))
                await expect_error(locked, Refused, "BytesElsewhere")
            await store.update_object(old, with_attributes({"meta:a": "1", HOLD: "OFF"}))
            converted = store.update_object(K, with_attributes(attributes))
            await expect_error(converted, Refused, "BytesElsewhere")
        await store.update_object(K, with_attributes(lock))

    on_store(work)


def test_version_pages_can_end_at_any_version(on_store: OnStore) -> None:
    """A page may end between versions of one name, with markers and common prefixes present."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        rng = random.Random(5)
        names = ["a", "b/1", "b/2", "c", "d" * 500]
        for _ in range(20):
            target = object_name(rng.choice(names))
            await (store.delete_object(target) if rng.random() < 0.3 else put(store, target, b"x"))
        all_versions = await list_version_rows(store)
        assert len(all_versions) == 20
        assert [row[0] for row in all_versions] == sorted(row[0] for row in all_versions)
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
            assert rows == [row[:2] for row in all_versions]
        page = await store.list_versions(A, C, ListQuery(delimiter="/"))
        assert [row.name for row in page.rows if row.summary is None] == ["b/"]

    on_store(work)


def test_deleting_page_by_page_removes_all_versions(on_store: OnStore) -> None:
    """The marker's version is already deleted when the next page is requested.

    This happens with boto3's `object_versions.delete()` and Terraform's `force_destroy`.
    """

    async def work(store: Store) -> None:
        await set_versioning(store)
        for number in range(12):
            await put(store, object_name("ab"[number // 6]), b"%d" % number)
        marker, after, truncated = "", None, True
        while truncated:
            page = await store.list_versions(A, C, ListQuery(marker=marker, limit=4), after=after)
            for row in page.rows:
                assert row.summary is not None
                marker, after = row.name, row.summary.version_id
                await store.delete_version(object_name(marker), after)
            truncated = page.truncated
        assert not await list_version_rows(store)

    on_store(work)


def test_concurrent_writers_lose_no_version(on_store: OnStore) -> None:
    """Each write is a single change to a single record."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        writes: list[StoredObject] = await asyncio.gather(
            *(put(store, K, b"%d" % n) for n in range(12))
        )
        assert {row[1] for row in await list_version_rows(store)} == {
            stored.record.version_id for stored in writes
        }
        for number, stored in enumerate(writes):
            version = await store.get_object(K, version_id=stored.record.version_id)
            assert await read_body(store, version) == b"%d" % number

    on_store(work)


def test_version_with_long_record_stays_intact(on_store: OnStore) -> None:
    """Covers it as an old version, as a copy source and as the newest again, after an update."""

    async def work(store: Store) -> None:
        await set_versioning(store)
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
        version = await store.get_object(K, version_id=old)
        assert version.record.attributes == {**long, "meta:short": "b"}
        assert await read_body(store, version) == body
        await store.copy_object(version, object_name("copy"), Draft("text/plain", {}))
        await store.delete_version(K, second.record.version_id)
        newest = await store.get_object(K)
        assert newest.record.attributes == {**long, "meta:short": "b"}
        assert await read(store, K) == body
        await put(store, K, b"3")
        await store.delete_version(K, old)
        assert await read(store, object_name("copy")) == body

    on_store(work)


def test_pruning_does_not_resurrect_deleted_object(on_store: OnStore) -> None:
    """A locked version stays, and so does the delete marker above it."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        locked = retention(COMPLIANCE, 4_000_000_000_000_000)
        old = (await put(store, K, b"1", attributes=locked)).record.version_id
        free = (await put(store, K, b"2")).record.version_id
        marker = await store.delete_object(K)
        assert marker is not None
        gone = await store.prune_versions(K, lambda versions: versions)
        assert [record.version_id for record in gone] == [free]
        assert [row[1] for row in await list_version_rows(store)] == [marker.version_id, old]
        await expect_error(store.get_object(K), NotFound, "NoSuchObject")
        assert not await store.prune_versions(K, lambda versions: versions)

    on_store(work)


def test_version_can_be_restored_repeatedly(on_store: OnStore) -> None:
    """The source version is unchanged, so no copy may fail with SourceChanged."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        body = b"1" * (INLINE_BYTES_MAX + 1)
        old = await put(store, K, body)
        await put(store, K, b"2")
        version = await store.get_object(K, version_id=old.record.version_id)
        for _ in range(2):
            await store.copy_object(version, K, Draft("text/plain", {}))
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
            await set_versioning(store, state)
            await put(store, K, b"x")
        ids = [row[1] for row in await list_version_rows(store, reverse=reverse)]
        assert ids[2] == b""
        assert ids == [row[1] for row in await list_version_rows(store, reverse=not reverse)][::-1]
        await store.delete_version(K, ids[position])
        rest = await list_version_rows(store, marker=K.name, after=ids[position], reverse=reverse)
        assert [row[1] for row in rest] == ids[position + 1 :]

    on_store(work)


def test_version_marker_lists_nothing_outside_the_query(on_store: OnStore) -> None:
    """A policy may limit a caller to one prefix, so the marker's key has to match it."""

    async def work(store: Store) -> None:
        await set_versioning(store)
        await put(store, object_name("secret/a"), b"x")
        after = (await put(store, object_name("secret/a"), b"y")).record.version_id
        assert len(await list_version_rows(store, marker="secret/a", after=after)) == 1
        for bounds in ({"prefix": "open/"}, {"delimiter": "/"}, {"end_marker": "secret/a"}):
            assert not await list_version_rows(store, marker="secret/a", after=after, **bounds)

    on_store(work)


@pytest.mark.parametrize("size", SIZES)
def test_deleting_several_versions_reports_each_result(on_store: OnStore, size: int) -> None:
    async def work(store: Store) -> None:
        def reject(_: ObjectRecord | None) -> None:
            raise Refused("Rejected")

        await set_versioning(store)
        ids = [(await put(store, K, bytes([n]) * size)).record.version_id for n in range(4)]
        await store.update_object(K, lambda _: Draft("", {HOLD: "ON"}), version_id=ids[0])
        requests = [VersionDelete(ids[n], reject if n == 1 else None) for n in (3, 0, 1, 2, 3)]
        results = await store.delete_versions(K, requests)
        assert [r.version_id if isinstance(r, ObjectRecord) else r.code for r in results] == [
            ids[3], "ObjectLocked", "Rejected", ids[2], "NoSuchVersion",
        ]  # fmt: skip
        assert [row[1] for row in await list_version_rows(store)] == [ids[1], ids[0]]
        stored = await store.get_object(K)
        assert b"".join([bytes(piece) async for piece in store.read(stored)]) == b"\1" * size

    on_store(work)


@pytest.mark.parametrize("mode", [COMPLIANCE, GOVERNANCE, HOLD])
def test_a_locked_version_rejects_a_metadata_update(on_store: OnStore, mode: str) -> None:
    async def work(store: Store) -> None:
        await set_versioning(store)
        created_us = (await put(store, K, b"x")).record.modified_us
        lock = {HOLD: "ON"} if mode == HOLD else retention(mode, created_us + 10**12)
        await store.update_object(K, lambda _: Draft("a/b", lock), unless_locked=True)
        update = store.update_object(K, lambda _: Draft("c/d", lock), unless_locked=True)
        await expect_error(update, Refused, "ObjectLocked")
        assert (await store.get_object(K)).record.content_type == "a/b"

    on_store(work)


def test_imported_versions_stay_ordered_despite_unordered_times(on_store: OnStore) -> None:
    async def work(store: Store) -> None:
        await set_versioning(store, "suspended")
        newest, ids = None, []
        for number, modified_us in enumerate((9, 5, 5, 7) * 3):
            draft = Draft(
                "", {}, etag="e", original=Original(modified_us, bytes([number] * 6), newest)
            )
            record = (await store.put_bytes(K, b"x", draft)).record
            await expect_error(store.put_bytes(K, b"x", draft), Refused, "OtherPredecessor")
            assert record.modified_us == modified_us
            newest, ids = (record.version_id, "e"), [record.version_id, *ids]
        await store.delete_version(K, ids[4])
        assert [
            row[1] for row in await list_version_rows(store, marker="key", after=ids[4])
        ] == ids[5:]

    on_store(work)
