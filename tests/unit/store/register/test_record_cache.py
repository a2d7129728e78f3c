"""Tests of the record cache and of change counters, with real shared memory."""

from __future__ import annotations

import asyncio
import ctypes
import os
import subprocess
import sys
from pathlib import Path

import pytest

from core import real
from core.real import RealEnv
from objectd import wire
from store.cluster_store import ClusterStore
from store.record import Draft, ObjectName
from store.register.record_cache import RecordCache
from store.register.register_types import NewRecord
from tests.support.local_cluster import LocalCluster
from tests.unit.store.register.cached_client import RECORD, REGISTER, attached, calls

pytestmark = pytest.mark.usefixtures("patient_reads")

PIDFD_OPEN = 434  # Some builds of Python lack `os.pidfd_open`.
PROCESS_MRELEASE = 448  # The number of the system call.
OWNER = """
import sys
from core.real import RealEnv
table = RealEnv().share_counters(64)
table.increment(9)
print(table.handle, table.owner, flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("is_reaped", [False, True])
def test_sigkill_invalidates_the_table_without_any_message(*, is_reaped: bool) -> None:
    """The out-of-memory killer may free the owner's memory before the owner has exited."""
    arguments = [sys.executable, "-c", OWNER]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        handle, value = owner.stdout.readline().decode().split()
        view = RealEnv().open_counters(handle)
        words = view.words
        assert (words[0], words[9], words[10]) == (int(value), 1, 0)
        assert view.is_owner_alive()
        pidfd = ctypes.CDLL(None).syscall(PIDFD_OPEN, owner.pid, 0)
        owner.kill()
        if is_reaped:
            ctypes.CDLL(None).syscall(PROCESS_MRELEASE, pidfd, 0)
        os.close(pidfd)
    assert not view.is_owner_alive()


def test_closing_invalidates_the_table_and_keeps_its_counters() -> None:
    env = RealEnv()
    table = env.share_counters(64)
    words = env.open_counters(table.handle).words
    table.increment(9)
    table.close()
    assert words[0] != table.owner
    assert words[9] == 1
    assert env.open_counters(table.handle) is None


def test_written_record_is_read_without_messages_until_it_changes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            registers, other = await attached(local), local.store.registers
            await registers.mutate(REGISTER, lambda _: RECORD)
            expected, before = await other.read(REGISTER), calls(local, wire.READ)
            batches = calls(local, wire.READ_BATCH)
            assert await registers.read(REGISTER) == expected
            assert await registers.read(REGISTER._replace(stage=1)) == expected
            assert (calls(local, wire.READ), calls(local, wire.READ_BATCH)) == (before, batches)
            registers.hand_over(REGISTER, expected)  # It must not outlast the next read.
            assert await registers.read(REGISTER) == expected
            await other.overwrite([REGISTER], NewRecord(b"\xa1n"))
            assert (await registers.read(REGISTER)).record == b"\xa1n"

    asyncio.run(scenario())


def test_record_of_a_later_stage_is_not_served_at_an_earlier_stage(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            registers, fenced = await attached(local), REGISTER._replace(stage=1)
            for _ in range(2):  # The first write also stores the fence.
                await registers.mutate(fenced, lambda _: RECORD)
            await registers.read(fenced)
            assert registers.cache.get(REGISTER) is None

    asyncio.run(scenario())


def test_cache_is_bounded_in_bytes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            registers = await attached(local, bytes_max=20_000)
            names = [REGISTER._replace(name=b"%d" % number) for number in range(6)]
            for register in names:
                await registers.mutate(register, lambda _: RECORD._replace(inline=bytes(8000)))
                assert registers.cache.size_bytes <= 20_000
            cached = [registers.cache.get(register) is not None for register in names]
            assert cached == [False] * 4 + [True] * 2

    asyncio.run(scenario())


def test_weakly_ordered_architecture_uses_messages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(real, "HAS_ORDERED_MEMORY", False)

    async def scenario() -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            registers = await attached(local)
            await registers.mutate(REGISTER, lambda _: RECORD)
            assert (await registers.read(REGISTER)).inline == RECORD.inline
            assert not registers.cache.size_bytes
            assert calls(local, wire.COUNTERS) == [1, 1, 1]

    asyncio.run(scenario())


@pytest.mark.parametrize("state", ["cached", "evicted", "corrupt"])
def test_first_read_of_a_blob_uses_the_file_of_its_cached_replica(
    tmp_path: Path, state: str
) -> None:
    """A corrupt replica is read through its device instead, which records the damage."""
    body = bytes(range(251)) * 5000

    async def scenario() -> None:
        async with LocalCluster(tmp_path, count=3) as local:
            writer = ClusterStore(local.cluster, cache=RecordCache(local.cluster))
            await writer.create_container("A", "c", policy=None, change={})
            stored = await writer.put_bytes(
                ObjectName("A", "c", "o"), body, Draft("", {}, etag="e")
            )
            for target in local.cluster.targets:
                await target.bulk.request(wire.STATUS, 0, b"")
                await local.servers[target.device].devices[target.device].log.wait_idle()
            number = calls(local, wire.PUT_CACHED_BLOB).index(1)
            assert sum(calls(local, wire.PUT_BLOB)) == 2
            device = local.servers[number].devices[number]
            row = device.blob(stored.record.manifest[0].blob, 0)
            with Path(device.log.shared_path(row.position.segment)).open("r+b") as file:
                if state == "corrupt":
                    file.seek(row.body_offset)
                    file.write(b"x")
                elif state == "evicted":
                    real.flush_and_evict(file.fileno(), 0)
            assert b"".join([bytes(piece) async for piece in local.store.read(stored)]) == body
            assert sum(calls(local, wire.LOCATE_BLOB)) == calls(local, wire.LOCATE_BLOB)[number] > 0
            assert any(calls(local, wire.GET_BLOB)) == (state == "corrupt")
            assert device.damage.detected_count == (state == "corrupt")

    asyncio.run(scenario())
