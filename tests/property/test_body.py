"""Range reads and slices of a manifest cover exactly the requested bytes."""

from __future__ import annotations

import contextlib
import hashlib
import random

from hypothesis import given, settings
from hypothesis import strategies as st

from core.limits import INLINE_BYTES_MAX, STRIPE_BYTES
from ring.policy import Policy
from store.blob.blobs import WrittenBlob
from store.objects.body import BodyWriter, read_extents, slice_extents
from store.record import Extent, stripe_id
from tests.support.virtual_time import World, run

POLICY = Policy(0, "p", "replicated", replicas=3)


class MemoryBlobs:
    """In-memory implementation of the `Blobs` contract."""

    def __init__(self) -> None:
        self.stored: dict[bytes, bytes] = {}
        self.dropped: list[bytes] = []
        self.fail_at = -1

    async def write(self, policy: Policy, owner: bytes, stripe: bytes, blob: bytes) -> WrittenBlob:
        if len(self.stored) == self.fail_at:
            raise OSError("no room")
        assert blob not in self.stored
        self.stored[blob] = stripe
        return WrittenBlob(
            Extent(blob, policy.id, len(stripe), 0, len(stripe)), 7 + len(self.stored)
        )

    def drop(self, blobs) -> None:
        self.dropped += [blob for blob, _ in blobs]

    def window_bytes(self, extent: Extent) -> int:
        return 64

    async def read(self, extent: Extent, start: int, length: int) -> bytes:
        assert length > 0
        assert start >= 0
        assert start + length <= extent.length
        at = extent.start + start
        return self.stored[extent.blob][at : at + length]


@st.composite
def manifests(draw: st.DrawFn) -> tuple[MemoryBlobs, tuple[Extent, ...], bytes]:
    """Generate blobs, a manifest over parts of them, and the expected contents."""
    blobs = MemoryBlobs()
    extents: list[Extent] = []
    contents = b""
    for number in range(draw(st.integers(0, 6))):
        data = random.Random(draw(st.integers(0, 99))).randbytes(draw(st.integers(1, 200)))
        blob = b"%016d" % number
        blobs.stored[blob] = data
        start = draw(st.integers(0, len(data) - 1))
        length = draw(st.integers(1, len(data) - start))
        extents.append(Extent(blob, 0, len(data), start, length))
        contents += data[start : start + length]
    return blobs, tuple(extents), contents


@st.composite
def ranges(draw: st.DrawFn) -> tuple[MemoryBlobs, tuple[Extent, ...], bytes, int, int]:
    blobs, manifest, contents = draw(manifests())
    start = draw(st.integers(0, len(contents)))
    return blobs, manifest, contents, start, draw(st.integers(0, len(contents) - start))


@given(ranges())
def test_range_read_equals_byte_slice(case) -> None:
    """Ranges may span extents, start inside one, be empty or cover everything."""
    blobs, manifest, contents, start, length = case

    async def work(_: World) -> bytes:
        return b"".join([bytes(p) async for p in read_extents(blobs, manifest, start, length)])

    assert run(work) == contents[start : start + length]


@given(ranges())
def test_manifest_slice_references_same_bytes(case) -> None:
    """Composing an object copies no data, so the extents alone must be correct."""
    blobs, manifest, contents, start, length = case
    sliced = slice_extents(manifest, start, length)
    assert sum(extent.length for extent in sliced) == length
    referenced = b"".join(
        blobs.stored[e.blob][e.start : e.start + e.length] for e in sliced if e.length > 0
    )
    assert referenced == contents[start : start + length]
    assert all(extent.length > 0 for extent in sliced)


sizes = st.one_of(
    st.integers(0, 20_000),
    st.sampled_from(
        [
            INLINE_BYTES_MAX,
            INLINE_BYTES_MAX + 1,
            STRIPE_BYTES,
            STRIPE_BYTES + 1,
            3 * STRIPE_BYTES - 1,
        ]
    ),
)


@settings(max_examples=40)
@given(sizes, st.integers(4096, 2**20), st.integers(0, 2**32))
def test_body_is_stored_unchanged(size: int, piece: int, seed: int) -> None:
    """A body is inline up to the limit and striped above it, with its size and MD5."""
    data = random.Random(seed).randbytes(size)
    blobs = MemoryBlobs()

    async def chunks():
        for start in range(0, size, piece):
            yield data[start : start + piece]

    async def work(world: World):
        return await BodyWriter(world.env(), blobs, POLICY, bytes(16)).write(chunks())

    stored = run(work)
    assert stored.size == size
    assert stored.md5 == hashlib.md5(data).hexdigest()
    assert bool(stored.manifest) == (size > INLINE_BYTES_MAX)
    stripes = [blob for extent in stored.manifest for blob in extent.blobs()]
    assert stored.inline + b"".join(blobs.stored[blob.blob] for blob in stripes) == data
    assert all(blob.length == STRIPE_BYTES for blob in stripes[:-1])
    assert len(stored.manifest) <= 1


@given(st.integers(1, 50 * STRIPE_BYTES), st.data())
def test_extent_maps_each_byte_to_its_stripe(size: int, data: st.DataObject) -> None:
    """Any range of a multi-stripe extent resolves to the right blobs and offsets."""
    start = data.draw(st.integers(0, size - 1))
    length = data.draw(st.integers(1, size - start))
    skip = data.draw(st.integers(0, length - 1))
    extent = Extent(b"f" * 16, 3, size, start, length)
    at = start + skip
    for blob in extent.blobs(skip):
        number, offset = divmod(at, STRIPE_BYTES)
        assert (blob.blob, blob.policy, blob.start) == (stripe_id(extent.blob, number), 3, offset)
        assert blob.blob_size == min(STRIPE_BYTES, size - number * STRIPE_BYTES)
        assert 0 < blob.length <= blob.blob_size - offset
        assert blob.single
        at += blob.length
    assert at == start + length


@given(st.integers(0, 3))
def test_failed_write_drops_its_stripes(fail_at: int) -> None:
    """No stored stripe is left behind, regardless of which write fails."""
    blobs = MemoryBlobs()
    blobs.fail_at = fail_at

    async def chunks():
        for _ in range(4):
            yield bytes(STRIPE_BYTES)

    async def work(world: World) -> str:
        async with contextlib.aclosing(chunks()) as body:
            try:
                await BodyWriter(world.env(), blobs, POLICY, bytes(16)).write(body)
            except OSError as error:
                return str(error)
        return ""

    assert run(work) == "no room"
    assert sorted(blobs.dropped) == sorted(blobs.stored)
