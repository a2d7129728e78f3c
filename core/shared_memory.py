"""Shared memory between local processes, using memfd_create(2) and /proc.

A handle consists of the PID, the descriptor number and a random token. A reader verifies that it
opened exactly that file and that the file is sealed against shrinking. Handles from another machine
or user cannot be opened.
"""

from __future__ import annotations

import contextlib
import fcntl
import mmap
import os
import platform
import struct
import sys
import weakref
from pathlib import Path

from core import syscalls

PREFIX = "ringstack-"
WORD_BYTES = 8
# A `struct flock` for the whole file, and the first field of the reply if no process locks it.
_LOCK_QUERY = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 0, 0, 0)
_UNLOCKED = struct.pack("h", fcntl.F_UNLCK)
# Python has no memory barriers. Counters need atomic aligned 64-bit accesses, and stores and loads
# that each stay in program order. x86-64 guarantees both.
HAS_ORDERED_MEMORY = platform.machine() == "x86_64" and sys.maxsize > 1 << 32


class RealSharedMemory:
    """Shared memory owned by this process. `token` must be an unguessable lower-case hex string."""

    def __init__(self, size: int, token: str) -> None:
        """Allocate `size` bytes, or raise OSError."""
        flags = syscalls.MFD_CLOEXEC | syscalls.MFD_ALLOW_SEALING
        self._fd = syscalls.memfd_create(PREFIX + token, flags)
        try:
            os.ftruncate(self._fd, size)
            fcntl.fcntl(
                self._fd, syscalls.F_ADD_SEALS, syscalls.F_SEAL_SHRINK | syscalls.F_SEAL_SEAL
            )
            self._map = mmap.mmap(self._fd, size)
        except OSError:
            os.close(self._fd)
            raise
        self.handle = f"{os.getpid()}/{self._fd}/{token}"

    def put(self, data: bytes | memoryview) -> None:
        self._map[: len(data)] = data

    def lock(self) -> None:
        """Lock the memory's file until it is closed or the process ends. May raise OSError."""
        fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def view(self) -> memoryview:
        """Return a writable view, which must be released before `close`."""
        return memoryview(self._map)

    def close(self, *, unused: bool) -> None:
        if unused:
            # On failure, the memory is freed when the last reader unmaps it.
            with contextlib.suppress(OSError):
                self._map.madvise(mmap.MADV_REMOVE)
        self._map.close()
        os.close(self._fd)


class RealSharedCounters:
    """A table of 64-bit counters, on whose file this process holds a POSIX lock.

    The kernel drops that lock when the process ends, before it releases any flock(2) lock. Unlike a
    robust mutex, the lock does not depend on the memory of the dying process, which the kernel may
    reap first.
    """

    owner = 1

    def __init__(self, count: int, token: str) -> None:
        """Allocate `count` words, or raise OSError."""
        self._memory = RealSharedMemory(count * WORD_BYTES, token)
        try:
            self._memory.lock()
        except OSError:
            self._memory.close(unused=True)
            raise
        self.handle = self._memory.handle
        self._words = self._memory.view().cast("Q")
        self._words[0] = self.owner

    def increment(self, word: int) -> None:
        self._words[word] += 1

    def close(self) -> None:
        self._words[0] = 0
        self._words.release()
        # Freeing the pages would reset the counters under a reader that has just checked word 0.
        self._memory.close(unused=False)


class RealCounterView:
    """Another process's table of counters. Dropping the last reference releases it."""

    def __init__(self, fd: int, memory: memoryview) -> None:
        self._fd = fd
        self.words = memory.cast("Q")
        weakref.finalize(self, os.close, fd)

    def is_owner_alive(self) -> bool:
        return fcntl.fcntl(self._fd, syscalls.F_OFD_GETLK, _LOCK_QUERY)[:2] != _UNLOCKED


def open_counters(handle: str) -> RealCounterView | None:
    """Map another process's table of counters, or return None if it is inaccessible."""
    mapped = _map(handle)
    return None if mapped is None else RealCounterView(*mapped)


def open_memory(handle: str) -> memoryview | None:
    """Map another process's shared memory read-only, or return None if inaccessible."""
    mapped = _map(handle)
    if mapped is None:
        return None
    os.close(mapped[0])
    return mapped[1]


def _map(handle: str) -> tuple[int, memoryview] | None:
    """Return a descriptor, which the caller must close, and a read-only view of shared memory."""
    pid, _, rest = handle.partition("/")
    number, _, token = rest.partition("/")
    if not (pid.isdecimal() and number.isdecimal()):
        return None
    try:
        fd = os.open(
            f"/proc/{int(pid)}/fd/{int(number)}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
        )
    except OSError:
        return None
    with contextlib.suppress(OSError, ValueError):
        target = Path(f"/proc/self/fd/{fd}").readlink()
        if (
            target == Path(f"/memfd:{PREFIX}{token} (deleted)")
            and fcntl.fcntl(fd, syscalls.F_GET_SEALS) & syscalls.F_SEAL_SHRINK
        ):
            return fd, memoryview(mmap.mmap(fd, 0, prot=mmap.PROT_READ))
    os.close(fd)
    return None
