"""Room that is set aside on a disk, and what it is good for when others have taken all the rest. Needs root."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from cli.supervisor.main import lock
from core import reserved_space
from core.installation import Installation
from core.limits import MIB
from core.real import RealDisk
from core.reserved_space import Ballast
from tests.support.small_disk import fill, free_bytes, small_disk

pytestmark = pytest.mark.slow

DISK_MIB = (reserved_space.PLENTY_BYTES + 2 * reserved_space.BYTES) // MIB


def test_room_is_set_aside_while_there_is_plenty_and_given_back_in_parts(tmp_path: Path) -> None:
    """Only what is needed, as often as there is some; later all of it is there again."""
    with small_disk(tmp_path / "disk", DISK_MIB) as disk:
        made = Ballast(disk)
        made.balance()
        assert made.size == reserved_space.BYTES
        filler = fill(disk)
        left = []
        while made.size:
            made.balance()
            left.append(made.size)
            fill(disk)
        assert left == [6 * MIB, 4 * MIB, 2 * MIB, 0]
        made.balance()
        assert (made.size, free_bytes(disk), made.give()) == (0, 0, False)
        filler.unlink()
        made.balance()
        assert Ballast(disk).size == made.size == reserved_space.BYTES


def test_a_device_can_note_deletions_on_a_disk_without_a_free_byte(tmp_path: Path) -> None:
    """Many small records, and small files; nothing large."""

    async def work(root: Path) -> None:
        disk = RealDisk(root)
        file = disk.open_append("1")
        assert disk.set_aside() == reserved_space.BYTES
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


def test_a_missing_directory_is_no_reason_to_fail(tmp_path: Path) -> None:
    """Its disk was removed, say: there is just nothing to set aside."""
    made = Ballast(tmp_path / "nowhere")
    made.balance()
    assert (made.size, made.give()) == (0, False)


def test_a_cloud_starts_on_a_disk_that_others_have_filled_meanwhile(tmp_path: Path) -> None:
    """Who cannot start it can delete nothing in it."""
    with small_disk(tmp_path / "disk", DISK_MIB) as disk:
        installation = Installation(disk)
        installation.run.mkdir()
        Ballast(disk).balance()
        fill(disk)
        lock(installation)
        assert installation.pid_file.read_text() == f"{os.getpid()}\n"
