"""Tests of moving objects to another storage policy, including races and crashes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from core.ballot import ZERO
from core.errors import PreconditionFailed
from core.real import RealEnv
from objectd import wire
from store.contract import Check
from store.history.versions import ATTRIBUTE, ENABLED, NULL
from store.names import decode_object, object_entry
from store.objects.policy_transition import PolicyTransition
from store.objects.reaper import DELAY_S
from store.record import STORAGE_CLASS, Draft, ObjectRecord, StoredObject, Versions
from store.register.register_types import StoredRecord
from tests.unit.store.cloud import ERASURE, A, C, Cloud, object_name, on_cloud, pieces

BODY = bytes(range(256)) * 80
K = object_name("key")
# Long enough to be stored separately for old versions.
LONG_METADATA = {f"meta:{number}": "y" * 600 for number in range(12)}
CHANGE = {STORAGE_CLASS: "GLACIER_IR"}


async def move(cloud: Cloud, name: str = "key", **options: Any) -> None:
    await cloud.store.move_object(object_name(name), ERASURE.name, CHANGE, **options)


async def blob_of(cloud: Cloud, name: str = "key", **options: Any) -> bytes:
    return (await cloud.store.get_object(object_name(name), **options)).record.manifest[0].blob


async def body_of(cloud: Cloud, stored: StoredObject) -> bytes:
    return b"".join([bytes(piece) async for piece in cloud.store.read(stored)])


def at_commit(action: Any) -> Check:
    """Return a check that calls `action` after the body is rewritten, before the commit."""
    calls: list[bool] = []

    def check(record: ObjectRecord | None) -> None:
        del record
        calls.append(True)
        if len(calls) == 2:
            action()

    return check


def test_old_blobs_are_deleted_after_the_reap_delay() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("key", BODY)
        old = await blob_of(cloud)
        await move(cloud)
        assert cloud.copies(old)
        await asyncio.sleep(2 * DELAY_S)
        assert not cloud.copies(old)
        assert await cloud.get("key") == BODY

    on_cloud(scenario)


def test_moving_the_source_preserves_a_copys_blobs() -> None:
    async def scenario(cloud: Cloud) -> None:
        source = await cloud.put("key", BODY)
        await cloud.store.copy_object(source, object_name("copy"), Draft("a/b", {}))
        await move(cloud)
        await asyncio.sleep(2 * DELAY_S)
        assert await cloud.get("copy") == await cloud.get("key") == BODY
        assert await blob_of(cloud) != await blob_of(cloud, "copy")

    on_cloud(scenario)


def test_a_copy_onto_itself_changes_the_policy() -> None:
    """Clients change the storage class of an existing object this way."""

    async def scenario(cloud: Cloud) -> None:
        stored = await cloud.put("key", BODY)
        old = await blob_of(cloud)
        await cloud.store.copy_object(stored, K, Draft("a/b", CHANGE), policy=ERASURE.name)
        record = (await cloud.store.get_object(K)).record
        assert [extent.policy for extent in record.manifest] == [ERASURE.id]
        assert record.etag == stored.record.etag
        with pytest.raises(PreconditionFailed, match="changed"):
            await cloud.store.copy_object(stored, K, Draft("a/b", {}), policy=ERASURE.name)
        await asyncio.sleep(2 * DELAY_S)
        assert not cloud.copies(old)
        assert await cloud.get("key") == BODY

    on_cloud(scenario)


@pytest.mark.parametrize("attributes", [{}, LONG_METADATA], ids=["short", "long"])
@pytest.mark.parametrize("size", [100, len(BODY)])
def test_versions_move_individually(attributes: dict[str, str], size: int) -> None:
    """This includes versions with a separate manifest and those that were stored inline."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
        bodies = [BODY[number : number + size] for number in range(3)]
        draft = Draft("a/b", attributes)
        ids = [
            (await cloud.store.put_object(K, pieces(body), lambda _: draft)).record.version_id
            for body in bodies
        ]
        old = await blob_of(cloud, version_id=ids[1])
        await move(cloud, version_id=ids[1])
        await asyncio.sleep(2 * DELAY_S)
        assert not cloud.copies(old)
        for number, version_id in enumerate(ids):
            stored = await cloud.store.get_object(K, version_id=version_id)
            assert await body_of(cloud, stored) == bodies[number]
            is_moved = number == 1
            assert stored.record.attributes == attributes | (CHANGE if is_moved else {})
            policy_ids = {extent.policy for extent in stored.record.manifest}
            assert (policy_ids == {ERASURE.id}) == is_moved
        await cloud.store.delete_version(K, ids[2])
        assert await cloud.get("key") == bodies[1]

    on_cloud(scenario)


def test_concurrent_overwrite_wins_over_a_move() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("key", BODY)
        moving = asyncio.ensure_future(move(cloud))
        await cloud.put("key", b"new", store=cloud.store_of(1))
        assert not moving.done()
        with pytest.raises(PreconditionFailed, match="changed"):
            await moving
        assert await cloud.get("key") == b"new"

    on_cloud(scenario)


def test_crash_before_commit_leaves_new_blobs_for_the_sweep() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("key", BODY)
        old, proxy = await blob_of(cloud), cloud.cluster.proxies[0]
        moving = cloud.as_proxy(0, lambda: move(cloud, check=at_commit(proxy.kill)))
        await asyncio.wait([moving], timeout=60)
        other = cloud.store_of(1)
        stored = await other.get_object(K)
        assert stored.record.manifest[0].blob == old
        assert await cloud.get("key", store=other) == BODY
        dropped = [(await cloud.cluster.proxies[1].sweep()).dropped for _ in range(3)]
        assert sum(dropped) == 1
        assert await cloud.get("key", store=other) == BODY

    on_cloud(scenario)


def test_move_does_not_apply_to_a_marker_replacing_the_object() -> None:
    """Neither record has blobs, and with suspended versioning both are the null version."""
    old = ObjectRecord(1, 5, "e", "a/b", {}, (), 5)
    marker = ObjectRecord(2, 0, "", "", {}, (), 0, versions=Versions(NULL, marker=True))
    move = PolicyTransition(RealEnv(), old, (), None, CHANGE)
    entry = move(StoredRecord(ZERO, wire.LIVE, object_entry(old, b"small").record, b"small"))
    assert decode_object(entry.record).attributes == CHANGE
    with pytest.raises(PreconditionFailed, match="changed"):
        move(StoredRecord(ZERO, wire.HIDDEN, object_entry(marker, b"").record, b""))
