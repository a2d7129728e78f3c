"""Tests of syncing in the disk's thread, or in the event loop when that is faster."""

from __future__ import annotations

import asyncio
import errno
import threading
from pathlib import Path

import pytest

from core import disk_writer
from core.disk_writer import Writer


def test_idle_fast_disk_is_written_from_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """A disk that counts as slow is written in its thread, which keeps the loop free."""
    threads: list[int] = []

    def work() -> None:
        threads.append(threading.get_ident())

    async def both() -> None:
        writer = Writer()
        assert writer.run_now(work)
        await writer.submit(work)
        monkeypatch.setattr(disk_writer, "FAST_WRITE_S", 0.0)
        assert not writer.run_now(work)

    asyncio.run(both())
    loop_thread, worker_thread = threads
    assert loop_thread == threading.get_ident()
    assert worker_thread != loop_thread


def test_a_failure_reaches_the_caller() -> None:
    """This holds whether the work runs in the thread or in the event loop."""

    def fail() -> None:
        raise OSError(errno.EIO, "broken")

    async def in_the_thread() -> None:
        await Writer().submit(fail)

    with pytest.raises(OSError, match="broken"):
        asyncio.run(in_the_thread())
    with pytest.raises(OSError, match="broken"):
        Writer().run_now(fail)


def test_partial_writes_are_completed(tmp_path: Path) -> None:
    """The test uses more buffers than one system call accepts, including empty ones.

    It also checks the remainder after a short write.
    """
    buffers = [bytes([number % 251]) * (number % 3) for number in range(3000)]
    with (tmp_path / "file").open("w+b") as file:
        disk_writer.write_all(file.fileno(), buffers, 5)
        file.seek(0)
        assert file.read() == bytes(5) + b"".join(buffers)
    for written in range(6):
        assert (
            b"".join(disk_writer._remaining_buffers([b"", b"ab", b"", b"cdef"], written))
            == b"abcdef"[written:]
        )
