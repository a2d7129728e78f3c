"""Contract tests for the real disk and the simulated disk."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import mmap
import random
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from core.env import Disk, File
from core.real import SMALL_COUNT, RealDisk, write_durably
from sim.disk import DiskState, SimDisk
from sim.faults import no_faults
from tests.support.small_disk import fill, small_disk
from tests.support.virtual_time import run as run_virtually

Work = Callable[[Disk], Coroutine[Any, Any, Any]]


def on_real_disk(path: Path) -> Callable[[Work], Any]:
    return lambda work: asyncio.run(work(RealDisk(path)))


def on_simulated_disk(capacity_bytes: int = 1 << 30) -> Callable[[Work], Any]:
    disk = SimDisk(DiskState(random.Random(1), no_faults(), capacity_bytes))
    return lambda work: run_virtually(lambda _: work(disk))


@pytest.fixture(params=["real", "simulated"])
def on_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Work], Any]:
    """Run a coroutine with an initially empty disk. Later runs share that disk."""
    return on_real_disk(tmp_path) if request.param == "real" else on_simulated_disk()


async def read_all(file: File) -> bytes:
    return await file.read(0, file.size + 10)


def test_appends_are_read_back_in_order(on_disk) -> None:
    """Covers several appends, several buffers, all buffer types and empty buffers."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        assert file.size == 0
        await file.append_synced([b"ab", bytearray(b"cd"), memoryview(b"xefx")[1:3], b""])
        await file.append_synced([])
        await file.append_synced([b"g" * 100_000])
        assert file.size == 100_006
        assert await read_all(file) == b"abcdef" + b"g" * 100_000
        assert file.read_now(4, 4) == b"efgg"
        file.close()

    on_disk(with_log_directory(work))


def test_append_now_is_all_or_nothing(on_disk) -> None:
    """The disk may accept or decline each `append_now`, interleaved with synced appends."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        model = b""
        for number in range(40):
            data = b"%d" % number * (1 + 997 * (number % 5))
            if file.append_now([b"<", data]):
                model += b"<" + data
            assert file.size == len(model)
            if number % 3 == 0:
                await file.append_synced([data])
                model += data
        assert await read_all(file) == model
        file.close()
        again = disk.open_append("log/1")
        assert await read_all(again) == model
        again.close()

    on_disk(with_log_directory(work))


def with_log_directory(work: Work) -> Work:
    async def with_directory(disk: Disk) -> Any:
        disk.make_directory("log")
        return await work(disk)

    return with_directory


def test_append_of_more_than_iov_max_buffers(on_disk) -> None:
    """The kernel accepts 1,024 buffers per call."""

    async def work(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        await file.append_synced([b"%04d" % n for n in range(3000)])
        data = await read_all(file)
        file.close()
        return data

    assert on_disk(with_log_directory(work)) == b"".join(b"%04d" % n for n in range(3000))


def test_punched_holes_read_as_zeros(on_disk) -> None:
    """The surrounding data and the file length are unchanged."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"a" * 300_000, b"b" * 300_000, b"c" * 300_000])
        if not await file.punch([(300_000, 300_000), (0, 10)]):
            pytest.skip("this file system makes no holes")
        assert await read_all(file) == (
            bytes(10) + b"a" * 299_990 + bytes(300_000) + b"c" * 300_000
        )
        await file.append_synced([b"d"])
        assert file.size == 900_001
        file.close()

    on_disk(with_log_directory(work))


def test_reads_stop_at_end_of_file(on_disk) -> None:
    """A read is short only at the end of the file, and empty beyond it."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"0123456789"])
        assert file.read_now(7, 100) == b"789"
        assert file.read_now(10, 5) == b""
        assert await file.read(7, 100) == b"789"
        assert await file.read(0, 0) == b""
        for _ in range(20):
            cached = file.read_cached(2, 3)
            assert cached is None or bytes(cached) == b"234"
        file.close()

    on_disk(with_log_directory(work))


def test_reopened_file_appends_after_existing_data(on_disk) -> None:

    async def write(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"first"])
        file.close()

    async def append_more(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        assert file.size == 5
        await file.append_synced([b"second"])
        data = await read_all(file)
        file.close()
        return data

    on_disk(with_log_directory(write))
    assert on_disk(append_more) == b"firstsecond"


def test_truncated_file_appends_at_new_end(on_disk) -> None:
    """Recovery truncates a torn tail and appends there."""

    async def work(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        await file.append_synced([b"good torn"])
        file.truncate(5)
        assert file.size == 5
        await file.append_synced([b"new"])
        data = await read_all(file)
        file.close()
        return data

    assert on_disk(with_log_directory(work)) == b"good new"


def test_directory_listing_is_sorted_and_not_recursive(on_disk) -> None:
    """A missing directory lists as empty."""

    async def work(disk: Disk) -> None:
        assert disk.list_directory("missing") == []
        disk.make_directory("log/deeper")
        disk.make_directory("log/deeper")
        for name in ("log/b", "log/a", "log/deeper/c"):
            disk.open_append(name).close()
        names = disk.list_directory("log")
        assert [name for name in names if name != "deeper"] == ["a", "b"]
        assert disk.list_directory("log/deeper") == ["c"]

    on_disk(with_log_directory(work))


def test_removed_files_are_gone(on_disk) -> None:
    """Removal is idempotent, and a new file with the same name is empty."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"old"])
        file.close()
        disk.remove("log/1")
        disk.remove("log/1")
        assert disk.list_directory("log") == []
        fresh = disk.open_append("log/1")
        assert fresh.size == 0
        fresh.close()

    on_disk(with_log_directory(work))


def test_small_files_are_replaced_without_leftovers(on_disk) -> None:
    """A missing file reads as None, and a replacement leaves no temporary file."""

    async def work(disk: Disk) -> None:
        assert disk.read_file("log/identity") is None
        for text in (b"one", b"", b"three"):
            disk.write_file("log/identity", text)
            assert disk.read_file("log/identity") == text
        assert disk.list_directory("log") == ["identity"]

    on_disk(with_log_directory(work))


@pytest.mark.parametrize("kind", ["real", "simulated"])
def test_full_disk_rejects_append_and_keeps_data(kind: str, tmp_path: Path) -> None:
    """The append raises ENOSPC, and truncating to the old end removes its remains."""

    async def work(disk: Disk) -> None:
        disk.make_directory("log")
        file = disk.open_append("log/1")
        await file.append_synced([b"kept"])
        with pytest.raises(OSError, match="space") as caught:
            await file.append_synced([bytes(8 << 20)])
        assert caught.value.errno == errno.ENOSPC
        assert file.size == 4
        file.truncate(4)
        assert await read_all(file) == b"kept"
        await file.append_synced([b" and more"])
        assert await read_all(file) == b"kept and more"
        file.close()

    if kind == "simulated":
        on_simulated_disk(4 << 20)(work)
        return
    with small_disk(tmp_path / "disk", 4) as path:
        on_real_disk(path)(work)


def test_replace_on_full_disk_keeps_old_file(tmp_path: Path) -> None:
    """On the real disk, no temporary file remains."""
    with small_disk(tmp_path / "disk", 4) as path:
        write_durably(path / "state", b"old")
        fill(path)
        with pytest.raises(OSError, match="space"):
            write_durably(path / "state", bytes(100_000))
        assert (path / "state").read_bytes() == b"old"
        assert sorted(entry.name for entry in path.iterdir()) == ["filler", "state"]


def test_close_releases_descriptor_after_pending_reads(tmp_path: Path) -> None:
    """A descriptor number is reused immediately, so a late read could hit another file."""

    async def work() -> None:
        disk = RealDisk(tmp_path)
        file = disk.open_append("1")
        await file.append_synced([b"x" * 1_000_000])
        reads = [asyncio.ensure_future(file.read(0, 1_000_000)) for _ in range(50)]
        await asyncio.sleep(0)
        file.close()
        others = [disk.open_append(f"other{n}") for n in range(20)]
        assert {bytes(data) for data in await asyncio.gather(*reads)} == {b"x" * 1_000_000}
        await asyncio.sleep(0)
        assert file._fd == -1
        for other in others:
            other.close()

    asyncio.run(work())


def test_zero_preallocation_only_for_small_appends(tmp_path: Path) -> None:
    """Preallocated zeros are never read, last for many appends, and end at truncate or close."""

    async def work() -> None:
        path, file = tmp_path / "1", RealDisk(tmp_path).open_append("1")
        for _ in range(3):  # As in a stream: large appends with small ones in between.
            await file.append_synced([b"l" * 100_000])
            await file.append_synced([b"s" * 100])
        assert path.stat().st_size == file.size == 300_300
        for _ in range(SMALL_COUNT):
            await file.append_synced([b"s" * 100])
        preallocated_size = path.stat().st_size
        assert preallocated_size > file.size
        for _ in range(20):
            await file.append_synced([b"t" * 100])
        assert path.stat().st_size == preallocated_size
        assert file.read_now(file.size - 100, 1000) == b"t" * 100
        assert file.read_cached(file.size, 10) in {b"", None}
        file.truncate(file.size)
        assert path.stat().st_size == file.size
        await file.append_synced([b"u" * 100])
        assert path.stat().st_size > file.size
        file.close()
        assert path.stat().st_size == file.size

    asyncio.run(work())


def test_invalid_append_raises_and_writer_survives(tmp_path: Path) -> None:
    """The writer thread must survive any error, because all later appends depend on it."""

    async def work() -> None:
        file = RealDisk(tmp_path).open_append("1")
        with pytest.raises(OSError, match="TypeError"):
            await file.append_synced(["no bytes"])  # type: ignore[list-item]
        await file.append_synced([b"bytes"])
        assert file.read_now(0, 9) == b"bytes"
        file.close()

    asyncio.run(work())


def test_power_loss_keeps_synced_data() -> None:
    """The simulated disk tears unsynced data only in ways that a real disk can."""
    for seed in range(200):
        disk_state = DiskState(random.Random(seed), no_faults())

        async def work(_: Any, disk_state: DiskState = disk_state) -> None:
            disk = SimDisk(disk_state)
            file = disk.open_append("log/1")
            await file.append_synced([b"s" * 2000])
            unsynced_append = asyncio.ensure_future(file.append_synced([b"u" * 3000]))
            await asyncio.sleep(0)
            disk.dead = True
            disk_state.crash()
            with pytest.raises(OSError, match="has exited"):
                await unsynced_append

        run_virtually(work)
        data = bytes(disk_state.files["log/1"])
        assert data[:2000] == b"s" * 2000
        assert set(data[2000:]) <= {0, ord("u")}


def is_in_page_cache(path: Path) -> bool:
    """Return True if a file's first page is in the page cache, without reading it."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    residency = ctypes.create_string_buffer(1)
    with path.open("rb") as file:
        size, fd = ctypes.c_size_t(mmap.PAGESIZE), file.fileno()
        address = libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, fd, ctypes.c_long(0))
        assert libc.mincore(ctypes.c_void_p(address), size, residency) == 0
        libc.munmap(ctypes.c_void_p(address), size)
    return bool(residency.raw[0] & 1)


def test_flush_and_evict_drops_page_containing_start_offset(tmp_path: Path) -> None:
    """A small record may lie entirely within that first page."""

    async def work() -> None:
        file = RealDisk(tmp_path).open_append("log")
        await file.append_synced([b"x" * 1000])
        assert is_in_page_cache(tmp_path / "log")
        file.flush_and_evict(500)
        assert not is_in_page_cache(tmp_path / "log")
        assert await read_all(file) == b"x" * 1000
        file.close()

    asyncio.run(work())


def test_removed_file_is_no_longer_at_its_path(on_disk: Callable[[Work], Any]) -> None:
    """An open handle to the file remains usable."""

    async def work(disk: Disk) -> tuple[bool, bool]:
        file = disk.open_append("a")
        await file.append_synced([b"x"])
        before = file.is_at_path()
        disk.remove("a")
        return before, file.is_at_path()

    assert on_disk(work) == (True, False)


def test_missing_directory_reports_no_free_space(tmp_path: Path) -> None:
    """Querying the free space does not raise."""
    (tmp_path / "disk").mkdir()
    disk = RealDisk(tmp_path / "disk")
    file = disk.open_append("a")
    (tmp_path / "disk").rename(tmp_path / "moved")
    assert (disk.free_bytes(), file.is_at_path()) == (0, False)
    file.close()


def test_threads_can_replace_one_file_concurrently(tmp_path: Path) -> None:
    """The result is one complete version, and no temporary file remains."""
    path = tmp_path / "state.json"
    versions = [bytes((number,)) * 5000 for number in range(100)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda data: write_durably(path, data), versions))
    assert path.read_bytes() in versions
    assert list(tmp_path.iterdir()) == [path]
