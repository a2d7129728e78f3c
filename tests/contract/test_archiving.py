"""Tests of container archiving on the cluster and its model, plain and encrypted."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from core.errors import Conflict, NotFound, PreconditionFailed, Refused
from core.limits import INLINE_BYTES_MAX
from core.real import RealEnv
from proxy import layers
from proxy.archive_names import ARCHIVE, DELETED_TYPE
from proxy.archiving_store import ArchivingStore
from proxy.encryption.bucket_default import ATTRIBUTE as ENCRYPTION
from proxy.encryption.bucket_default import BucketEncryption, encode_default
from proxy.encryption.envelope import CUSTOMER, Method
from proxy.encryption.view import SseParameters
from store.contract import Store
from store.master_keys import FixedMasterKeys
from store.record import Draft, ListQuery, ObjectName, ObjectRecord
from tests.contract.stores import A, C, OnStore, expect_error, object_name, on_store, put, read

__all__ = ["on_store"]
# Encryption is layered above archiving here, as in a proxy.
pytestmark = pytest.mark.parametrize("on_store", ["cluster", "model"], indirect=True)
K = object_name("key")
SIZES = (3, INLINE_BYTES_MAX + 1)


@pytest.fixture(params=["plain", "encrypted"])
def on_archiving(request: pytest.FixtureRequest, on_store: OnStore) -> OnStore:
    """Run a coroutine with the store as the APIs use it. Container `C` archives to `old`."""

    async def prepared(below: Store, work) -> None:
        env = RealEnv()
        store: Store = ArchivingStore(below, env)
        if request.param == "encrypted":
            master_keys = FixedMasterKeys(b"m" * 32)
            store = layers.compose(below, env, master_keys)
            rule = BucketEncryption("AES256", "", bucket_key=False, blocks_customer_keys=False)
            await store.update_container(A, C, {ENCRYPTION: encode_default(rule)})
        await store.create_container(A, "old", policy=None, change={})
        await store.update_container(A, C, {ARCHIVE: "stack/old"})
        await work(store)

    return lambda work: on_store(lambda below: prepared(below, work))


async def list_archived(store: Store) -> list[tuple[bytes, str]]:
    rows = (await store.list_objects(A, "old", ListQuery())).rows
    return [
        (await read(store, object_name(row.name, "old")), row.summary.content_type)
        for row in rows
        if row.summary is not None
    ]


@pytest.mark.parametrize("size", SIZES)
def test_stack_mode_archives_and_restores_versions(on_archiving: OnStore, size: int) -> None:
    """Covers every write operation, and checks that metadata is restored too."""

    async def work(store: Store) -> None:
        await put(store, K, b"1" * size, attributes={"meta:n": "1"})
        await put(store, K, b"2" * size)
        source = await put(store, object_name("source"), b"3" * size)
        await store.copy_object(source, K, Draft("a/b", {}))
        await store.put_bytes(K, b"4" * size, Draft("a/b", {}, etag="e"))
        pieces = [(source, 0, size)]
        await store.compose_object(K, pieces, Draft("a/b", {}, etag="e"))
        assert [body for body, _ in await list_archived(store)] == [
            b"%d" % n * size for n in (1, 2, 3, 4)
        ]
        for number in (4, 3, 2, 1):
            await store.delete_object(K)
            assert await read(store, K) == b"%d" % number * size
        assert (await store.get_object(K)).record.attributes["meta:n"] == "1"
        await store.delete_object(K)
        await expect_error(store.delete_object(K), NotFound, "NoSuchObject")
        assert await list_archived(store) == []

    on_archiving(work)


@pytest.mark.parametrize("size", SIZES)
def test_history_mode_keeps_all_versions(on_archiving: OnStore, size: int) -> None:
    """The deletion is archived too, as a marker."""

    async def work(store: Store) -> None:
        await store.update_container(A, C, {ARCHIVE: "history/old"})
        await put(store, K, b"1" * size)
        await store.delete_object(K)
        assert await list_archived(store) == [(b"1" * size, "text/plain"), (b"", DELETED_TYPE)]

    on_archiving(work)


def test_concurrent_writers_lose_no_version(on_archiving: OnStore) -> None:
    """A writer retries if another write commits between its preparation and its commit."""

    async def work(store: Store) -> None:
        async def write(number: int) -> bytes | None:
            body = b"%03d" % number
            try:
                await put(store, K, body)
            except Conflict:
                return None
            return body

        written = [result for result in await asyncio.gather(*map(write, range(12))) if result]
        assert written
        archived_bodies = [body for body, _ in await list_archived(store)]
        assert sorted([*set(archived_bodies), await read(store, K)]) == sorted(written)

    on_archiving(work)


def test_overwrite_fails_if_archive_container_is_missing(on_archiving: OnStore) -> None:

    async def work(store: Store) -> None:
        await store.update_container(A, C, {ARCHIVE: "stack/none"})
        await put(store, K, b"1")
        await expect_error(put(store, K, b"2"), PreconditionFailed, "NoArchive")
        assert await read(store, K) == b"1"

    on_archiving(work)


def test_sse_c_object_is_neither_archived_nor_replaced(
    on_store: OnStore,
) -> None:
    """Archiving needs the customer's key, so the version would otherwise be lost."""

    async def work(below: Store) -> None:
        env = RealEnv()
        master_keys = FixedMasterKeys(b"m" * 32)
        store = layers.compose(below, env, master_keys)
        await store.create_container(A, "old", policy=None, change={})
        await store.update_container(A, C, {ARCHIVE: "history/old"})
        secret = store.for_request(SseParameters(Method(CUSTOMER, customer_key=b"c" * 32)))
        await put(secret, K, b"1")
        for change in (put(store, K, b"2"), store.delete_object(K)):
            await expect_error(change, Refused, "CustomerKeyRequired")
        assert await list_archived(store) == []
        await store.update_container(A, C, {ARCHIVE: None})
        await store.delete_object(K)

    on_store(work)


def test_two_concurrent_deletes_restore_two_versions_back(on_store: OnStore) -> None:
    """This holds even if the first delete has not yet removed its archive copy."""

    async def work(below: Store) -> None:
        class Slow:
            def __getattr__(self, name: str) -> Any:
                return getattr(below, name)

            async def delete_object(self, name: ObjectName, **options: Any) -> ObjectRecord | None:
                await asyncio.sleep(0.1 if name.container == "old" else 0)
                return await below.delete_object(name, **options)

        store = ArchivingStore(Slow(), RealEnv())
        await store.create_container(A, "old", policy=None, change={})
        await store.update_container(A, C, {ARCHIVE: "stack/old"})
        for number in range(5):
            await put(store, K, b"%d" % number)
        await asyncio.gather(store.delete_object(K), store.delete_object(K))
        assert await read(store, K) == b"2"
        assert [body for body, _ in await list_archived(store)] == [b"0", b"1"]

    on_store(work)


def test_history_records_no_marker_for_preempted_delete(on_store: OnStore) -> None:
    """The delete is retried after the concurrent write, and recorded only once."""

    async def work(below: Store) -> None:
        class Overtaken:
            is_first = True

            def __getattr__(self, name: str) -> Any:
                return getattr(below, name)

            async def delete_object(self, name: ObjectName, **options: Any) -> ObjectRecord | None:
                if name == K and self.is_first:
                    self.is_first = False
                    await put(store, K, b"2")
                return await below.delete_object(name, **options)

        store = ArchivingStore(Overtaken(), RealEnv())
        await store.create_container(A, "old", policy=None, change={})
        await store.update_container(A, C, {ARCHIVE: "history/old"})
        await put(store, K, b"1")
        await store.delete_object(K)
        assert [body for body, _ in await list_archived(store)] == [b"1", b"2", b""]

    on_store(work)
