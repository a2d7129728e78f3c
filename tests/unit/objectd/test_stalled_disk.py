"""Tests that one stalled disk does not affect the other devices of a process."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from core.env import File
from core.real import RealDisk

STALL_S_MAX = 30.0  # Ends a stall that blocks the event loop, which then fails the test.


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
    stalled, released = False, threading.Event()

    def slow(fd: int) -> None:
        if stalled and "/d0/" in str(Path(f"/proc/self/fd/{fd}").readlink()):
            released.wait(STALL_S_MAX)  # Otherwise this disk is very fast.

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
        late = asyncio.create_task(write(stalling))
        while not (disks[0].stalled() or late.done()):
            await asyncio.sleep(0.02)
        for _ in range(5):
            await write(other)
        assert [disk.stalled() for disk in disks] == [True, False]
        assert not late.done()
        released.set()
        await late
        stalling.close()
        other.close()

    asyncio.run(scenario())


def test_stall_during_segment_sealing_does_not_block_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sealing must also preserve all written data."""
    sync, entered, released = os.fsync, threading.Event(), threading.Event()

    def slow(fd: int) -> None:
        entered.set()
        assert released.wait(STALL_S_MAX), "the sync blocked the event loop"
        sync(fd)

    async def scenario() -> None:
        file = RealDisk(tmp_path).open_append("1")
        for _ in range(20):
            await file.append_synced([b"piece"])
        assert (tmp_path / "1").stat().st_size > 100
        monkeypatch.setattr(os, "fsync", slow)
        sealing = asyncio.create_task(file.seal())
        assert await asyncio.to_thread(entered.wait, STALL_S_MAX)
        assert not sealing.done()
        released.set()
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
