"""The real disk and the simulated one keep the same promises."""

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
from sim.faults import quiet
from tests.support.small_disk import fill, small_disk
from tests.support.virtual_time import run as run_virtually

Work = Callable[[Disk], Coroutine[Any, Any, Any]]


def on_real_disk(path: Path) -> Callable[[Work], Any]:
    return lambda work: asyncio.run(work(RealDisk(path)))


def on_simulated_disk(capacity_bytes: int = 1 << 30) -> Callable[[Work], Any]:
    disk = SimDisk(DiskState(random.Random(1), quiet(), capacity_bytes))
    return lambda work: run_virtually(lambda _: work(disk))


@pytest.fixture(params=["real", "simulated"])
def on_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Work], Any]:
    """Runs a coroutine with a fresh, empty disk; later runs see the same disk."""
    return on_real_disk(tmp_path) if request.param == "real" else on_simulated_disk()


async def whole(file: File) -> bytes:
    return await file.read(0, file.size + 10)


def test_appends_come_back_in_order(on_disk) -> None:
    """Several buffers in one append, several appends; any kind of buffer; empty ones too."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        assert file.size == 0
        await file.append_synced([b"ab", bytearray(b"cd"), memoryview(b"xefx")[1:3], b""])
        await file.append_synced([])
        await file.append_synced([b"g" * 100_000])
        assert file.size == 100_006
        assert await whole(file) == b"abcdef" + b"g" * 100_000
        assert file.read_now(4, 4) == b"efgg"
        file.close()

    on_disk(prepared(work))


def test_an_append_at_once_is_made_in_full_or_not_at_all(on_disk) -> None:
    """Whether it suits the disk or not, between appends that are waited for."""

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
        assert await whole(file) == model
        file.close()
        again = disk.open_append("log/1")
        assert await whole(again) == model
        again.close()

    on_disk(prepared(work))


def prepared(work: Work) -> Work:
    async def with_directory(disk: Disk) -> Any:
        disk.make_directory("log")
        return await work(disk)

    return with_directory


def test_more_buffers_than_one_call_takes_are_all_written(on_disk) -> None:
    """The kernel takes 1,024 buffers at a time."""

    async def work(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        await file.append_synced([b"%04d" % n for n in range(3000)])
        data = await whole(file)
        file.close()
        return data

    assert on_disk(prepared(work)) == b"".join(b"%04d" % n for n in range(3000))


def test_holes_are_zeros_that_take_no_space(on_disk) -> None:
    """What lies around them stays, and so does the length."""

    async def work(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"a" * 300_000, b"b" * 300_000, b"c" * 300_000])
        if not await file.punch([(300_000, 300_000), (0, 10)]):
            pytest.skip("this file system makes no holes")
        assert await whole(file) == (bytes(10) + b"a" * 299_990 + bytes(300_000) + b"c" * 300_000)
        await file.append_synced([b"d"])
        assert file.size == 900_001
        file.close()

    on_disk(prepared(work))


def test_reads_stop_at_the_end(on_disk) -> None:
    """Shorter only at the end of the file; empty beyond it."""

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

    on_disk(prepared(work))


def test_a_file_is_found_again_with_its_size(on_disk) -> None:
    """Opening an existing file appends behind what it has."""

    async def write(disk: Disk) -> None:
        file = disk.open_append("log/1")
        await file.append_synced([b"first"])
        file.close()

    async def go_on(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        assert file.size == 5
        await file.append_synced([b"second"])
        data = await whole(file)
        file.close()
        return data

    on_disk(prepared(write))
    assert on_disk(go_on) == b"firstsecond"


def test_a_truncated_file_goes_on_at_its_new_end(on_disk) -> None:
    """Recovery cuts a torn tail and appends there."""

    async def work(disk: Disk) -> bytes:
        file = disk.open_append("log/1")
        await file.append_synced([b"good torn"])
        file.truncate(5)
        assert file.size == 5
        await file.append_synced([b"new"])
        data = await whole(file)
        file.close()
        return data

    assert on_disk(prepared(work)) == b"good new"


def test_directories_list_their_own_entries_in_order(on_disk) -> None:
    """Sorted; a missing directory is empty; what lies deeper is not listed."""

    async def work(disk: Disk) -> None:
        assert disk.list_directory("missing") == []
        disk.make_directory("log/deeper")
        disk.make_directory("log/deeper")
        for name in ("log/b", "log/a", "log/deeper/c"):
            disk.open_append(name).close()
        names = disk.list_directory("log")
        assert [name for name in names if name != "deeper"] == ["a", "b"]
        assert disk.list_directory("log/deeper") == ["c"]

    on_disk(prepared(work))


def test_removed_files_are_gone(on_disk) -> None:
    """Removing twice is fine; a new file of the name is empty."""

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

    on_disk(prepared(work))


def test_small_files_are_replaced_whole(on_disk) -> None:
    """Missing is None; a replacement is complete; nothing else appears beside it."""

    async def work(disk: Disk) -> None:
        assert disk.read_file("log/identity") is None
        for text in (b"one", b"", b"three"):
            disk.write_file("log/identity", text)
            assert disk.read_file("log/identity") == text
        assert disk.list_directory("log") == ["identity"]

    on_disk(prepared(work))


@pytest.mark.parametrize("kind", ["real", "simulated"])
def test_a_full_disk_refuses_and_keeps_what_it_has(kind: str, tmp_path: Path) -> None:
    """ENOSPC; after a truncate to the old end nothing of the refused write is left."""

    async def work(disk: Disk) -> None:
        disk.make_directory("log")
        file = disk.open_append("log/1")
        await file.append_synced([b"kept"])
        with pytest.raises(OSError, match="space") as caught:
            await file.append_synced([bytes(8 << 20)])
        assert caught.value.errno == errno.ENOSPC
        assert file.size == 4
        file.truncate(4)
        assert await whole(file) == b"kept"
        await file.append_synced([b" and more"])
        assert await whole(file) == b"kept and more"
        file.close()

    if kind == "simulated":
        on_simulated_disk(4 << 20)(work)
        return
    with small_disk(tmp_path / "disk", 4) as path:
        on_real_disk(path)(work)


def test_a_replacement_without_room_leaves_the_old_file(tmp_path: Path) -> None:
    """The real disk: no temporary file stays behind."""
    with small_disk(tmp_path / "disk", 4) as path:
        write_durably(path / "state", b"old")
        fill(path)
        with pytest.raises(OSError, match="space"):
            write_durably(path / "state", bytes(100_000))
        assert (path / "state").read_bytes() == b"old"
        assert sorted(one.name for one in path.iterdir()) == ["filler", "state"]


def test_a_file_closed_during_reads_gives_its_descriptor_back_after_them(tmp_path: Path) -> None:
    """A descriptor's number may be used again at once; a late read must not meet another file."""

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


def test_zeros_lie_ahead_of_small_pieces_only(tmp_path: Path) -> None:
    """They are no part of the file, are written once for many pieces, and go when it is cut or closed."""

    async def work() -> None:
        path, file = tmp_path / "1", RealDisk(tmp_path).open_append("1")
        for _ in range(3):  # as a stream does: large pieces, and small ones between them
            await file.append_synced([b"l" * 100_000])
            await file.append_synced([b"s" * 100])
        assert path.stat().st_size == file.size == 300_300
        for _ in range(SMALL_COUNT):
            await file.append_synced([b"s" * 100])
        ahead = path.stat().st_size
        assert ahead > file.size
        for _ in range(20):
            await file.append_synced([b"t" * 100])
        assert path.stat().st_size == ahead
        assert file.read_now(file.size - 100, 1000) == b"t" * 100
        assert file.read_cached(file.size, 10) in {b"", None}
        file.truncate(file.size)
        assert path.stat().st_size == file.size
        await file.append_synced([b"u" * 100])
        assert path.stat().st_size > file.size
        file.close()
        assert path.stat().st_size == file.size

    asyncio.run(work())


def test_an_append_that_makes_no_sense_is_answered_too(tmp_path: Path) -> None:
    """The thread that writes must outlive any mistake: everybody after it waits for it."""

    async def work() -> None:
        file = RealDisk(tmp_path).open_append("1")
        with pytest.raises(OSError, match="TypeError"):
            await file.append_synced(["no bytes"])  # type: ignore[list-item]
        await file.append_synced([b"bytes"])
        assert file.read_now(0, 9) == b"bytes"
        file.close()

    asyncio.run(work())


def test_a_power_loss_keeps_what_was_synced() -> None:
    """The simulated disk tears what was not, within what a real one may do."""
    for seed in range(200):
        platter = DiskState(random.Random(seed), quiet())

        async def work(_: Any, platter: DiskState = platter) -> None:
            disk = SimDisk(platter)
            file = disk.open_append("log/1")
            await file.append_synced([b"s" * 2000])
            late = asyncio.ensure_future(file.append_synced([b"u" * 3000]))
            await asyncio.sleep(0)
            disk.dead = True
            platter.crash()
            with pytest.raises(OSError, match="gone"):
                await late

        run_virtually(work)
        data = bytes(platter.files["log/1"])
        assert data[:2000] == b"s" * 2000
        assert set(data[2000:]) <= {0, ord("u")}


def in_memory(path: Path) -> bool:
    """Whether the kernel has the first page of a file in memory; to read it would bring it there."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    told = ctypes.create_string_buffer(1)
    with path.open("rb") as file:
        size, fd = ctypes.c_size_t(mmap.PAGESIZE), file.fileno()
        where = libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, fd, ctypes.c_long(0))
        assert libc.mincore(ctypes.c_void_p(where), size, told) == 0
        libc.munmap(ctypes.c_void_p(where), size)
    return bool(told.raw[0] & 1)


def test_what_is_settled_is_read_from_the_disk_from_its_first_byte_on(tmp_path: Path) -> None:
    """The page in which it begins is forgotten as well: a small record may lie in that one alone."""

    async def work() -> None:
        file = RealDisk(tmp_path).open_append("log")
        await file.append_synced([b"x" * 1000])
        assert in_memory(tmp_path / "log")
        file.settle(500)
        assert not in_memory(tmp_path / "log")
        assert await whole(file) == b"x" * 1000
        file.close()

    asyncio.run(work())


def test_a_removed_file_has_no_name(on_disk: Callable[[Work], Any]) -> None:
    """Though whoever has it open can go on."""

    async def work(disk: Disk) -> tuple[bool, bool]:
        file = disk.open_append("a")
        await file.append_synced([b"x"])
        before = file.named()
        disk.remove("a")
        return before, file.named()

    assert on_disk(work) == (True, False)


def test_a_directory_that_has_gone_has_no_room(tmp_path: Path) -> None:
    """Nor is it an error to ask."""
    (tmp_path / "disk").mkdir()
    disk = RealDisk(tmp_path / "disk")
    file = disk.open_append("a")
    (tmp_path / "disk").rename(tmp_path / "moved")
    assert (disk.free_bytes(), file.named()) == (0, False)
    file.close()


def test_threads_may_replace_one_file_at_the_same_time(tmp_path: Path) -> None:
    """Each version is whole, and nothing is left behind."""
    path = tmp_path / "state.json"
    versions = [bytes((number,)) * 5000 for number in range(100)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda data: write_durably(path, data), versions))
    assert path.read_bytes() in versions
    assert list(tmp_path.iterdir()) == [path]
