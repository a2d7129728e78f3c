"""Tests that one stalled disk does not affect the other devices of a process."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import pytest

from core.env import File
from core.real import RealDisk

STALL_S = 2.0


async def write(file: File) -> None:
    """Append as the log does: synchronously if possible, else in the disk's thread."""
    if not file.append_now([b"piece"]):
        await file.append_synced([b"piece"])


def test_slow_sync_delays_only_its_own_device(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small writes to the other disk stay fast.

    With only one disk, they would be synced on the event loop.
    """
    stalled = False

    def slow(fd: int) -> None:
        if stalled and "/d0/" in str(Path(f"/proc/self/fd/{fd}").readlink()):
            time.sleep(STALL_S)  # Otherwise this disk is very fast.

    monkeypatch.setattr(os, "fdatasync", slow)

    async def scenario() -> None:
        nonlocal stalled
        disks = [RealDisk(tmp_path / f"d{number}", lambda: False) for number in range(2)]
        for disk in disks:
            disk.make_directory(".")
        stalling, other = (disk.open_append("1") for disk in disks)
        for _ in range(5):
            await asyncio.gather(write(stalling), write(other))
            await asyncio.sleep(0.02)
        stalled = True
        started_s = time.monotonic()
        late = asyncio.create_task(write(stalling))
        await asyncio.sleep(0.2)
        for _ in range(5):
            await write(other)
        assert time.monotonic() - started_s < STALL_S / 2
        assert [disk.stalled() for disk in disks] == [True, False]
        assert not late.done()
        await late
        stalling.close()
        other.close()

    asyncio.run(scenario())


def test_stall_during_segment_sealing_does_not_block_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sealing must also preserve all written data."""
    sync = os.fsync

    def slow(fd: int) -> None:
        time.sleep(0.5)
        sync(fd)

    async def scenario() -> None:
        file = RealDisk(tmp_path).open_append("1")
        for _ in range(20):
            await file.append_synced([b"piece"])
        assert (tmp_path / "1").stat().st_size > 100
        monkeypatch.setattr(os, "fsync", slow)
        sealing = asyncio.create_task(file.seal())
        started_s = time.monotonic()
        await asyncio.sleep(0.01)
        assert time.monotonic() - started_s < 0.4
        assert not sealing.done()
        await sealing
        assert (tmp_path / "1").read_bytes() == b"piece" * 20
        file.close()

    asyncio.run(scenario())


def test_directory_is_synced_with_the_first_append(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is not synced on open, because opening runs on the event loop."""
    synced: list[str] = []
    sync = os.fsync

    def note(fd: int) -> None:
        synced.append(str(Path(f"/proc/self/fd/{fd}").readlink()))
        sync(fd)

    monkeypatch.setattr(os, "fsync", note)

    async def scenario() -> None:
        file = RealDisk(tmp_path).open_append("1")
        assert not synced
        for _ in range(3):
            await file.append_synced([b"piece"])
        assert synced == [str(tmp_path)]
        file.close()

    asyncio.run(scenario())
