"""Tests that local pieces are read directly from disk files, and always correctly."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from core.real import RealDisk, RealEnv
from objectd import wire
from objectd.maintenance import compact
from store.contract import Draft, ObjectName
from store.local_files import SharedFiles
from store.record import StoredObject
from tests.support.local_cluster import LocalCluster

pytestmark = pytest.mark.usefixtures("patient_reads")

BODY = random.Random(3).randbytes(700_000)
NAME = ObjectName("A", "c", "o")


async def store_and_cache_location(local: LocalCluster, policy: str | None = None) -> StoredObject:
    """Store an object and read it until the client has cached its location."""

    async def pieces() -> AsyncIterator[bytes]:
        yield BODY

    await local.store.create_container("A", "c", policy=policy, change={})
    stored_object = await local.store.put_object(NAME, pieces(), lambda _: Draft("", {}))
    for _ in range(3):
        assert await read_range(local, stored_object, 0, 10) == BODY[:10]
    return stored_object


async def read_range(
    local: LocalCluster, stored_object: StoredObject, start: int, length: int
) -> bytes:
    """Read a byte range of an object."""
    return b"".join(
        [bytes(piece) async for piece in local.store.read(stored_object, start, length)]
    )


def blob_read_count(local: LocalCluster) -> int:
    """Count the GET_BLOB calls that all devices have received."""
    return sum(server.calls.get(wire.GET_BLOB, 0) for server in local.servers.values())


def test_cached_local_pieces_are_read_without_an_rpc(tmp_path: Path) -> None:
    """From the third read of a piece on, any range is read directly."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            stored_object = await store_and_cache_location(local)
            await read_range(local, stored_object, 0, 1)  # This starts to open the file.
            await asyncio.gather(*local.cluster.files._opening.values())
            before = blob_read_count(local)
            for start, length in (
                (0, 1),
                (65_535, 2),
                (65_536, 65_536),
                (699_999, 1),
                (3, 690_000),
            ):
                assert (
                    await read_range(local, stored_object, start, length)
                    == BODY[start : start + length]
                )
            assert blob_read_count(local) == before

    asyncio.run(scenario())


def test_location_is_cached_for_the_replica_that_was_read(tmp_path: Path) -> None:
    """Only that replica is in the page cache, so another's location would be useless."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:

            def calls(operation: int) -> list[int]:
                return [server.calls.get(operation, 0) for server in local.servers.values()]

            # Each blob has a new ID, which decides the replica tried first.
            for _ in range(12):
                locates, reads = calls(wire.LOCATE_BLOB), calls(wire.GET_BLOB)
                await store_and_cache_location(local)
                await local.store.delete_object(NAME)
                located = [
                    now > then for now, then in zip(calls(wire.LOCATE_BLOB), locates, strict=True)
                ]
                read = [now > then for now, then in zip(calls(wire.GET_BLOB), reads, strict=True)]
                assert sum(located) == 1
                assert read[located.index(True)]

    asyncio.run(scenario())


@pytest.mark.parametrize("policy", ["replicated-3", "erasure-2-1", "zfec-2-1"])
def test_batched_range_reads_are_correct_for_every_policy(tmp_path: Path, policy: str) -> None:
    """Erasure-coded ranges give None, because a fragment is not the data itself."""
    ranges = ((0, 100), (65_530, 20), (300_000, 4096))

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            stored_object = await store_and_cache_location(local, policy)
            for _ in range(4):
                results = await local.store.read_byte_ranges(
                    [(stored_object, *byte_range) for byte_range in ranges]
                )
                for data, (start, length) in zip(results, ranges, strict=True):
                    assert data is None or bytes(data) == BODY[start : start + length]
                    assert (data is None) == (policy != "replicated-3")
                # Pending responses arrive during this read.
                assert await read_range(local, stored_object, 0, 10) == BODY[:10]

    asyncio.run(scenario())


def test_direct_reads_survive_corruption_and_compaction(tmp_path: Path) -> None:
    """A checksum failure falls back to an RPC. Compacted pieces are located again."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            stored_object = await store_and_cache_location(local)
            for number, server in local.servers.items():
                device = server.devices[number]
                device.log.roll()
            await local.store.create_container("A", "other", policy=None, change={})
            for number, server in local.servers.items():
                device = server.devices[number]
                if device.log.active != 1:
                    await compact.compact_segment(device, 1)
            before = blob_read_count(local)
            for _ in range(5):
                assert await read_range(local, stored_object, 5, 100_000) == BODY[5:100_005]
            assert before <= blob_read_count(local) <= before + 3
            for path in tmp_path.glob("d*/log/*.seg"):
                data = path.read_bytes()
                at = data.find(BODY[:100])
                if at >= 0:
                    path.write_bytes(data[:at] + b"x" + data[at + 1 :])
                    break
            assert await read_range(local, stored_object, 0, 100) == BODY[:100]

    asyncio.run(scenario())


def test_removed_and_idle_files_are_closed_soon(tmp_path: Path) -> None:
    """Closing frees the space of a removed file, and lets an operator unmount the disk."""
    paths = [str(tmp_path / name) for name in ("removed", "used", "idle")]
    for path in paths:
        Path(path).write_bytes(b"12345")

    async def scenario() -> None:
        files = SharedFiles(RealEnv())
        removed, used, _ = [await files.wait_open(path) for path in paths]
        Path(paths[0]).unlink()
        target = bytearray(3)
        assert removed.fill(1, target)
        assert target == b"234"
        assert not used.fill(1, bytearray(5))
        for _ in range(2):
            assert files.get(paths[1]) is used
            files._close_unneeded()  # As the timer does.
        assert list(files._files) == [paths[1]]
        assert await files.wait_open(paths[0]) is None
        assert files.is_unreadable(paths[0])
        files.close()

    asyncio.run(scenario())


def test_read_uses_objectd_if_the_located_file_has_vanished(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            monkeypatch.setattr(RealDisk, "shared_path", lambda *_: str(tmp_path / "removed"))
            stored_object = await store_and_cache_location(local)
            for _ in range(3):
                before = blob_read_count(local)
                assert await read_range(local, stored_object, 0, len(BODY)) == BODY
                assert blob_read_count(local) > before
            assert local.cluster.files.is_unreadable(str(tmp_path / "removed"))

    asyncio.run(scenario())
