"""Contract tests for the LMDB and in-memory indexes: an ordered map with commits."""

from __future__ import annotations

import itertools
import shutil
import struct
from pathlib import Path
from typing import Protocol

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from core.errors import Corrupt
from objectd.index import rows
from objectd.index.interface import FORMAT, Index
from objectd.index.lmdb import CLEAN, LAST_STATE, STARTS, LmdbIndex
from objectd.index.memory import MemoryIndex
from tests.support.small_disk import fill, small_disk

BRANCH_PAGE_FLAG = 1  # The flag of an LMDB branch page.


class IndexFactory(Protocol):
    """A factory that opens an index and simulates failures."""

    def open(self) -> Index: ...

    def crash(self, index: Index) -> Index:
        """Simulate a process crash and reopen the index."""
        ...

    def power_loss(self, index: Index) -> Index:
        """Simulate a power loss and reopen the index."""
        ...

    def close(self, index: Index) -> None: ...


class LmdbFactory:
    def __init__(self, path: Path) -> None:
        self.path = path

    def open(self) -> Index:
        return LmdbIndex(self.path)

    def crash(self, index: Index) -> Index:
        index.close(clean=False)
        return LmdbIndex(self.path)

    def power_loss(self, index: Index) -> Index:
        index.close(clean=False)
        (self.path / CLEAN).write_bytes(b"the kernel before")
        return LmdbIndex(self.path)

    def close(self, index: Index) -> None:
        index.close(clean=False)


class MemoryFactory:
    def open(self) -> Index:
        return MemoryIndex()

    def crash(self, index: Index) -> Index:
        assert isinstance(index, MemoryIndex)
        return index.crash()

    def power_loss(self, index: Index) -> Index:
        return MemoryIndex()

    def close(self, index: Index) -> None:
        index.close(clean=False)


_numbers = itertools.count()


@pytest.fixture(params=["lmdb", "memory"])
def maker(request: pytest.FixtureRequest, tmp_path: Path) -> IndexFactory:
    return (
        LmdbFactory(tmp_path / f"index{next(_numbers)}")
        if request.param == "lmdb"
        else MemoryFactory()
    )


@pytest.fixture
def index(maker: IndexFactory):
    opened_index = maker.open()
    yield opened_index
    opened_index.close(clean=False)


KEYS = [b"a", b"a\0", b"aa", b"ab", b"b", b"\xff", b"\xff\xff", b"x" * 511]


def test_absent_key_has_no_value(index: Index) -> None:
    """Deleting an absent key is not an error."""
    index.delete(b"nothing")
    assert index.get(b"nothing") is None
    assert list(index.scan(b"", b"\xff" * 512)) == []


def test_write_is_visible_immediately(index: Index) -> None:
    """Reads and scans see it before a commit. The last write wins, and values may be empty."""
    index.put(b"k", b"1")
    index.put(b"k", b"")
    assert index.get(b"k") == b""
    assert list(index.scan(b"k", b"l")) == [(b"k", b"")]
    index.delete(b"k")
    assert index.get(b"k") is None


def test_scans_use_byte_order_in_both_directions(index: Index) -> None:
    """The start is inclusive and the end is exclusive, in either direction."""
    for key in reversed(KEYS):
        index.put(key, key[::-1])
    sorted_keys = sorted(KEYS)
    for start, end in itertools.product([b"", *sorted_keys, b"zz"], [*sorted_keys, b"\xff" * 512]):
        expected = [(key, key[::-1]) for key in sorted_keys if start <= key < end]
        assert list(index.scan(start, end)) == expected
        assert list(index.scan(start, end, reverse=True)) == expected[::-1]


def test_long_keys_and_large_values_are_stored_intact(index: Index) -> None:
    """Keys may have up to 511 bytes, and values may exceed a page."""
    names = [rows.register_key(bytes(16), b"n" * size) for size in (439, 440, 441, 1088)]
    for name in names:
        index.put(name, name * 60)
    index.commit()
    assert [index.get(name) for name in names] == [name * 60 for name in names]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize("key", [b"", b"k" * 512])
def test_empty_or_overlong_key_is_rejected(index: Index, key: bytes) -> None:
    """Keys are never silently truncated."""
    with pytest.raises(Exception, match=r".+"):
        index.put(key, b"")


def test_crash_keeps_exactly_the_committed_state(maker: IndexFactory) -> None:
    """A commit is atomic, and later puts and deletes are lost."""
    index = maker.open()
    index.put(b"kept", b"1")
    index.put(b"deleted later", b"1")
    index.commit()
    index.put(b"lost", b"1")
    index.delete(b"deleted later")
    index.put(b"kept", b"2")
    index = maker.crash(index)
    assert list(index.scan(b"", b"\xff")) == [(b"deleted later", b"1"), (b"kept", b"1")]
    maker.close(index)


def test_close_does_not_commit(maker: IndexFactory) -> None:
    """Uncommitted changes may be half of an update."""
    index = maker.open()
    index.put(b"half", b"1")
    assert maker.crash(index).get(b"half") is None


def test_an_unsynced_index_is_not_trusted_after_a_power_loss(maker: IndexFactory) -> None:
    """The index reopens empty and is rebuilt from the log."""
    index = maker.open()
    index.put(b"k", b"1")
    index.commit()
    index = maker.power_loss(index)
    assert index.get(b"k") is None
    maker.close(index)


steps = st.lists(
    st.one_of(
        st.tuples(st.just("put"), st.sampled_from(KEYS), st.binary(max_size=4)),
        st.tuples(st.just("delete"), st.sampled_from(KEYS), st.just(b"")),
        st.tuples(st.sampled_from(["commit", "crash"]), st.just(b""), st.just(b"")),
    ),
    max_size=30,
)


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps)
def test_index_matches_dict_model(maker: IndexFactory, history) -> None:
    """Covers puts, deletes, commits and crashes in any order."""
    index = maker.open()
    for key in KEYS:
        index.delete(key)
    index.commit()
    current: dict[bytes, bytes] = {}
    committed: dict[bytes, bytes] = {}
    for operation, key, value in history:
        if operation == "put":
            index.put(key, value)
            current[key] = value
        elif operation == "delete":
            index.delete(key)
            current.pop(key, None)
        elif operation == "commit":
            index.commit()
            committed = dict(current)
        else:
            index = maker.crash(index)
            current = dict(committed)
        assert list(index.scan(b"", b"\xff" * 3)) == sorted(
            item for item in current.items() if item[0] < b"\xff" * 3
        )
    maker.close(index)


def write_until_full(index: Index) -> dict[bytes, bytes]:
    """Commit growing states until the disk is full, and return the last committed one."""
    committed: dict[bytes, bytes] = {}
    for number in range(1000):
        current = dict(committed)
        for key in range(40):
            current[b"%d %d" % (number, key)] = bytes(3000)
            index.put(b"%d %d" % (number, key), bytes(3000))
        try:
            index.commit()
        except OSError:
            return committed
        committed = current
        if isinstance(index, MemoryIndex) and number == 20:
            index.full = True
    raise AssertionError("the disk never got full")


def check_after_full(index: Index, committed: dict[bytes, bytes]) -> None:
    """Check that the index holds exactly the committed state and is still usable."""
    assert list(index.scan(b"", b"\xff")) == sorted(committed.items())
    index.put(b"small", b"1")
    assert index.get(b"small") == b"1"


def test_commit_on_full_disk_rolls_back(tmp_path: Path) -> None:
    """Both indexes return to their last commit and remain usable."""
    memory = MemoryIndex()
    check_after_full(memory, write_until_full(memory))
    with small_disk(tmp_path / "disk", 6) as disk:
        index = LmdbIndex(disk / "index")
        committed = write_until_full(index)
        check_after_full(index, committed)
        index.close(clean=True)
        reopened = LmdbIndex(disk / "index")
        assert list(reopened.scan(b"", b"\xff")) == sorted(committed.items())
        reopened.close(clean=False)


def test_index_of_other_format_is_rebuilt(tmp_path: Path) -> None:
    """Its rows would be misread, even after a clean close."""
    index = LmdbIndex(tmp_path / "index")
    index.put(b"k", b"1")
    index.commit()
    index.close(clean=True)
    marker = tmp_path / "index" / CLEAN
    assert marker.read_bytes() == b"clean %d" % FORMAT
    marker.write_bytes(b"clean %d" % (FORMAT - 1))
    index = LmdbIndex(tmp_path / "index")
    assert index.get(b"k") is None
    index.close(clean=False)


def test_an_index_opens_on_a_full_disk(tmp_path: Path) -> None:
    """The marker cannot be written, so the index is used now but not trusted later."""
    with small_disk(tmp_path / "disk", 6) as disk:
        index = LmdbIndex(disk / "index")
        index.put(b"k", b"1")
        index.commit()
        index.close(clean=True)
        filler = fill(disk)
        index = LmdbIndex(disk / "index")
        assert index.get(b"k") == b"1"
        index.close(clean=False)
        filler.unlink()
        index = LmdbIndex(disk / "index")
        assert index.get(b"k") is None
        index.close(clean=False)


def test_distrusted_index_is_rebuilt(maker: IndexFactory) -> None:
    """The next process discards the committed data, even after a clean stop."""
    index = maker.open()
    index.put(b"k", b"v")
    index.commit()
    index.distrust()
    assert index.get(b"k") == b"v"
    index = maker.crash(index)
    assert index.get(b"k") is None
    index.put(b"k", b"w")
    index.commit()
    index = maker.crash(index)
    assert index.get(b"k") == b"w"
    maker.close(index)


def test_index_that_crashes_processes_is_rebuilt(tmp_path: Path) -> None:
    """For example, reading past the end of a truncated file raises a signal, not an error."""
    path = tmp_path / "index"

    def reopen() -> tuple[bytes | None, bool]:
        index = LmdbIndex(path)
        value, counted = index.get(b"k"), (path / STARTS).exists()
        index.put(b"k", b"1")
        index.commit()
        index.close(clean=True)
        return value, counted

    assert reopen() == (None, True)
    assert not (path / STARTS).exists()
    for starts, value in ((2, b"1"), (3, None), (0, b"1")):
        (path / STARTS).write_text(str(starts))
        assert reopen() == (value, True)


@pytest.mark.parametrize("reverse", [True, False])
def test_corrupt_page_pointer_is_detected(tmp_path: Path, reverse: bool) -> None:
    """Each row is intact, but a scan would return some rows twice and skip others."""
    index = LmdbIndex(tmp_path / "index")
    for number in range(3000):
        index.put(b"%05d" % number, bytes(100))
    index.commit()
    index.close(clean=True)
    file = tmp_path / "index" / "data.mdb"
    data = bytearray(file.read_bytes())
    for page in range(0, len(data), 4096):
        flags, lower = struct.unpack_from("<HH", data, page + 10)
        # A node's first bytes are its child's page number.
        if flags == BRANCH_PAGE_FLAG and lower > 16 + 8:
            second, third = struct.unpack_from("<HH", data, page + 16 + 2)
            data[page + second : page + second + 2] = data[page + third : page + third + 2]
    file.write_bytes(data)
    index = LmdbIndex(tmp_path / "index")
    with pytest.raises(Corrupt):
        list(index.scan(b"0", b"9", reverse=reverse))
    index.close(clean=False)


def test_a_copy_of_an_open_index_is_not_trusted(tmp_path: Path) -> None:
    """Pages may change during a copy, so the copy is rebuilt but the original is not."""
    index = LmdbIndex(tmp_path / "index")
    index.put(b"k", b"1")
    index.commit()
    shutil.copytree(tmp_path / "index", tmp_path / "copy")
    index.close(clean=False)
    copied, original = LmdbIndex(tmp_path / "copy"), LmdbIndex(tmp_path / "index")
    assert (copied.get(b"k"), original.get(b"k")) == (None, b"1")
    for opened_index in (copied, original):
        opened_index.close(clean=False)


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("names", [("data.mdb",), ("data.mdb", CLEAN, LAST_STATE)])
def test_copy_restored_over_index_is_not_trusted(
    tmp_path: Path, names: tuple[str, ...], clean: bool
) -> None:
    """The copy was taken during writes. Boot, directory and file are otherwise the same."""
    path = tmp_path / "index"
    index = LmdbIndex(path)
    index.put(b"k", b"1")
    index.commit()
    copy = {name: (path / name).read_bytes() for name in names}
    changed_ns = (path / "data.mdb").stat().st_ctime_ns
    index.put(b"k", b"2")
    index.commit()
    index.close(clean=clean)
    last_ns = (path / "data.mdb").stat().st_ctime_ns
    # The ctime clock advances in coarse steps.
    while (path / "data.mdb").stat().st_ctime_ns in {changed_ns, last_ns}:
        for name, data in copy.items():
            (path / name).write_bytes(data)
    index = LmdbIndex(path)
    assert index.get(b"k") is None
    index.close(clean=False)
