"""Tests that shared memory can be opened with its handle but not with a guessed one."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.shared_memory import RealSharedMemory, open_memory

SIZE = 1 << 20


def test_written_data_is_visible_through_the_handle() -> None:
    """Later writes are visible too.

    The memory cannot shrink, and it persists while a reader has it open.
    """
    memory = RealSharedMemory(SIZE, "0123abcd")
    memory.put(b"first")
    view = open_memory(memory.handle)
    assert view is not None
    assert len(view) == SIZE
    assert bytes(view[:5]) == b"first"
    memory.put(b"again")
    assert bytes(view[:5]) == b"again"
    with pytest.raises(TypeError):
        view[0] = 1
    fd = int(memory.handle.split("/")[1])
    with pytest.raises(PermissionError):
        os.ftruncate(fd, 0)
    memory.close(unused=False)
    assert bytes(view[:5]) == b"again"


def test_unused_memory_is_freed_immediately() -> None:
    """A process that still has the memory open then reads zeros."""
    memory = RealSharedMemory(SIZE, "0123abcd")
    memory.put(bytes(range(1, 256)) * 4000)
    view = open_memory(memory.handle)
    assert view is not None
    duplicate_fd = os.dup(int(memory.handle.split("/")[1]))
    assert os.fstat(duplicate_fd).st_blocks > 0
    memory.close(unused=True)
    assert os.fstat(duplicate_fd).st_blocks == 0
    os.close(duplicate_fd)
    assert bytes(view) == bytes(SIZE)


def test_only_the_matching_memory_file_is_opened(tmp_path: Path) -> None:
    """A reused descriptor number, a wrong token and an ordinary file are all rejected."""
    memory = RealSharedMemory(SIZE, "0123abcd")
    process, fd, token = memory.handle.split("/")
    with (tmp_path / "secret").open("wb+") as file:
        assert open_memory(f"{process}/{file.fileno()}/{token}") is None
    assert open_memory(f"{process}/{fd}/{token[::-1]}x") is None
    memory.close(unused=True)
    assert open_memory(memory.handle) is None


@given(st.text(max_size=40) | st.from_regex(r"[0-9/]{1,12}", fullmatch=True))
def test_invalid_handle_opens_nothing(handle: str) -> None:
    assert open_memory(handle) is None
