"""Tests of the disk space that is reserved for when a disk fills up. They need root."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from core import reserved_space
from core.installation import Installation
from core.limits import MIB
from core.real import RealDisk
from core.reserved_space import Ballast
from ringstack.supervisor.main import lock
from tests.support.small_disk import fill, free_bytes, small_disk

pytestmark = pytest.mark.slow

DISK_MIB = (reserved_space.PLENTY_BYTES + 2 * reserved_space.BYTES) // MIB


def test_space_is_reserved_when_plentiful_and_released_in_steps(tmp_path: Path) -> None:
    """Each step releases only the needed amount, and the reserve is fully restored later."""
    with small_disk(tmp_path / "disk", DISK_MIB) as disk:
        ballast = Ballast(disk)
        ballast.balance()
        assert ballast.size == reserved_space.BYTES
        filler = fill(disk)
        left = []
        while ballast.size:
            ballast.balance()
            left.append(ballast.size)
            fill(disk)
        assert left == [6 * MIB, 4 * MIB, 2 * MIB, 0]
        ballast.balance()
        assert (ballast.size, free_bytes(disk), ballast.release()) == (0, 0, False)
        filler.unlink()
        ballast.balance()
        assert Ballast(disk).size == ballast.size == reserved_space.BYTES


def test_device_can_log_deletions_on_a_completely_full_disk(tmp_path: Path) -> None:
    """The reserve covers many small records and small files, but no large writes."""

    async def work(root: Path) -> None:
        disk = RealDisk(root)
        file = disk.open_append("1")
        assert disk.reserve_space() == reserved_space.BYTES
        fill(root)
        with pytest.raises(OSError, match="space"):
            await file.append_synced([bytes(4 * MIB)])
        file.truncate(0)
        fill(root)
        for number in range(1000):
            await file.append_synced([b"%04d" % number * 100])
        disk.write_file("note", bytes(100_000))
        assert file.read_now(400 * 999, 4) == b"0999"
        file.close()

    with small_disk(tmp_path / "disk", DISK_MIB) as disk:
        asyncio.run(work(disk))


def test_missing_directory_is_not_an_error(tmp_path: Path) -> None:
    """If the disk was removed, for example, there is simply nothing to reserve."""
    ballast = Ballast(tmp_path / "nowhere")
    ballast.balance()
    assert (ballast.size, ballast.release()) == (0, False)


def test_cloud_starts_on_a_disk_filled_by_other_programs(tmp_path: Path) -> None:
    """An operator must be able to start the cloud in order to delete data from it."""
    with small_disk(tmp_path / "disk", DISK_MIB) as disk:
        installation = Installation(disk)
        installation.run.mkdir()
        Ballast(disk).balance()
        fill(disk)
        lock(installation)
        assert installation.pid_file.read_text() == f"{os.getpid()}\n"
