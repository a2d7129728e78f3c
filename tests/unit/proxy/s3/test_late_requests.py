"""Tests of repeated, late and concurrent S3 requests across simulated proxies.

Cleanup of duplicate requests must never remove an acknowledged object's data, and must leave no
unreferenced blobs.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Mapping
from typing import Any

import pytest

from core.errors import NotFound, RingstackError
from core.http.server import Response
from core.limits import GIB, MIB, OBJECT_BYTES_MAX
from proxy import expirer
from proxy.s3.operations import complete, copy, multipart, multipart_listing
from proxy.s3.protocol.xml import parse
from sim.uploads import Handler, build_call, completion_document
from store import names
from store.cluster_store import ClusterStore
from store.record import OBJECTS, PARTS, UPLOADS, Draft, ListQuery
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud

BODY = bytes(range(256)) * 200
REAP_WAIT_S = 6.0  # The simulator deletes the blobs of replaced objects after five seconds.


def etag_of(body: bytes) -> str:
    return hashlib.md5(body).hexdigest()


class PausingStore:
    """Store wrapper that blocks one call until released, like a hung proxy.

    With `space`, only calls for records in that namespace count.
    """

    def __init__(self, store: ClusterStore, verb: str, *, space: str = "", turn: int = 1) -> None:
        self.store, self.verb, self.space, self.turn = store, verb, space, turn
        self.there, self.go = asyncio.Event(), asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        verb = getattr(self.store, name)
        if name != self.verb:
            return verb

        async def call(where: Any, *args: Any, **options: Any) -> Any:
            self.turn -= not self.space or where.space == self.space
            if not self.turn:
                self.there.set()
                await self.go.wait()
            return await verb(where, *args, **options)

        return call


class MutateHolder:
    """Holder for a store's `records.mutate` method, so that it can be paused."""

    def __init__(self, mutate: Any) -> None:
        self._mutate = mutate


class Upload:
    """Multipart upload of one key. Each request names the store that handles it."""

    def __init__(self, cloud: Cloud, key: str = "k") -> None:
        self.cloud, self.where = cloud, object_name(key)
        self.id = ""

    async def request(
        self,
        handler: Handler,
        store: Any,
        query: Mapping[str, str] | None = None,
        body: bytes = b"",
        headers: Mapping[bytes, bytes] | None = None,
    ) -> Response:
        env = self.cloud.cluster.proxies[0].env
        upload_query = {"uploadId": self.id} if self.id else {}
        call = build_call(
            store, env, self.where, {**upload_query, **(query or {})}, body=body, headers=headers
        )
        return await handler(call)

    async def begin(self, store: Any) -> None:
        response = await self.request(multipart.create_upload, store)
        self.id = parse(response.body, "InitiateMultipartUploadResult").value("UploadId") or ""

    async def part(self, store: Any, body: bytes = BODY, number: int = 1) -> None:
        await self.request(multipart.upload_part, store, {"partNumber": str(number)}, body)

    async def complete(self, store: Any, body: bytes = BODY) -> Response:
        return await self.request(
            complete.complete_upload, store, body=completion_document({1: etag_of(body)})
        )

    async def abort(self, store: Any) -> None:
        await self.request(multipart.abort_upload, store)


async def start_upload(cloud: Cloud, key: str = "k") -> Upload:
    """Start an upload and send its first part."""
    upload = Upload(cloud, key)
    await upload.begin(cloud.store)
    await upload.part(cloud.store)
    return upload


def blob_count(cloud: Cloud) -> int:
    return sum(node.device().blob_count for node in cloud.cluster.nodes)


async def upload_record_names(cloud: Cloud) -> list[str]:
    pages = [
        await cloud.store.list_objects(A, C, ListQuery(), space=space) for space in (UPLOADS, PARTS)
    ]
    return [row.name for page in pages for row in page.rows]


async def assert_rejected(operation: Any, code: str) -> None:
    with pytest.raises(RingstackError) as caught:
        await operation
    assert caught.value.code == code


def test_duplicate_part_cleanup_preserves_the_object() -> None:
    """A slow duplicate is stored last and used by the completion.

    It then finds the upload ended.
    """

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        slow = PausingStore(cloud.store_of(1), "get_object", space=UPLOADS, turn=2)
        late = asyncio.create_task(upload.part(slow))
        await slow.there.wait()
        await upload.complete(cloud.store)
        slow.go.set()
        await asyncio.gather(late, return_exceptions=True)
        await asyncio.sleep(REAP_WAIT_S)
        assert await cloud.get("k") == BODY
        assert await upload_record_names(cloud) == []
        await cloud.store.delete_object(object_name("k"))
        await asyncio.sleep(REAP_WAIT_S)
        assert blob_count(cloud) == 0

    on_cloud(scenario)


@pytest.mark.parametrize("verb", ["compose_object", "update_object", "_mutate"])
def test_late_completion_does_not_recreate_the_object(verb: str) -> None:
    """The completion hangs at one step while a retry creates the object, which is then moved."""

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        store = cloud.store_of(1)
        hung = PausingStore(store, verb, space=OBJECTS if verb == "_mutate" else "")
        if verb == "_mutate":
            hung.store = MutateHolder(store.records.mutate)  # type: ignore[assignment]
            store.records.mutate = hung._mutate  # type: ignore[method-assign]
        late = asyncio.create_task(upload.complete(store if verb == "_mutate" else hung))
        await hung.there.wait()
        await upload.complete(cloud.store)
        target = Upload(cloud, "final")
        source = {b"x-amz-copy-source": f"{C}/k".encode()}
        await target.request(copy.copy_object, cloud.store, headers=source)
        await cloud.store.delete_object(object_name("k"))
        hung.go.set()
        await assert_rejected(late, "NoSuchUpload")
        with pytest.raises(NotFound):
            await cloud.get("k")
        await asyncio.sleep(REAP_WAIT_S)
        assert await cloud.get("final") == BODY
        assert await upload_record_names(cloud) == []

    on_cloud(scenario)


def test_interrupted_completion_can_be_resumed_much_later() -> None:
    """The proxy died midway.

    After many writes to the key, its outcome can no longer be determined.
    """

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        hung = PausingStore(cloud.store_of(1), "compose_object")
        first = asyncio.create_task(upload.complete(hung))
        await hung.there.wait()
        first.cancel()
        for _ in range(3):
            await cloud.put("k", b"other")
            await asyncio.sleep(70)
        await cloud.store.delete_object(object_name("k"))
        await upload.complete(cloud.store)
        assert await cloud.get("k") == BODY
        await asyncio.sleep(REAP_WAIT_S)
        assert await cloud.get("k") == BODY
        assert await upload_record_names(cloud) == []

    on_cloud(scenario)


def test_completion_with_different_parts_supersedes_a_hung_one() -> None:
    """A completion with part 1 hangs.

    One with part 2 supersedes it, is interrupted and is retried.
    """

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        await upload.part(cloud.store, BODY[::-1], number=2)
        parts = completion_document({2: etag_of(BODY[::-1])})
        hung = PausingStore(cloud.store_of(1), "compose_object")
        late = asyncio.create_task(upload.complete(hung))
        await hung.there.wait()
        died = PausingStore(cloud.store, "update_object")
        second = asyncio.create_task(upload.request(complete.complete_upload, died, body=parts))
        await died.there.wait()
        second.cancel()
        await upload.request(complete.complete_upload, cloud.store, body=parts)
        hung.go.set()
        await assert_rejected(late, "NoSuchUpload")
        await asyncio.sleep(REAP_WAIT_S)
        assert await cloud.get("k") == BODY[::-1]
        assert await upload_record_names(cloud) == []

    on_cloud(scenario)


def test_abort_cancels_a_hung_completion() -> None:
    """No object appears after the abort is acknowledged, and no blobs remain."""

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        hung = PausingStore(cloud.store_of(1), "compose_object")
        late = asyncio.create_task(upload.complete(hung))
        await hung.there.wait()
        await upload.abort(cloud.store)
        hung.go.set()
        await assert_rejected(late, "NoSuchUpload")
        with pytest.raises(NotFound):
            await cloud.get("k")
        await asyncio.sleep(REAP_WAIT_S)
        assert blob_count(cloud) == 0

    on_cloud(scenario)


def test_part_order_follows_acknowledgements_not_clocks() -> None:
    """The proxy of the first attempt has a clock that is one minute ahead."""

    async def scenario(cloud: Cloud) -> None:
        ahead, now = cloud.cluster.proxies[1], cloud.cluster.proxies[0]
        ahead.env.skew_us = 60_000_000  # type: ignore[attr-defined]
        assert ahead.env.wall_us() > now.env.wall_us()
        upload = Upload(cloud)
        await upload.begin(cloud.store)
        await upload.part(cloud.store_of(1), b"wrong" + BODY)
        await upload.part(cloud.store)
        listed = await upload.request(multipart_listing.list_parts, cloud.store)
        [part] = parse(listed.body, "ListPartsResult").all("Part")
        assert part.value("ETag") == f'"{etag_of(BODY)}"'
        await assert_rejected(upload.complete(cloud.store, b"wrong" + BODY), "InvalidPart")
        await upload.complete(cloud.store)
        assert await cloud.get("k") == BODY

    on_cloud(scenario)


def test_concurrent_parts_are_distinguished_by_etag() -> None:
    """An abandoned first attempt lands after the second. The acknowledged part must be used."""

    async def scenario(cloud: Cloud) -> None:
        upload = Upload(cloud)
        await upload.begin(cloud.store)
        hung = PausingStore(cloud.store_of(1), "put_object")
        late = asyncio.create_task(upload.part(hung, b"old" + BODY))
        await hung.there.wait()
        await upload.part(cloud.store)
        hung.go.set()
        await late
        await upload.complete(cloud.store)
        assert await cloud.get("k") == BODY
        await asyncio.sleep(REAP_WAIT_S)
        assert await upload_record_names(cloud) == []
        assert blob_count(cloud) == 3

    on_cloud(scenario)


def test_deleting_a_bucket_deletes_its_uploads() -> None:
    """Their blobs are deleted too, and a new bucket of the same name does not inherit them."""

    async def scenario(cloud: Cloud) -> None:
        await start_upload(cloud)
        hung = PausingStore(cloud.store_of(1), "get_object", space=UPLOADS, turn=2)
        late = asyncio.create_task((await start_upload(cloud)).part(hung))
        await hung.there.wait()
        await cloud.store.delete_container(A, C)
        await cloud.store.create_container(A, C, policy=None, change={})
        hung.go.set()
        await asyncio.gather(late, return_exceptions=True)
        await asyncio.sleep(REAP_WAIT_S)
        assert blob_count(cloud) == 0
        assert await upload_record_names(cloud) == []

    on_cloud(scenario)


def test_interrupted_bucket_purge_is_finished_by_the_expirer() -> None:
    """The proxy dies after deleting the bucket but before removing its uploads."""

    async def scenario(cloud: Cloud) -> None:
        await start_upload(cloud)
        cloud.store.purge.begin = lambda handle: None  # type: ignore[method-assign]
        await cloud.store.delete_container(A, C)
        cloud.cluster.proxies[0].kill()
        other, links = cloud.store_of(1), cloud.cluster.proxies[1]._links
        assert links is not None
        await asyncio.sleep(700)
        assert blob_count(cloud) == 3
        for target in links.targets:
            await expirer.expire_device(links, other, target, now_s(cloud))
        await asyncio.sleep(REAP_WAIT_S)
        assert blob_count(cloud) == 0

    on_cloud(scenario)


async def run_expirer(cloud: Cloud) -> None:
    """Run the expirer once on every device, through a live proxy."""
    links = cloud.cluster.proxies[0]._links
    assert links is not None
    for target in links.targets:
        await expirer.expire_device(links, cloud.store, target, now_s(cloud))
    await asyncio.sleep(REAP_WAIT_S)


@pytest.mark.parametrize("remade", [False, True])
def test_orphaned_part_is_expired_later(monkeypatch: pytest.MonkeyPatch, *, remade: bool) -> None:
    """The part landed after its upload ended, and its proxy died before detecting that."""
    monkeypatch.setattr(names, "PART_CHECK_S", 20)

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        dying = PausingStore(cloud.store_of(1), "get_object", space=UPLOADS, turn=2)
        hung: Any = PausingStore(dying, "put_object", space=PARTS)  # type: ignore[arg-type]
        late = cloud.as_proxy(1, lambda: upload.part(hung, BODY[1:]))
        await hung.there.wait()
        await upload.abort(cloud.store)
        hung.go.set()
        await dying.there.wait()
        cloud.cluster.proxies[1].kill()
        await asyncio.gather(late, return_exceptions=True)
        assert len(await upload_record_names(cloud)) == 1
        if remade:  # No purge is scheduled for the deleted bucket.
            cloud.store.purge.begin = lambda handle: None  # type: ignore[method-assign]
            await cloud.store.delete_container(A, C)
            await cloud.store.create_container(A, C, policy=None, change={})
        await asyncio.sleep(names.PART_CHECK_S + 1)
        await run_expirer(cloud)
        assert await upload_record_names(cloud) == []
        assert blob_count(cloud) == 0

    on_cloud(scenario)


def test_parts_are_retained_while_their_upload_exists(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The expirer checks them periodically but neither deletes nor changes them."""
    monkeypatch.setattr(names, "PART_CHECK_S", 20)

    async def scenario(cloud: Cloud) -> None:
        upload = await start_upload(cloud)
        await upload.part(cloud.store, b"small", number=2)
        rows = (await cloud.store.list_objects(A, C, ListQuery(), space=PARTS)).rows
        for _ in range(3):
            await asyncio.sleep(names.PART_CHECK_S + 1)
            await run_expirer(cloud)
            assert (await cloud.store.list_objects(A, C, ListQuery(), space=PARTS)).rows == rows
        await upload.complete(cloud.store)
        assert await cloud.get("k") == BODY

    on_cloud(scenario)


def test_five_tebibyte_object_can_be_composed_from_small_parts() -> None:
    """This is the maximum object size, in the clients' default 8 MiB parts.

    All parts share one blob.
    """

    async def scenario(cloud: Cloud) -> None:
        body = bytes(7 * MIB) + BODY[:MIB].ljust(MIB, b"x")
        small = await cloud.put("small", body)
        assert len(small.record.manifest) == 1
        store, plan = cloud.store, [(small, 0, 8 * MIB)] * 640
        part = await store.compose_object(object_name("part"), plan, Draft("", {}, etag="p"))
        plan = [(part, 0, 5 * GIB)] * 1024
        await store.compose_object(object_name("large"), plan, Draft("", {}, etag="l"))
        large = await cloud.store_of(1).get_object(object_name("large"))
        assert large.record.size == OBJECT_BYTES_MAX
        tail = cloud.store.read(large, OBJECT_BYTES_MAX - 2 * MIB, 2 * MIB)
        assert b"".join([bytes(piece) async for piece in tail]) == body[-2 * MIB :]

    on_cloud(scenario)


def test_self_copy_retains_ownership_of_its_blobs() -> None:
    """Only metadata changes, so the blobs must live exactly as long as the object."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("k", BODY)
        self_copy = Upload(cloud)
        headers = {
            b"x-amz-copy-source": f"{C}/k".encode(),
            b"x-amz-metadata-directive": b"REPLACE",
        }
        await self_copy.request(copy.copy_object, cloud.store, headers=headers)
        await asyncio.sleep(REAP_WAIT_S)
        assert await cloud.get("k") == BODY
        await cloud.store.delete_object(object_name("k"))
        await asyncio.sleep(REAP_WAIT_S)
        assert blob_count(cloud) == 0

    on_cloud(scenario)
