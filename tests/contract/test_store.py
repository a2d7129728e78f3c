"""Contract tests for every `Store` operation, on the cluster and on its model."""

from __future__ import annotations

import hashlib
import itertools
import random
from collections.abc import AsyncIterator, Awaitable
from typing import Any

import pytest

from core.errors import Conflict, NotFound, PreconditionFailed, Refused
from core.limits import INLINE_BYTES_MAX, STRIPE_BYTES
from core.real import RealEnv
from store.contract import Store
from store.record import (
    PARTS,
    STORAGE_CLASS,
    UPLOADS,
    BodyDigest,
    Draft,
    ListQuery,
    ObjectRecord,
    PartMark,
    StoredObject,
)
from tests.contract.stores import (
    A,
    C,
    OnStore,
    expect_error,
    object_name,
    on_store,
    pieces,
    put,
    read,
    read_body,
)
from tests.model.memory_store import select_rows
from tests.support.local_cluster import POLICIES

__all__ = ["on_store"]

# Longer than the length at which the index truncates names.
LONG_NAME = "shared/prefix/" + "x" * 430


def failing_check(record: ObjectRecord | None) -> None:
    raise PreconditionFailed("No", "no")


# -- accounts and containers -----------------------------------------------------------------------


def test_unused_account_is_empty(on_store: OnStore) -> None:
    """Accounts exist implicitly."""

    async def work(store: Store) -> None:
        info = await store.get_account("AUTH_new")
        assert info.record.attributes == {}
        assert (info.container_count, info.object_count, info.bytes_used) == (0, 0, 0)
        assert (await store.list_containers("AUTH_new", ListQuery())).rows == []

    on_store(work)


def test_attributes_are_merged(on_store: OnStore) -> None:
    """Given keys change, None removes a key, and others stay, in accounts and containers."""

    async def work(store: Store) -> None:
        await store.update_account(A, {"meta:a": "1", "meta:b": "2"})
        await store.update_account(A, {"meta:a": None, "meta:c": "ü"})
        assert (await store.get_account(A)).record.attributes == {"meta:b": "2", "meta:c": "ü"}
        assert await store.account_attributes(A) == {"meta:b": "2", "meta:c": "ü"}
        await store.update_container(A, C, {"meta:a": "1", "meta:b": "2"})
        assert not await store.create_container(A, C, policy=None, change={"meta:b": None})
        await store.update_container(A, C, {"meta:gone": None})
        assert (await store.get_container(A, C)).attributes == {"meta:a": "1"}

    on_store(work)


def test_container_is_created_once(on_store: OnStore) -> None:
    """A second create only updates it, and keeps its identity, policy and creation time."""

    async def work(store: Store) -> None:
        policy_name = POLICIES[1].name
        assert await store.create_container(
            A, "new", policy=policy_name.upper(), change={"meta:a": "1"}
        )
        before = await store.get_container(A, "new")
        assert not await store.create_container(
            A, "new", policy=policy_name, change={"meta:b": "2"}
        )
        assert not await store.create_container(A, "new", policy=None, change={})
        after = await store.get_container(A, "new")
        assert after.attributes == {"meta:a": "1", "meta:b": "2"}
        assert after.policy == before.policy == POLICIES[1].id
        assert after.incarnation == before.incarnation
        assert after.created_us == before.created_us
        assert after.modified_us >= before.modified_us
        with pytest.raises(Conflict):
            await store.create_container(A, "new", policy=None, change={"c": "3"}, only_new=True)
        assert (await store.get_container(A, "new")) == after
        assert await store.create_container(A, "newer", policy=None, change={}, only_new=True)

    on_store(work)


def test_policies_are_selected_by_name(on_store: OnStore) -> None:
    """The default is listed first. Unknown or mismatching policies are rejected."""

    async def work(store: Store) -> None:
        assert store.policies[0].is_default
        assert {policy.id for policy in store.policies} == {policy.id for policy in POLICIES}
        create = store.create_container
        await expect_error(create(A, "x", policy="brass", change={}), Refused, "NoSuchPolicy")
        await expect_error(store.get_container(A, "x"), NotFound, "NoSuchContainer")
        other = POLICIES[2].name
        await expect_error(create(A, C, policy=other, change={}), Conflict, "PolicyMismatch")

    on_store(work)


def test_missing_container_raises_no_such_container(on_store: OnStore) -> None:
    """Every operation raises this error before any error about the object."""

    async def work(store: Store) -> None:
        gone = object_name("o", "gone")
        stored = await put(store, object_name("o"), b"x")
        calls: list[Awaitable[Any]] = [
            store.get_container(A, "gone"),
            store.update_container(A, "gone", {}),
            store.delete_container(A, "gone"),
            store.list_objects(A, "gone", ListQuery()),
            store.get_object(gone),
            put(store, gone, b"x"),
            put(store, gone, b"x", check=failing_check),
            store.update_object(gone, lambda _: Draft("a/b", {})),
            store.delete_object(gone),
            store.copy_object(stored, gone, Draft("a/b", {})),
            store.compose_object(gone, [(stored, 0, 1)], Draft("a/b", {}, etag="e")),
        ]
        for call in calls:
            await expect_error(call, NotFound, "NoSuchContainer")

    on_store(work)


def test_only_empty_container_can_be_deleted(on_store: OnStore) -> None:
    """A container later created with the same name is a new incarnation."""

    async def work(store: Store) -> None:
        await put(store, object_name("o"))
        await expect_error(store.delete_container(A, C), Conflict, "ContainerNotEmpty")
        assert await read(store, object_name("o")) == b""
        await store.delete_object(object_name("o"))
        before = await store.get_container(A, C)
        await store.delete_container(A, C)
        await expect_error(store.delete_container(A, C), NotFound, "NoSuchContainer")
        assert (await store.list_containers(A, ListQuery())).rows == []
        assert await store.create_container(A, C, policy=None, change={})
        after = await store.get_container(A, C)
        assert after.incarnation != before.incarnation
        assert after.created_us > before.created_us
        assert (await store.list_objects(A, C, ListQuery())).rows == []

    on_store(work)


def test_statistics_follow_every_change(on_store: OnStore) -> None:
    """Counts and bytes cover only objects, and reflect overwrites and deletes immediately."""

    async def work(store: Store) -> None:
        async def usage() -> tuple[int, int]:
            info, account = await store.count_container(A, C), await store.get_account(A)
            assert (account.object_count, account.bytes_used) == info[2:]
            assert account.by_policy == {info.record.policy: (1, *info[2:])}
            [row] = (await store.list_containers(A, ListQuery())).rows
            assert row.info is not None
            assert row.info[2:] == info[2:]
            return info.object_count, info.bytes_used

        assert await usage() == (0, 0)
        await put(store, object_name("a"), b"12345")
        await put(store, object_name("b"), bytes(20_000))
        assert await usage() == (2, 20_005)
        await put(store, object_name("a"), b"1")
        await put(store, object_name("u", space=UPLOADS), b"does not count")
        assert await store.part_bytes(A) == {}
        await put(store, object_name("u/1", space=PARTS), b"counts as waiting")
        assert await store.part_bytes(A) == await store.part_bytes(A, C) == {C: 17}
        await store.delete_object(object_name("u/1", space=PARTS))
        assert await store.part_bytes(A) == {}
        assert await usage() == (2, 20_001)
        await store.copy_object(
            await store.get_object(object_name("b")), object_name("c"), Draft("a/b", {})
        )
        assert await usage() == (3, 40_001)
        await store.update_object(object_name("b"), lambda _: Draft("a/b", {"meta:x": "1"}))
        assert await usage() == (3, 40_001)
        await store.delete_object(object_name("b"))
        assert await usage() == (2, 20_001)
        assert (await store.get_account(A)).container_count == 1

    on_store(work)


# -- objects ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("policy", [policy.name for policy in POLICIES])
def test_bodies_of_any_size_round_trip(on_store: OnStore, policy: str) -> None:
    """Covers inline, single-stripe and multi-stripe bodies, and ranges, in each policy."""
    sizes = (0, 1, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1, 100_000, STRIPE_BYTES + 70_001)

    async def work(store: Store) -> None:
        await store.create_container(A, policy, policy=policy, change={})
        for size in sizes:
            data = random.Random(size).randbytes(size)
            target = object_name(f"of {size}", policy)
            written = await put(store, target, data, content_type="a/b", attributes={"meta:k": "v"})
            stored = await store.get_object(target)
            assert stored.record == written.record
            assert stored.version == written.version
            record = stored.record
            assert (record.size, record.body_size) == (size, size)
            assert record.etag == hashlib.md5(data).hexdigest()
            assert (record.content_type, record.attributes) == ("a/b", {"meta:k": "v"})
            assert await read_body(store, stored) == data
            for start, length in ((0, 1), (size // 2, 10), (size // 3, size), (size, None)):
                expected = data[start:] if length is None else data[start : start + length]
                assert await read_body(store, stored, start, length) == expected

    on_store(work)


def test_put_can_skip_md5(on_store: OnStore) -> None:
    """MD5 costs time, so a caller can supply the ETag instead."""

    async def work(store: Store) -> None:
        for size in (5, 50_000, STRIPE_BYTES + 1):
            digests: list[BodyDigest] = []

            def finish(digest: BodyDigest, digests: list[BodyDigest] = digests) -> Draft:
                digests.append(digest)
                return Draft("a/b", {}, etag="tag")

            stored = await store.put_object(
                object_name("o"), pieces(bytes(size)), finish, hashed=False
            )
            assert ([body_digest.size for body_digest in digests], stored.record.etag) == (
                [size],
                "tag",
            )
            assert await read_body(store, stored) == bytes(size)

    on_store(work)


def test_finish_receives_digest_before_commit(on_store: OnStore) -> None:
    """`finish` sees the body's size and MD5. If it raises, nothing is stored."""

    async def work(store: Store) -> None:
        digests: list[BodyDigest] = []

        def finish(digest: BodyDigest) -> Draft:
            digests.append(digest)
            raise Refused("BadDigest", "not what was announced")

        for size in (5, 50_000):
            data = bytes(size)
            await expect_error(
                store.put_object(object_name("o"), pieces(data), finish), Refused, "BadDigest"
            )
            assert digests[-1] == BodyDigest(size, hashlib.md5(data).hexdigest())
            await expect_error(store.get_object(object_name("o")), NotFound, "NoSuchObject")

    on_store(work)


def test_interrupted_body_stores_nothing(on_store: OnStore) -> None:
    """The old object stays intact."""

    async def broken() -> AsyncIterator[bytes]:
        yield bytes(5_000_000)
        raise Refused("Gone", "the client went away")

    async def work(store: Store) -> None:
        await put(store, object_name("o"), b"old")
        await expect_error(
            store.put_object(object_name("o"), broken(), lambda _: Draft("", {})), Refused
        )
        assert await read(store, object_name("o")) == b"old"

    on_store(work)


def test_put_bytes_stores_in_memory_body(on_store: OnStore) -> None:
    """The given ETag is used. A failed check or a missing ETag changes nothing."""

    def require_absent(current: ObjectRecord | None) -> None:
        if current is not None:
            raise PreconditionFailed("Exists", "it is there")

    async def work(store: Store) -> None:
        for size in (0, 5, 8192, 8193, 50_000, 5_000_000):
            data = random.Random(size).randbytes(size)
            stored = await store.put_bytes(
                object_name(f"o{size}"), data, Draft("a/b", {}, etag="tag"), check=require_absent
            )
            assert (stored.record.etag, stored.record.size) == ("tag", size)
            assert await read(store, object_name(f"o{size}")) == data
            again = store.put_bytes(
                object_name(f"o{size}"), b"x", Draft("a/b", {}, etag="t"), check=require_absent
            )
            await expect_error(again, PreconditionFailed, "Exists")
            assert await read(store, object_name(f"o{size}")) == data
        await expect_error(
            store.put_bytes(object_name("p"), b"x", Draft("a/b", {})), Refused, "EtagRequired"
        )

    on_store(work)


def test_a_draft_may_set_size_etag_and_parts(on_store: OnStore) -> None:
    """For a large-object manifest, the content that GET returns differs from the stored body."""

    async def work(store: Store) -> None:
        marks = (PartMark(1, 5, "e1"), PartMark(2, 6, "e2", "crc"))
        await put(store, object_name("m"), b"manifest", size=1000, etag="abc-2", parts=marks)
        stored = await store.get_object(object_name("m"))
        assert (stored.record.size, stored.record.body_size) == (1000, 8)
        assert (stored.record.etag, stored.record.parts) == ("abc-2", marks)
        assert await read_body(store, stored) == b"manifest"
        assert (await store.count_container(A, C)).bytes_used == 1000
        await store.update_object(object_name("m"), lambda _: Draft("a/b", {}))
        await store.copy_object(stored, object_name("copy"), Draft("a/b", {}))
        for name in ("m", "copy"):
            record = (await store.get_object(object_name(name))).record
            assert (record.size, record.body_size, record.etag) == (1000, 8, "abc-2"), name
        assert (await store.get_object(object_name("m"))).record.parts == marks

    on_store(work)


def test_last_write_wins_and_timestamps_increase(on_store: OnStore) -> None:
    """Writes to one object never share a version or a modification time."""

    async def work(store: Store) -> None:
        writes = [await put(store, object_name("o"), b"%d" % n) for n in range(5)]
        assert len({stored.version for stored in writes}) == 5
        times = [stored.record.modified_us for stored in writes]
        assert times == sorted(set(times))
        assert await read(store, object_name("o")) == b"4"

    on_store(work)


@pytest.mark.parametrize("size", [10, 50_000])
def test_checks_see_the_current_record(on_store: OnStore, size: int) -> None:
    """Checks run early and at commit. A rejection stores nothing and reads no body."""

    async def work(store: Store) -> None:
        checked: list[ObjectRecord | None] = []
        body_reads: list[bytes] = []

        async def counted() -> AsyncIterator[bytes]:
            body_reads.append(b"")
            yield bytes(size)

        def record_check(record: ObjectRecord | None) -> None:
            checked.append(record)

        written = await put(store, object_name("o"), bytes(size), check=record_check)
        assert checked
        assert set(checked) == {None}
        body = counted()
        rejected_put = store.put_object(
            object_name("o"), body, lambda _: Draft("", {}), check=failing_check
        )
        await expect_error(rejected_put, PreconditionFailed, "No")
        assert body_reads == []
        await body.aclose()
        await expect_error(
            store.delete_object(object_name("o"), check=failing_check), PreconditionFailed
        )
        await expect_error(
            store.copy_object(written, object_name("o"), Draft("", {}), check=failing_check),
            PreconditionFailed,
        )
        plan = [(written, 0, size)]
        call = store.compose_object(
            object_name("o"), plan, Draft("", {}, etag="e"), check=failing_check
        )
        await expect_error(call, PreconditionFailed)
        now = await store.get_object(object_name("o"))
        assert now.record.modified_us == written.record.modified_us
        checked.clear()
        await store.delete_object(object_name("o"), check=record_check)
        assert checked[-1] is not None
        assert checked[-1].etag == written.record.etag
        await expect_error(
            store.delete_object(object_name("o"), check=failing_check), PreconditionFailed
        )

    on_store(work)


def test_a_deleted_object_is_gone(on_store: OnStore) -> None:
    """A second delete raises NoSuchObject."""

    async def work(store: Store) -> None:
        await put(store, object_name("o"), b"x", attributes={"meta:a": "1"})
        assert await store.delete_object(object_name("o")) is None
        for call in (
            store.get_object(object_name("o")),
            store.delete_object(object_name("o")),
            store.update_object(object_name("o"), lambda _: Draft("", {})),
        ):
            await expect_error(call, NotFound, "NoSuchObject")
        assert (await store.list_objects(A, C, ListQuery())).rows == []
        again = await put(store, object_name("o"), b"y")
        assert again.record.attributes == {}

    on_store(work)


@pytest.mark.parametrize("size", [10, 50_000])
def test_metadata_changes_keep_the_body(on_store: OnStore, size: int) -> None:
    """The draft replaces all its fields, and an exception in `change` leaves the object as is."""

    async def work(store: Store) -> None:
        data = random.Random(1).randbytes(size)
        written = await put(store, object_name("o"), data, attributes={"meta:a": "1"})

        def change(record: ObjectRecord) -> Draft:
            assert record.etag == written.record.etag
            return Draft("b/c", {"meta:b": "2"}, expires_s=4_000_000_000)

        changed = await store.update_object(object_name("o"), change)
        stored = await store.get_object(object_name("o"))
        assert stored.record == changed.record
        assert stored.record.attributes == {"meta:b": "2"}
        assert (stored.record.content_type, stored.record.expires_s) == ("b/c", 4_000_000_000)
        assert stored.record.etag == written.record.etag
        assert stored.record.modified_us > written.record.modified_us
        assert await read_body(store, stored) == data
        tagged = await store.update_object(object_name("o"), change, touch=False)
        assert tagged.record == stored.record
        assert (await store.get_object(object_name("o"))).record == stored.record

        def refuse_change(record: ObjectRecord) -> Draft:
            raise Conflict("No", "no")

        await expect_error(store.update_object(object_name("o"), refuse_change), Conflict, "No")
        assert (await store.get_object(object_name("o"))).record == changed.record

    on_store(work)


def test_self_copy_does_not_lose_concurrent_metadata_change(on_store: OnStore) -> None:
    """Regression test: a tag set between the read and the copy was overwritten."""

    async def work(store: Store) -> None:
        await put(store, object_name("o"), b"x", attributes={"meta:a": "1"})
        stale = await store.get_object(object_name("o"))
        tagged = {"meta:a": "1", "s3:tags": "seen=yes"}
        await store.update_object(
            object_name("o"), lambda _: Draft("text/plain", tagged), touch=False
        )
        again = store.copy_object(stale, object_name("o"), Draft("text/plain", {"meta:b": "2"}))
        await expect_error(again, PreconditionFailed, "SourceChanged")
        now = await store.get_object(object_name("o"))
        assert now.record.attributes == tagged
        copied = await store.copy_object(
            now, object_name("o"), Draft("a/b", {**tagged, "meta:b": "2"})
        )
        assert copied.record.attributes == {**tagged, "meta:b": "2"}
        await store.delete_object(object_name("o"))
        again = store.copy_object(copied, object_name("o"), Draft("a/b", {}))
        await expect_error(again, PreconditionFailed, "SourceChanged")

    on_store(work)


@pytest.mark.parametrize("size", [10, 50_000])
def test_an_expired_object_reads_as_absent(on_store: OnStore, size: int) -> None:
    """This applies to reads, checks, updates and deletes. A new PUT recreates the object."""
    past = RealEnv().wall_us() // 1_000_000 - 5

    async def work(store: Store) -> None:
        await put(store, object_name("o"), bytes(size), expires_s=past)
        for call in (
            store.get_object(object_name("o")),
            store.update_object(object_name("o"), lambda _: Draft("", {})),
            store.delete_object(object_name("o")),
        ):
            await expect_error(call, NotFound, "NoSuchObject")
        # The delete removed it.
        assert (await store.list_objects(A, C, ListQuery())).rows == []
        checked: list[ObjectRecord | None] = []
        await put(store, object_name("o"), b"new", check=checked.append)
        assert set(checked) == {None}
        assert await read(store, object_name("o")) == b"new"
        await put(store, object_name("later"), bytes(size), expires_s=past + 4000)
        assert (await store.get_object(object_name("later"))).record.expires_s == past + 4000

    on_store(work)


def test_namespaces_are_isolated(on_store: OnStore) -> None:
    """Multipart state uses namespaces separate from the objects."""

    async def work(store: Store) -> None:
        for space in ("objects", UPLOADS, PARTS):
            await put(store, object_name("o", space=space), space.encode())
        for space in ("objects", UPLOADS, PARTS):
            assert await read(store, object_name("o", space=space)) == space.encode()
            rows = (await store.list_objects(A, C, ListQuery(), space=space)).rows
            assert [row.name for row in rows] == ["o"]
        await store.delete_object(object_name("o"))
        await store.delete_container(A, C)

    on_store(work)


@pytest.mark.parametrize(
    "name",
    ["a", "/", "//", ".", "../..", "a b%2F", "ü", "日本", "\U0001f600", "x" * 1024, LONG_NAME],
)
def test_object_names_are_opaque(on_store: OnStore, name: str) -> None:

    async def work(store: Store) -> None:
        await put(store, object_name(name), name.encode())
        assert await read(store, object_name(name)) == name.encode()
        assert [r.name for r in (await store.list_objects(A, C, ListQuery())).rows] == [name]
        await store.delete_object(object_name(name))

    on_store(work)


def test_invalid_names_are_rejected(on_store: OnStore) -> None:
    """Covers empty, overlong and non-UTF-8 names."""

    async def work(store: Store) -> None:
        for name, code in (("", "BadName"), ("x" * 1100, "NameTooLong"), ("\ud800", "BadName")):
            await expect_error(put(store, object_name(name), b""), Refused, code)
            await expect_error(store.get_object(object_name(name)), Refused, code)
        create = store.create_container
        await expect_error(create(A, "", policy=None, change={}), Refused, "BadName")
        await expect_error(create(A, "c" * 257, policy=None, change={}), Refused, "NameTooLong")
        await expect_error(store.get_account("a" * 257), Refused, "NameTooLong")

    on_store(work)


# -- copies ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [10, 50_000])
def test_copy_is_independent_of_source(on_store: OnStore, size: int) -> None:
    """Overwriting the source or deleting another copy does not affect a copy's data."""

    async def work(store: Store) -> None:
        data = random.Random(2).randbytes(size)
        await put(store, object_name("a"), data, attributes={"meta:a": "1"})
        source = await store.get_object(object_name("a"))
        for name in ("b", "c"):
            copied = await store.copy_object(
                source, object_name(name), Draft("x/y", {"meta:c": "1"})
            )
            assert copied.record.etag == source.record.etag
            assert copied.record.attributes == {"meta:c": "1"}
        await put(store, object_name("a"), b"overwritten")
        await store.delete_object(object_name("b"))
        assert await read(store, object_name("c")) == data
        assert await read(store, object_name("a")) == b"overwritten"

    on_store(work)


@pytest.mark.parametrize("size", [10, 50_000])
def test_an_object_copied_onto_itself_keeps_its_bytes(on_store: OnStore, size: int) -> None:
    """S3 changes metadata this way."""

    async def work(store: Store) -> None:
        data = random.Random(2).randbytes(size)
        stored = await put(store, object_name("a"), data)
        await store.copy_object(stored, object_name("a"), Draft("x/y", {"meta:n": "1"}))
        again = await store.get_object(object_name("a"))
        assert again.record.attributes == {"meta:n": "1"}
        assert await read_body(store, again) == data

    on_store(work)


def test_composed_objects_join_ranges(on_store: OnStore) -> None:
    """Ranges of inline and large objects may repeat and cross containers."""

    async def work(store: Store) -> None:
        await store.create_container(A, "other", policy=None, change={})
        small, large = b"0123456789", random.Random(3).randbytes(STRIPE_BYTES + 50_000)
        small_object = await put(store, object_name("small"), small)
        large_object = await put(store, object_name("large", "other"), large)
        plan = [
            (small_object, 2, 3),
            (large_object, STRIPE_BYTES - 5, 10),
            (small_object, 0, 10),
            (large_object, 0, 20_000),
            (small_object, 5, 0),
        ]
        expected = small[2:5] + large[STRIPE_BYTES - 5 : STRIPE_BYTES + 5] + small + large[:20_000]
        parts = (PartMark(1, 3, "x"),)
        composed = await store.compose_object(
            object_name("made"), plan, Draft("a/b", {"meta:m": "1"}, etag="etag-5", parts=parts)
        )
        assert (composed.record.size, composed.record.etag) == (len(expected), "etag-5")
        assert composed.record.parts == parts
        assert await read(store, object_name("made")) == expected
        await store.delete_object(object_name("large", "other"))
        await store.delete_object(object_name("small"))
        stored = await store.get_object(object_name("made"))
        assert await read_body(store, stored) == expected
        assert await read_body(store, stored, 5, 20) == expected[5:25]
        tiny = await store.compose_object(
            object_name("tiny"), [(stored, 1, 5)], Draft("", {}, etag="t")
        )
        assert await read_body(store, tiny) == expected[1:6]

    on_store(work)


def test_a_composed_object_needs_an_etag(on_store: OnStore) -> None:
    """The store does not read the bytes, so it cannot compute an ETag."""

    async def work(store: Store) -> None:
        stored = await put(store, object_name("o"), b"x")
        call = store.compose_object(object_name("n"), [(stored, 0, 1)], Draft("", {}))
        await expect_error(call, Refused, "EtagRequired")

    on_store(work)


def test_completed_object_adopts_its_parts(on_store: OnStore) -> None:
    """The data survives deletion of the parts, both before and after `own_blobs`."""

    async def work(store: Store) -> None:
        bodies = [random.Random(n).randbytes(60_000) for n in range(3)]
        part_objects = [
            await put(store, object_name(f"up/{n}", space=PARTS), body)
            for n, body in enumerate(bodies)
        ]
        plan = [(part, 0, part.record.size) for part in part_objects]
        composed = await store.compose_object(
            object_name("whole"), plan, Draft("", {}, etag="e-3"), adopt=True
        )
        for part in part_objects:
            await store.delete_object(part.where)
        assert await read(store, object_name("whole")) == b"".join(bodies)
        await store.own_blobs(composed)
        assert await read(store, object_name("whole")) == b"".join(bodies)
        await store.delete_object(object_name("whole"))
        await store.own_blobs(composed)

    on_store(work)


# The encrypted store composes only parts.
@pytest.mark.parametrize("on_store", ["cluster", "model"], indirect=True)
def test_a_request_takes_effect_once(on_store: OnStore) -> None:
    """A retry gets AlreadyDone, even after the object is deleted.

    A cancelled request never takes effect.
    """

    async def work(store: Store) -> None:
        part = await put(store, object_name("part"), random.Random(1).randbytes(60_000))
        for size in (5, 60_000):  # An inline body, then one in blobs.
            request = await store.new_request(object_name("o"))

            async def compose(request: bytes = request, size: int = size) -> None:
                draft = Draft("", {}, etag="e")
                plan = [(part, 0, size)]
                await store.compose_object(object_name("o"), plan, draft, request_id=request)

            await compose()
            await expect_error(compose(), Conflict, "AlreadyDone")
            assert not await store.cancel_request(object_name("o"), request)
            await store.delete_object(object_name("o"))
            await expect_error(compose(), Conflict, "AlreadyDone")
            await expect_error(store.get_object(object_name("o")), NotFound)
            cancelled_request = await store.new_request(object_name("o"))
            assert await store.cancel_request(object_name("o"), cancelled_request)
            await expect_error(compose(cancelled_request), Conflict, "AlreadyDone")
            await expect_error(store.get_object(object_name("o")), NotFound)

    on_store(work)


# -- listings --------------------------------------------------------------------------------------

NAMES = [
    "a", "a/", "a/b", "a/b/c", "a/b/d", "a/c", "a0", "b", "b/\U0010ffff", "b/\U0010ffffz", "b/é",
    "c//", "c//d", "c/d", "photos/1", "photos/2", "z", "é", "éa/b", "ﾟ", "\U00010000", "日/本",
    LONG_NAME[:439], LONG_NAME[:440], LONG_NAME[:441], LONG_NAME,
    LONG_NAME + "/a", LONG_NAME + "/b", LONG_NAME + "/b/c", LONG_NAME + "0",
    LONG_NAME + "é", "w" * 440, "w" * 440 + "a", "w" * 1000, "\x01", "\x7f", " ", "~",
]  # fmt: skip


def queries() -> list[ListQuery]:
    """Return queries for every listing variant that `NAMES` can distinguish."""
    prefixes = [
        "",
        "a",
        "a/",
        "b/",
        "c/",
        "é",
        LONG_NAME[:100],
        LONG_NAME,
        LONG_NAME + "/",
        "nothing",
        "w" * 440,
    ]
    delimiters = ["", "/", "//", "b", "é"]
    marks = ["", "a/", "a/b", "b", LONG_NAME, LONG_NAME + "/a", "nowhere", "\U0010ffff"]
    rng = random.Random(4)
    result = [ListQuery(), ListQuery(limit=0), ListQuery(delimiter="/"), ListQuery(reverse=True)]
    for prefix, delimiter, reverse in itertools.product(prefixes, delimiters, (False, True)):
        for _ in range(4):
            low, high = sorted([rng.choice(marks), rng.choice([*marks, ""])])
            marker, end = (high, low) if reverse else (low, high)
            limit = rng.choice((1, 2, 3, 7, 10_000))
            result.append(ListQuery(prefix, delimiter, marker, end, limit, reverse=reverse))
    return result


def test_listing_matches_sorted_list_model(on_store: OnStore) -> None:
    """Covers prefix, delimiter, markers, direction and limit, in UTF-8 byte order."""

    async def work(store: Store) -> None:
        for name in NAMES:
            await put(store, object_name(name), name.encode())
        for gone in ("a/gone", LONG_NAME + "/gone", "zz"):
            await put(store, object_name(gone), b"")
            await store.delete_object(object_name(gone))
        for query in queries():
            page = await store.list_objects(A, C, query)
            rows, truncated = select_rows(NAMES, query)
            assert [(row.name, row.summary is None) for row in page.rows] == rows, query
            assert page.truncated == truncated, query
            for row in page.rows:
                if row.summary is not None:
                    assert row.summary.size == len(row.name.encode())
                    assert row.summary.etag == hashlib.md5(row.name.encode()).hexdigest()

    on_store(work)


def test_pages_concatenate_to_full_listing(on_store: OnStore) -> None:
    """Using the last name as the marker skips and repeats nothing, in either direction."""

    async def work(store: Store) -> None:
        for name in NAMES:
            await put(store, object_name(name))
        for delimiter, reverse in itertools.product(("", "/"), (False, True)):
            full_listing = await store.list_objects(
                A, C, ListQuery(delimiter=delimiter, reverse=reverse)
            )
            listed: list[str] = []
            marker = ""
            while True:
                query = ListQuery("", delimiter, marker, limit=3, reverse=reverse)
                page = await store.list_objects(A, C, query)
                listed += [row.name for row in page.rows]
                if not page.truncated:
                    break
                marker = page.rows[-1].name
            assert listed == [row.name for row in full_listing.rows]

    on_store(work)


def test_containers_are_listed_like_objects(on_store: OnStore) -> None:
    """Container rows have statistics, and common prefixes have none."""

    async def work(store: Store) -> None:
        names = ["b", "c", "logs-1", "logs-2", "é", C]
        for name in names[:-1]:
            await store.create_container(A, name, policy=None, change={"meta:n": name})
        await put(store, object_name("o", "logs-2"), b"123")
        for query in (
            ListQuery(),
            ListQuery(prefix="logs"),
            ListQuery(delimiter="-"),
            ListQuery(marker="c", limit=2),
            ListQuery(reverse=True, end_marker="c"),
        ):
            page = await store.list_containers(A, query)
            rows, truncated = select_rows(names, query)
            assert [(row.name, row.info is None) for row in page.rows] == rows
            assert page.truncated == truncated
            records = [(name, info.record) for name, info in page.rows if info is not None]
            record_page = await store.list_container_records(A, query)
            assert list(record_page.records.items()) == records
            assert record_page.truncated == truncated
        page = await store.list_containers(A, ListQuery())
        infos = {row.name: row.info for row in page.rows if row.info is not None}
        assert infos["logs-2"].object_count == 1
        assert infos["logs-2"].bytes_used == 3
        assert infos["b"].name == "b"
        for name in names:
            assert infos[name].record.policy == POLICIES[0].id
        await store.delete_container(A, "b")
        page = await store.list_containers(A, ListQuery(limit=1))
        assert [row.name for row in page.rows] == ["c"]

    on_store(work)


def test_a_container_may_have_long_attributes(on_store: OnStore) -> None:
    """Policies and rules together can be larger than a listing row can hold."""

    async def work(store: Store) -> None:
        rules = {f"s3:rules{number}": "x" * 60_000 for number in range(4)}
        await store.update_container(A, C, {**rules, "meta:a": "1"})
        assert dict(await store.container_attributes(A, C)) == {**rules, "meta:a": "1"}
        page = await store.list_containers(A, ListQuery())
        assert page.rows[0].info is not None
        assert page.rows[0].info.record.attributes["meta:a"] == "1"

    on_store(work)


# -- per-object storage policies ------------------------------------------------------------------


def uses_policy(stored: StoredObject, policy: int) -> bool:
    """Return True if all of an object's blobs use the policy.

    This is trivially true for the model and for inline objects, which have no blobs.
    """
    return all(extent.policy == policy for extent in stored.record.manifest)


def test_object_is_written_to_requested_policy(on_store: OnStore) -> None:
    async def work(store: Store) -> None:
        draft = Draft("text/plain", {STORAGE_CLASS: "STANDARD_IA"})
        for size in (0, 10, 100_000):
            data = random.Random(size).randbytes(size)
            written = await store.put_object(
                object_name("a"), pieces(data), lambda _: draft, policy="erasure-2-1"
            )
            assert uses_policy(written, 1)
            assert await read(store, object_name("a")) == data
        page = await store.list_objects(A, C, ListQuery())
        assert [row.summary.storage_class for row in page.rows if row.summary] == ["STANDARD_IA"]
        copy = await store.copy_object(
            written, object_name("b"), Draft("text/plain", {}), policy=""
        )
        assert uses_policy(copy, 0)
        assert await read(store, object_name("b")) == data
        work = put_with(store, policy="none")
        await expect_error(work, Refused, "NoSuchPolicy")

    def put_with(store: Store, policy: str) -> Awaitable[StoredObject]:
        return store.put_object(
            object_name("c"), pieces(b""), lambda _: Draft("", {}), policy=policy
        )

    on_store(work)


@pytest.mark.parametrize("size", [0, 10, 100_000, STRIPE_BYTES + 1])
def test_moving_to_another_policy_preserves_object(on_store: OnStore, size: int) -> None:
    async def work(store: Store) -> None:
        data = random.Random(size).randbytes(size)
        old = await put(
            store, object_name("a"), data, attributes={"meta:a": "1", "lock:hold": "ON"}
        )
        for number, name in ((1, "erasure-2-1"), (1, "erasure-2-1"), (0, "")):
            await store.move_object(object_name("a"), name, {STORAGE_CLASS: name or None})
            new = await store.get_object(object_name("a"))
            assert uses_policy(new, number)
            assert await read_body(store, new) == data
            assert new.record.attributes.get(STORAGE_CLASS, "") == name
            for field in ("modified_us", "size", "etag", "content_type", "body_size"):
                assert getattr(new.record, field) == getattr(old.record, field)
        assert new.record.attributes == old.record.attributes

    on_store(work)


def test_rejected_move_leaves_object_in_place(on_store: OnStore) -> None:
    async def work(store: Store) -> None:
        await put(store, object_name("a"), bytes(100_000))
        move = store.move_object
        await expect_error(
            move(object_name("a"), "erasure-2-1", {}, check=failing_check), PreconditionFailed, "No"
        )
        await expect_error(move(object_name("a"), "none", {}), Refused, "NoSuchPolicy")
        await expect_error(move(object_name("b"), "", {}), NotFound, "NoSuchObject")
        assert uses_policy(await store.get_object(object_name("a")), 0)

    on_store(work)
