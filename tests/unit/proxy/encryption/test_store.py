"""Tests of the encrypted store on a real cluster: no plaintext and no tampering."""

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
from proxy.encryption.bucket_default import ATTRIBUTE, BucketEncryption, encode_default
from proxy.encryption.chunks import CHUNK_BYTES
from proxy.encryption.envelope import AES256, CUSTOMER, KMS, Method
from proxy.encryption.store import EncryptedStore
from proxy.encryption.view import SseParameters
from store.cluster_store import ClusterStore
from store.master_keys import FixedMasterKeys, StoredKeys
from store.record import PARTS, UPLOADS, BodyDigest, Draft, ObjectName, PartMark, StoredObject
from tests.support.local_cluster import LocalCluster

A, C = "AUTH_test", "safe"
PHRASE = b"The eagle lands at noon. "
SMALL, MEDIUM, LARGE = 10, 40_000, STRIPE_BYTES + 3 * CHUNK_BYTES + 11
Scenario = Callable[[EncryptedStore, ClusterStore], Awaitable[Any]]


def make_plaintext(size: int) -> bytes:
    return (PHRASE * (size // len(PHRASE) + 1))[:size]


def object_name(name: str, space: str = "objects", container: str = C) -> ObjectName:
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
    store: EncryptedStore, stored_object: StoredObject, start: int = 0, length: int | None = None
):
    return b"".join([bytes(piece) async for piece in store.read(stored_object, start, length)])


@pytest.fixture
def on_cluster(tmp_path: Path) -> Callable[[Scenario], Any]:
    """Return a runner that passes the encrypted and the underlying store to a test.

    The container `safe` is encrypted, and `open` is not.
    """

    async def run(work: Scenario) -> Any:
        async with LocalCluster(tmp_path) as local:
            masters = FixedMasterKeys(b"m" * 32)
            named_keys = StoredKeys(local.store, local.env, masters)
            store = EncryptedStore(local.store, local.env, masters, named_keys)
            change = {ATTRIBUTE: encode_default(BucketEncryption(AES256))}
            await store.create_container(A, C, policy=None, change=change)
            await store.create_container(A, "open", policy=None, change={})
            return await work(store, local.store)

    return lambda work: asyncio.run(run(work))


def on_disk(root: Path, word: bytes) -> bool:
    """Return True if any file of the cluster contains `word`."""
    return any(word in path.read_bytes() for path in root.rglob("*") if path.is_file())


def test_no_plaintext_reaches_any_disk(on_cluster, tmp_path: Path) -> None:
    """This covers inline bodies, stripes, parts and composed objects.

    An unencrypted object proves that the search works.
    """

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        for size in (SMALL * 5, MEDIUM, LARGE):
            written = await put(store, object_name(str(size)), make_plaintext(size))
            assert await read(store, written) == make_plaintext(size)
        await upload(store, [make_plaintext(MEDIUM), make_plaintext(50)])
        key = SseParameters(Method(CUSTOMER, customer_key=b"c" * 32))
        await put(
            store.for_request(key), object_name("c", container="open"), make_plaintext(MEDIUM)
        )

    async def plain(store: EncryptedStore, _: ClusterStore) -> None:
        await put(store, object_name("p", container="open"), make_plaintext(50))

    on_cluster(scenario)
    assert not on_disk(tmp_path, PHRASE[:16])
    on_cluster(plain)
    assert on_disk(tmp_path, PHRASE[:16])


@pytest.mark.parametrize("size", [0, 1, SMALL, 8 * 1024, MEDIUM, LARGE])
def test_readers_see_plaintext_sizes_and_ranges(on_cluster, size: int) -> None:

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        await put(store, object_name("o"), make_plaintext(size))
        stored_object = await store.get_object(object_name("o"))
        record = stored_object.record
        assert (record.size, record.body_size) == (size, size)
        assert envelope.ATTRIBUTE in record.attributes
        for start, length in ((0, size), (size // 2, 5), (size - 1, 9), (CHUNK_BYTES - 1, 2)):
            if 0 <= start < size:
                assert (
                    await read(store, stored_object, start, length)
                    == make_plaintext(size)[start : start + length]
                )

    on_cluster(scenario)


def test_copy_between_server_side_keys_moves_no_data(on_cluster) -> None:
    """This holds across containers and encryption methods."""

    async def scenario(store: EncryptedStore, below: ClusterStore) -> None:
        source = await put(store, object_name("o"), make_plaintext(MEDIUM))
        kms = store.for_request(SseParameters(Method(KMS)))
        for name, view in (("same", store), ("kms", kms), ("open", store)):
            target = object_name(name, container="open" if name == "open" else C)
            await view.copy_object(source, target, Draft("a/b", {}))
            copy = await store.get_object(target)
            assert copy.record.manifest == source.record.manifest
            assert await read(store, copy) == make_plaintext(MEDIUM)
            assert copy.record.etag == source.record.etag
        await store.delete_object(object_name("o"))
        assert await read(store, await store.get_object(object_name("kms"))) == make_plaintext(
            MEDIUM
        )

    on_cluster(scenario)


def test_copy_with_a_customer_key_rewrites_the_data(on_cluster) -> None:
    """The old key cannot decrypt the copy."""

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        old, new = b"o" * 32, b"n" * 32
        first = store.for_request(SseParameters(Method(CUSTOMER, customer_key=old), old))
        source = await put(first, object_name("o"), make_plaintext(MEDIUM))
        both = store.for_request(SseParameters(Method(CUSTOMER, customer_key=new), old))
        copy = await both.copy_object(source, object_name("o"), Draft("a/b", {}))
        assert copy.record.manifest != source.record.manifest
        with pytest.raises(Refused):
            await read(first, await first.get_object(object_name("o")))
        second = store.for_request(SseParameters(None, new))
        assert await read(second, await second.get_object(object_name("o"))) == make_plaintext(
            MEDIUM
        )

    on_cluster(scenario)


def test_without_customer_key_only_metadata_and_delete_work(on_cluster) -> None:
    """Reading raises before the first byte, for small and large objects."""

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        owner = store.for_request(SseParameters(Method(CUSTOMER, customer_key=b"c" * 32)))
        for size in (SMALL, MEDIUM):
            await put(owner, object_name("o"), make_plaintext(size))
            stored_object = await store.get_object(object_name("o"))
            assert (stored_object.record.size, stored_object.inline) == (size, b"")
            with pytest.raises(Refused):
                store.read(stored_object)
            changed = await store.update_object(
                object_name("o"), lambda record: Draft("x/y", {}, etag=record.etag)
            )
            assert envelope.ATTRIBUTE in changed.record.attributes
            await store.delete_object(object_name("o"))

    on_cluster(scenario)


def test_disabled_key_cannot_read_or_write(on_cluster) -> None:

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        keys: Any = store._named_keys
        await keys.create("k")
        kms_view = store.for_request(SseParameters(Method(KMS, "k")))
        written = await put(kms_view, object_name("o"), make_plaintext(MEDIUM))
        await keys.rotate("k")
        assert await read(store, written) == make_plaintext(MEDIUM)
        await keys.enable("k", enabled=False)
        for attempt in (read(store, written), put(kms_view, object_name("p"), b"x")):
            with pytest.raises(Refused) as caught:
                await attempt
            assert caught.value.code == "KMS.DisabledException"

    on_cluster(scenario)


# -- Uploads --------------------------------------------------------------------------------------


async def upload(
    store: EncryptedStore,
    bodies: list[bytes],
    order: list[int] | None = None,
    asked: SseParameters = SseParameters(),  # noqa: B008
) -> StoredObject:
    """Upload parts and compose them. `order` gives the body index for each part number."""
    view = store.for_request(asked)
    upload_record = await put(view, object_name("big\0id", UPLOADS), b"")
    part_objects = []
    for number, body in enumerate(bodies, 1):
        part = object_name(f"id/{number:05d}/0.a", PARTS)
        await put(view.for_part(upload_record, number), part, body)
        part_objects.append(await store.get_object(part))
    part_objects = [part_objects[number] for number in order or range(len(part_objects))]
    marks = tuple(
        PartMark(n, part_object.record.size, "e") for n, part_object in enumerate(part_objects, 1)
    )
    draft = Draft("a/b", upload_record.record.attributes, etag="e-2", parts=marks)
    return await store.compose_object(
        object_name("big"),
        [(part_object, 0, part_object.record.size) for part_object in part_objects],
        draft,
    )


@pytest.mark.parametrize("sizes", [(3, 4), (MEDIUM, 0), (LARGE, 3, MEDIUM), (5 * CHUNK_BYTES, 1)])
def test_composed_parts_can_be_read_by_range(on_cluster, sizes) -> None:
    """This also works with a customer key that the completion does not have."""

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        plaintext = b"".join(make_plaintext(size) for size in sizes)
        key = b"c" * 32
        customer = SseParameters(Method(CUSTOMER, customer_key=key), key)
        for parameters in (SseParameters(), customer):
            await upload(store, [make_plaintext(size) for size in sizes], asked=parameters)
            view = store.for_request(parameters._replace(method=None))
            stored_object = await view.get_object(object_name("big"))
            assert stored_object.record.size == len(plaintext)
            for start, length in ((0, len(plaintext)), (sizes[0] - 2, 4), (len(plaintext) - 1, 1)):
                assert (
                    await read(view, stored_object, start, length)
                    == plaintext[start : start + length]
                )

    on_cluster(scenario)


def test_swapped_parts_are_rejected(on_cluster) -> None:
    """Data uploaded as part 2 must never be accepted as part 1."""

    async def scenario(store: EncryptedStore, _: ClusterStore) -> None:
        with pytest.raises(Corrupt):
            await upload(store, [make_plaintext(MEDIUM), make_plaintext(MEDIUM)], [1, 0])

    on_cluster(scenario)


# -- Attackers with write access to a device ------------------------------------------------------


async def forge(raw_store: ClusterStore, target: ObjectName, record: Any, inline: bytes) -> None:
    """Write a record directly, as an attacker with device access could."""
    from store import names

    entry = names.object_entry(record, inline)
    await raw_store.records.mutate(target, lambda _: entry)


@pytest.mark.parametrize("size", [SMALL, MEDIUM])
def test_record_moved_to_another_name_is_rejected(on_cluster, size: int) -> None:
    """Otherwise one object's plaintext could be read through another name."""

    async def scenario(store: EncryptedStore, below: ClusterStore) -> None:
        await put(store, object_name("secret"), make_plaintext(size))
        raw_object = await below.get_object(object_name("secret"))
        await forge(below, object_name("public"), raw_object.record, raw_object.inline)
        with pytest.raises(RingstackError) as caught:
            await read(store, await store.get_object(object_name("public")))
        assert caught.value.code == "BadSeal"

    on_cluster(scenario)


def test_truncated_or_reordered_layout_is_rejected(on_cluster) -> None:
    """Even a self-consistent layout fails, because the wrapped key authenticates it."""

    async def scenario(store: EncryptedStore, below: ClusterStore) -> None:
        await upload(store, [make_plaintext(MEDIUM), make_plaintext(MEDIUM)])
        raw_object = await below.get_object(object_name("big"))
        key_envelope = envelope.envelope_of(raw_object.record.attributes)
        assert key_envelope is not None
        first, other = raw_object.record.manifest
        for extents, salts, runs in (
            (
                (other, first),
                key_envelope.layout.salts[16:] + key_envelope.layout.salts[:16],
                ((MEDIUM, 2),),
            ),
            ((first,), key_envelope.layout.salts[:16], ((MEDIUM, 1),)),
        ):
            layout = msgspec.structs.replace(key_envelope.layout, salts=salts, runs=runs)
            attribute = envelope.encode_envelope(
                msgspec.structs.replace(key_envelope, layout=layout)
            )
            record = msgspec.structs.replace(
                raw_object.record,
                manifest=extents,
                body_size=sum(extent.length for extent in extents),
                attributes={envelope.ATTRIBUTE: attribute},
            )
            await forge(below, object_name("big"), record, b"")
            with pytest.raises(Corrupt):
                await read(store, await store.get_object(object_name("big")))

    on_cluster(scenario)


def test_truncated_body_is_rejected(on_cluster) -> None:
    """The body is cut exactly at a chunk boundary."""

    async def scenario(store: EncryptedStore, below: ClusterStore) -> None:
        await put(store, object_name("o"), make_plaintext(2 * CHUNK_BYTES))
        raw_object = await below.get_object(object_name("o"))
        (extent,) = raw_object.record.manifest
        short = msgspec.structs.replace(extent, length=CHUNK_BYTES + 16)
        record = msgspec.structs.replace(raw_object.record, manifest=(short,))
        await forge(below, object_name("o"), record, b"")
        with pytest.raises(Corrupt):
            await read(store, await store.get_object(object_name("o")))

    on_cluster(scenario)


@pytest.mark.parametrize("method", [Method(KMS), Method(CUSTOMER, customer_key=b"c" * 32)])
def test_checksum_is_hidden_from_disk_readers(on_cluster, method: Method) -> None:
    """A visible checksum would confirm a guess of a small plaintext.

    Authorized readers still see it, even after a metadata change.
    """
    name, value = "s3:checksum-crc32", "soQULg=="

    async def scenario(store: EncryptedStore, below: ClusterStore) -> None:
        view = store.for_request(SseParameters(method, method.customer_key))
        draft = Draft("a/b", {name: value, "meta:k": "v"})
        written = await view.put_object(
            object_name("o"), pieces(make_plaintext(SMALL)), lambda _: draft
        )
        assert written.record.attributes[name] == value
        assert name not in (await below.get_object(object_name("o"))).record.attributes
        await view.update_object(
            object_name("o"), lambda record: Draft("x/y", {"meta:k": "w"}, etag=record.etag)
        )
        attributes = (await view.get_object(object_name("o"))).record.attributes
        assert (attributes[name], attributes["meta:k"]) == (value, "w")

    on_cluster(scenario)
