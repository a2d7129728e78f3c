"""Pieces on this machine are read without asking anybody, and never wrongly."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from core.real import RealEnv
from objectd import wire
from objectd.maintenance import compact
from store.contract import Draft, ObjectName
from store.local_files import LOOK_S, SharedFiles
from store.record import StoredObject
from tests.support.local_cluster import LocalCluster
from tests.support.virtual_time import run as run_virtually

pytestmark = pytest.mark.usefixtures("patient_reads")

BODY = random.Random(3).randbytes(700_000)
NAME = ObjectName("A", "c", "o")


async def stored(local: LocalCluster, policy: str | None = None) -> StoredObject:
    """An object whose place the client has learnt."""

    async def pieces() -> AsyncIterator[bytes]:
        yield BODY

    await local.store.create_container("A", "c", policy=policy, change={})
    found = await local.store.put_object(NAME, pieces(), lambda _: Draft("", {}))
    for _ in range(3):
        assert await part(local, found, 0, 10) == BODY[:10]
    return found


async def part(local: LocalCluster, found: StoredObject, start: int, length: int) -> bytes:
    """Some of an object."""
    return b"".join([bytes(one) async for one in local.store.read(found, start, length)])


def asked(local: LocalCluster) -> int:
    """Calls that devices got for bytes of blobs."""
    return sum(one.calls.get(wire.GET_BLOB, 0) for one in local.servers.values())


def test_what_is_in_memory_is_read_without_asking(tmp_path: Path) -> None:
    """From the third read of a piece on, any part of it."""

    async def work() -> None:
        async with LocalCluster(tmp_path) as local:
            found = await stored(local)
            before = asked(local)
            for start, length in (
                (0, 1),
                (65_535, 2),
                (65_536, 65_536),
                (699_999, 1),
                (3, 690_000),
            ):
                assert await part(local, found, start, length) == BODY[start : start + length]
            assert asked(local) == before

    asyncio.run(work())


def test_the_copy_that_was_read_is_the_one_that_is_known(tmp_path: Path) -> None:
    """Whoever reads for us has it in memory: another copy's place would be of no use."""

    async def work() -> None:
        async with LocalCluster(tmp_path) as local:

            def calls(operation: int) -> list[int]:
                return [one.calls.get(operation, 0) for one in local.servers.values()]

            for _ in range(12):  # each with an id of its own, which says who is asked first
                places, reads = calls(wire.PLACE_BLOB), calls(wire.GET_BLOB)
                await stored(local)
                await local.store.delete_object(NAME)
                told = [
                    now > then for now, then in zip(calls(wire.PLACE_BLOB), places, strict=True)
                ]
                read = [now > then for now, then in zip(calls(wire.GET_BLOB), reads, strict=True)]
                assert sum(told) == 1
                assert read[told.index(True)]

    asyncio.run(work())


@pytest.mark.parametrize("policy", ["replicated-3", "erasure-2-1", "zfec-2-1"])
def test_a_little_of_many_is_right_however_it_is_kept(tmp_path: Path, policy: str) -> None:
    """A fragment is not the data: what is coded has to be read alone."""
    wanted = ((0, 100), (65_530, 20), (300_000, 4096))

    async def work() -> None:
        async with LocalCluster(tmp_path) as local:
            found = await stored(local, policy)
            for _ in range(4):
                some = await local.store.read_stretches([(found, *one) for one in wanted])
                for data, (start, length) in zip(some, wanted, strict=True):
                    assert data is None or bytes(data) == BODY[start : start + length]
                    assert (data is None) == (policy != "replicated-3")
                assert await part(local, found, 0, 10) == BODY[:10]  # answers come meanwhile

    asyncio.run(work())


def test_damage_and_a_move_are_survived(tmp_path: Path) -> None:
    """What does not verify is asked for; after a segment was compacted its pieces are found again."""

    async def work() -> None:
        async with LocalCluster(tmp_path) as local:
            found = await stored(local)
            for number, server in local.servers.items():
                device = server.devices[number]
                device.log.roll()
            await local.store.create_container("A", "other", policy=None, change={})
            for number, server in local.servers.items():
                device = server.devices[number]
                if device.log.active != 1:
                    await compact.compact_segment(device, 1)
            before = asked(local)
            for _ in range(5):
                assert await part(local, found, 5, 100_000) == BODY[5:100_005]
            assert before <= asked(local) <= before + 3
            for path in tmp_path.glob("d*/log/*.seg"):
                data = path.read_bytes()
                at = data.find(BODY[:100])
                if at >= 0:
                    path.write_bytes(data[:at] + b"x" + data[at + 1 :])
                    break
            assert await part(local, found, 0, 100) == BODY[:100]

    asyncio.run(work())


def test_a_removed_file_is_closed_soon(tmp_path: Path) -> None:
    """Its space is free only then; one that is still there stays open."""
    for name in ("stays", "goes"):
        (tmp_path / name).write_bytes(b"12345")

    async def work() -> None:
        files = SharedFiles(RealEnv())
        goes = files.get(str(tmp_path / "goes"))
        stays = files.get(str(tmp_path / "stays"))
        assert goes is not None
        assert stays is not None
        (tmp_path / "goes").unlink()
        target = bytearray(3)
        assert goes.fill(1, target)
        assert target == b"234"
        assert not stays.fill(1, bytearray(5))
        await asyncio.sleep(LOOK_S + 1)
        assert files.get(str(tmp_path / "goes")) is None
        assert files.get(str(tmp_path / "stays")) is stays
        files.close()

    run_virtually(lambda _: work())
