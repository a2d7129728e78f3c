"""The encrypted store on a real cluster: nothing in plain on any disk, and nothing that was tampered with is read."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from core.errors import Corrupt, Refused, RingstackError
from core.limits import STRIPE_BYTES
from proxy.encryption import envelope
from proxy.encryption.bucket_default import ATTRIBUTE, BucketEncryption, kept
from proxy.encryption.chunks import CHUNK_BYTES
from proxy.encryption.envelope import AES256, CUSTOMER, KMS, Method
from proxy.encryption.master_keys import FixedMasters, StoredKeys
from proxy.encryption.store import EncryptedStore, SseParameters
from store.cluster_store import ClusterStore
from store.record import PARTS, UPLOADS, BodyDigest, Draft, ObjectName, PartMark, StoredObject
from tests.support.local_cluster import LocalCluster

A, C = "AUTH_test", "safe"
WORD = b"The eagle lands at noon. "
SMALL, MIDDLE, LARGE = 10, 40_000, STRIPE_BYTES + 3 * CHUNK_BYTES + 11
Work = Callable[[EncryptedStore, ClusterStore], Awaitable[Any]]


def text(size: int) -> bytes:
    return (WORD * (size // len(WORD) + 1))[:size]


def where(name: str, space: str = "objects", container: str = C) -> ObjectName:
    return ObjectName(A, container, name, space)


async def pieces(data: bytes) -> AsyncIterator[bytes]:
    for at in range(0, len(data), 50_000):
        yield data[at : at + 50_000]


async def put(store: EncryptedStore, name: ObjectName, data: bytes, **draft: Any) -> StoredObject:
    def finish(digest: BodyDigest) -> Draft:
        assert digest.size == len(data)
        return Draft("a/b", {"meta:k": "v"}, **draft)

    return await store.put_object(name, pieces(data), finish)


async def read(
    store: EncryptedStore, found: StoredObject, start: int = 0, length: int | None = None
):
    return b"".join([bytes(piece) async for piece in store.read(found, start, length)])


@pytest.fixture
def on_cluster(tmp_path: Path) -> Callable[[Work], Any]:
    """Runs work with an encrypted store and the one below; its containers `safe` and `open` encrypt and do not."""

    async def run(work: Work) -> Any:
        async with LocalCluster(tmp_path) as local:
            masters = FixedMasters(b"m" * 32)
            named = StoredKeys(local.store, local.env, masters)
            store = EncryptedStore(local.store, local.env, masters, named)
            change = {ATTRIBUTE: kept(BucketEncryption(AES256))}
            await store.create_container(A, C, policy=None, change=change)
            await store.create_container(A, "open", policy=None, change={})
            return await work(store, local.store)

    return lambda work: asyncio.run(run(work))


def on_disk(root: Path, word: bytes) -> bool:
    """Whether any file of the cluster has it."""
    return any(word in path.read_bytes() for path in root.rglob("*") if path.is_file())


def test_nothing_is_in_plain_on_any_disk(on_cluster, tmp_path: Path) -> None:
    """Small bodies in their records, stripes, parts and joined objects; what is not encrypted shows that the search finds."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        for size in (SMALL * 5, MIDDLE, LARGE):
            found = await put(store, where(str(size)), text(size))
            assert await read(store, found) == text(size)
        await upload(store, [text(MIDDLE), text(50)])
        key = SseParameters(Method(CUSTOMER, customer_key=b"c" * 32))
        await put(store.for_request(key), where("c", container="open"), text(MIDDLE))

    async def plain(store: EncryptedStore, _: ClusterStore) -> None:
        await put(store, where("p", container="open"), text(50))

    on_cluster(work)
    assert not on_disk(tmp_path, WORD[:16])
    on_cluster(plain)
    assert on_disk(tmp_path, WORD[:16])


@pytest.mark.parametrize("size", [0, 1, SMALL, 8 * 1024, MIDDLE, LARGE])
def test_readers_see_plain_sizes_and_ranges(on_cluster, size: int) -> None:
    """Of every size, as it was written."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        await put(store, where("o"), text(size))
        found = await store.get_object(where("o"))
        record = found.record
        assert (record.size, record.body_size) == (size, size)
        assert envelope.ATTRIBUTE in record.attributes
        for start, length in ((0, size), (size // 2, 5), (size - 1, 9), (CHUNK_BYTES - 1, 2)):
            if 0 <= start < size:
                assert await read(store, found, start, length) == text(size)[start : start + length]

    on_cluster(work)


def test_a_copy_by_our_keys_moves_no_data(on_cluster) -> None:
    """To another name and container, under the same and under another method."""

    async def work(store: EncryptedStore, below: ClusterStore) -> None:
        source = await put(store, where("o"), text(MIDDLE))
        kms = store.for_request(SseParameters(Method(KMS)))
        for name, view in (("same", store), ("kms", kms), ("open", store)):
            target = where(name, container="open" if name == "open" else C)
            await view.copy_object(source, target, Draft("a/b", {}))
            copy = await store.get_object(target)
            assert copy.record.manifest == source.record.manifest
            assert await read(store, copy) == text(MIDDLE)
            assert copy.record.etag == source.record.etag
        await store.delete_object(where("o"))
        assert await read(store, await store.get_object(where("kms"))) == text(MIDDLE)

    on_cluster(work)


def test_a_copy_with_a_customers_key_is_written_anew(on_cluster) -> None:
    """Its old key opens nothing of it."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        old, new = b"o" * 32, b"n" * 32
        first = store.for_request(SseParameters(Method(CUSTOMER, customer_key=old), old))
        source = await put(first, where("o"), text(MIDDLE))
        both = store.for_request(SseParameters(Method(CUSTOMER, customer_key=new), old))
        copy = await both.copy_object(source, where("o"), Draft("a/b", {}))
        assert copy.record.manifest != source.record.manifest
        with pytest.raises(Refused):
            await read(first, await first.get_object(where("o")))
        second = store.for_request(SseParameters(None, new))
        assert await read(second, await second.get_object(where("o"))) == text(MIDDLE)

    on_cluster(work)


def test_without_the_customers_key_an_object_is_described_and_deleted_only(on_cluster) -> None:
    """Large or small; reading raises before the first byte."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        owner = store.for_request(SseParameters(Method(CUSTOMER, customer_key=b"c" * 32)))
        for size in (SMALL, MIDDLE):
            await put(owner, where("o"), text(size))
            found = await store.get_object(where("o"))
            assert (found.record.size, found.inline) == (size, b"")
            with pytest.raises(Refused):
                store.read(found)
            changed = await store.update_object(
                where("o"), lambda record: Draft("x/y", {}, etag=record.etag)
            )
            assert envelope.ATTRIBUTE in changed.record.attributes
            await store.delete_object(where("o"))

    on_cluster(work)


def test_a_disabled_key_opens_nothing(on_cluster) -> None:
    """Neither to write nor to read, until it is enabled again."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        keys: Any = store._named_keys
        await keys.create("k")
        named = store.for_request(SseParameters(Method(KMS, "k")))
        found = await put(named, where("o"), text(MIDDLE))
        await keys.rotate("k")
        assert await read(store, found) == text(MIDDLE)
        await keys.enable("k", enabled=False)
        for attempt in (read(store, found), put(named, where("p"), b"x")):
            with pytest.raises(Refused) as caught:
                await attempt
            assert caught.value.code == "KMS.DisabledException"

    on_cluster(work)


# -- uploads -------------------------------------------------------------------------------------


async def upload(
    store: EncryptedStore,
    bodies: list[bytes],
    order: list[int] | None = None,
    asked: SseParameters = SseParameters(),  # noqa: B008
) -> StoredObject:
    """Parts of an upload, joined; `order`: which of them stand for part 1, 2..."""
    view = store.for_request(asked)
    begun = await put(view, where("big\0id", UPLOADS), b"")
    found = []
    for number, body in enumerate(bodies, 1):
        part = where(f"id/{number:05d}/0.a", PARTS)
        await put(view.for_part(begun, number), part, body)
        found.append(await store.get_object(part))
    found = [found[number] for number in order or range(len(found))]
    marks = tuple(PartMark(n, one.record.size, "e") for n, one in enumerate(found, 1))
    draft = Draft("a/b", begun.record.attributes, etag="e-2", parts=marks)
    return await store.compose_object(
        where("big"), [(one, 0, one.record.size) for one in found], draft
    )


@pytest.mark.parametrize("sizes", [(3, 4), (MIDDLE, 0), (LARGE, 3, MIDDLE), (5 * CHUNK_BYTES, 1)])
def test_parts_become_one_object_that_reads_by_ranges(on_cluster, sizes) -> None:
    """Under a customer's key that the completion does not have, too."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        whole = b"".join(text(size) for size in sizes)
        key = b"c" * 32
        customer = SseParameters(Method(CUSTOMER, customer_key=key), key)
        for asked in (SseParameters(), customer):
            await upload(store, [text(size) for size in sizes], asked=asked)
            view = store.for_request(asked._replace(method=None))
            found = await view.get_object(where("big"))
            assert found.record.size == len(whole)
            for start, length in ((0, len(whole)), (sizes[0] - 2, 4), (len(whole) - 1, 1)):
                assert await read(view, found, start, length) == whole[start : start + length]

    on_cluster(work)


def test_exchanged_parts_are_refused(on_cluster) -> None:
    """What was sent as part 2 is never taken for part 1."""

    async def work(store: EncryptedStore, _: ClusterStore) -> None:
        with pytest.raises(Corrupt):
            await upload(store, [text(MIDDLE), text(MIDDLE)], [1, 0])

    on_cluster(work)


# -- whoever can write to a device ---------------------------------------------------------------


async def forge(below: ClusterStore, target: ObjectName, record: Any, inline: bytes) -> None:
    """A record as somebody would leave it who writes to devices."""
    from store import names

    entry = names.object_entry(record, inline)
    await below._mutate(target, lambda _: entry)


@pytest.mark.parametrize("size", [SMALL, MIDDLE])
def test_a_record_under_another_name_is_refused(on_cluster, size: int) -> None:
    """So nobody gets the text of one object for another."""

    async def work(store: EncryptedStore, below: ClusterStore) -> None:
        await put(store, where("secret"), text(size))
        found = await below.get_object(where("secret"))
        await forge(below, where("public"), found.record, found.inline)
        with pytest.raises(RingstackError) as caught:
            await read(store, await store.get_object(where("public")))
        assert caught.value.code == "BadSeal"

    on_cluster(work)


def test_a_layout_that_was_cut_or_turned_is_refused(on_cluster) -> None:
    """Sizes, salts and extents may fit each other: they are sealed with the key."""

    async def work(store: EncryptedStore, below: ClusterStore) -> None:
        await upload(store, [text(MIDDLE), text(MIDDLE)])
        found = await below.get_object(where("big"))
        sealed = envelope.seal_of(found.record.attributes)
        assert sealed is not None
        one, other = found.record.manifest
        for extents, salts, runs in (
            ((other, one), sealed.layout.salts[16:] + sealed.layout.salts[:16], ((MIDDLE, 2),)),
            ((one,), sealed.layout.salts[:16], ((MIDDLE, 1),)),
        ):
            layout = msgspec.structs.replace(sealed.layout, salts=salts, runs=runs)
            attribute = envelope.attribute_of(msgspec.structs.replace(sealed, layout=layout))
            record = msgspec.structs.replace(
                found.record,
                manifest=extents,
                body_size=sum(extent.length for extent in extents),
                attributes={envelope.ATTRIBUTE: attribute},
            )
            await forge(below, where("big"), record, b"")
            with pytest.raises(Corrupt):
                await read(store, await store.get_object(where("big")))

    on_cluster(work)


def test_a_body_that_was_cut_is_refused(on_cluster) -> None:
    """At the end of a chunk, too."""

    async def work(store: EncryptedStore, below: ClusterStore) -> None:
        await put(store, where("o"), text(2 * CHUNK_BYTES))
        found = await below.get_object(where("o"))
        (extent,) = found.record.manifest
        short = msgspec.structs.replace(extent, length=CHUNK_BYTES + 16)
        record = msgspec.structs.replace(found.record, manifest=(short,))
        await forge(below, where("o"), record, b"")
        with pytest.raises(Corrupt):
            await read(store, await store.get_object(where("o")))

    on_cluster(work)


@pytest.mark.parametrize("method", [Method(KMS), Method(CUSTOMER, customer_key=b"c" * 32)])
def test_a_checksum_tells_nothing_to_who_reads_disks(on_cluster, method: Method) -> None:
    """Else it would confirm a guess of a small text; those who may read see it, after any change of metadata, too."""
    name, value = "s3:checksum-crc32", "soQULg=="

    async def work(store: EncryptedStore, below: ClusterStore) -> None:
        view = store.for_request(SseParameters(method, method.customer_key))
        draft = Draft("a/b", {name: value, "meta:k": "v"})
        found = await view.put_object(where("o"), pieces(text(SMALL)), lambda _: draft)
        assert found.record.attributes[name] == value
        assert name not in (await below.get_object(where("o"))).record.attributes
        await view.update_object(
            where("o"), lambda record: Draft("x/y", {"meta:k": "w"}, etag=record.etag)
        )
        attributes = (await view.get_object(where("o"))).record.attributes
        assert (attributes[name], attributes["meta:k"]) == (value, "w")

    on_cluster(work)
