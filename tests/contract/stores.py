"""The implementations of the store interface, and operations on them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest

from core.errors import Refused
from core.real import RealEnv
from proxy.encryption.bucket_default import BucketEncryption
from store.contract import Store
from store.record import Draft, ObjectName, StoredObject
from tests.model.memory_store import MemoryStore
from tests.support.encrypted_store import ContractAdapter, encrypted
from tests.support.local_cluster import POLICIES, LocalCluster

Work = Callable[[Store], Awaitable[Any]]
OnStore = Callable[[Work], Any]
A, C = "AUTH_test", "photos"


@pytest.fixture(params=["cluster", "model", "encrypted"])
def on_store(request: pytest.FixtureRequest, tmp_path: Path) -> OnStore:
    """Run a coroutine with a store that has one container, `C`, with the default policy."""

    async def on_cluster(work: Work) -> Any:
        async with LocalCluster(tmp_path) as local:
            local.store.pages.page_entries = 2  # The encrypted store has the default page size.
            await local.store.create_container(A, C, policy=None, change={})
            return await work(local.store)

    async def on_model(work: Work) -> Any:
        store = MemoryStore(RealEnv().wall_us, POLICIES)
        await store.create_container(A, C, policy=None, change={})
        return await work(store)

    async def on_encrypted(work: Work) -> Any:
        async with LocalCluster(tmp_path) as local:
            await local.store.create_container(A, C, policy=None, change={})
            return await work(
                cast(
                    "Store", ContractAdapter(encrypted(local.store, local.env, BucketEncryption()))
                )
            )

    runner = {"cluster": on_cluster, "model": on_model, "encrypted": on_encrypted}[request.param]
    return lambda work: asyncio.run(runner(work))


def object_name(name: str, container: str = C, **options: str) -> ObjectName:
    return ObjectName(A, container, name, **options)


async def pieces(data: bytes, size: int = 100_000) -> AsyncIterator[bytes]:
    for start in range(0, len(data), size):
        yield data[start : start + size]


async def put(store: Store, target: ObjectName, data: bytes = b"", **options: Any) -> StoredObject:
    check = options.pop("check", None)
    draft = Draft(
        options.pop("content_type", "text/plain"), options.pop("attributes", {}), **options
    )
    return await store.put_object(target, pieces(data), lambda _: draft, check=check)


async def read_body(
    store: Store, stored: StoredObject, start: int = 0, length: int | None = None
) -> bytes:
    return b"".join([bytes(piece) async for piece in store.read(stored, start, length)])


async def read(store: Store, target: ObjectName) -> bytes:
    return await read_body(store, await store.get_object(target))


async def expect_error(work: Awaitable[Any], kind: type[Refused], code: str = "") -> Refused:
    with pytest.raises(kind) as caught:
        await work
    assert not code or caught.value.code == code, caught.value.code
    return caught.value
