"""Shared memory between local processes, using memfd_create(2) and /proc.

A handle consists of the PID, the descriptor number and a random token. A reader verifies that it
opened exactly that file and that the file is sealed against shrinking. Handles from another machine
or user cannot be opened.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import mmap
import os
import platform
import sys
from pathlib import Path

from core.limits import RESERVED_WORDS

PREFIX = "ringstack-"
WORD_BYTES = 8
PTHREAD_PROCESS_SHARED = PTHREAD_MUTEX_ROBUST = 1
# Python has no memory barriers. Counters need atomic aligned 64-bit accesses, and stores and loads
# that each stay in program order. x86-64 guarantees both.
HAS_ORDERED_MEMORY = platform.machine() == "x86_64" and sys.maxsize > 1 << 32


class RealSharedMemory:
    """Shared memory owned by this process. `token` must be an unguessable lower-case hex string."""

    def __init__(self, size: int, token: str) -> None:
        """Allocate `size` bytes, or raise OSError."""
        flags = os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING
        self._fd = os.memfd_create(PREFIX + token, flags)
        try:
            os.ftruncate(self._fd, size)
            fcntl.fcntl(self._fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_SEAL)
            self._map = mmap.mmap(self._fd, size)
        except OSError:
            os.close(self._fd)
            raise
        self.handle = f"{os.getpid()}/{self._fd}/{token}"

    def put(self, data: bytes | memoryview) -> None:
        self._map[: len(data)] = data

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
    """A table of 64-bit counters that starts with a robust mutex, which the creating thread holds.

    Word 0 holds the thread ID of the mutex's owner. When the owner dies, even by SIGKILL, the
    kernel overwrites that ID before it closes the process's files. See set_robust_list(2).
    """

    def __init__(self, count: int, token: str) -> None:
        """Allocate `count` words, or raise OSError."""
        self._memory = RealSharedMemory(count * WORD_BYTES, token)
        self.handle = self._memory.handle
        self._words = self._memory.view().cast("Q")
        self._mutex = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(self._words)))
        self._libc = libc = ctypes.CDLL(None)
        attributes = (ctypes.c_uint64 * RESERVED_WORDS)()
        error = (
            libc.pthread_mutexattr_init(attributes)
            or libc.pthread_mutexattr_setpshared(attributes, PTHREAD_PROCESS_SHARED)
            or libc.pthread_mutexattr_setrobust(attributes, PTHREAD_MUTEX_ROBUST)
            or libc.pthread_mutex_init(self._mutex, attributes)
            or libc.pthread_mutex_lock(self._mutex)
        )
        if error:
            self._release()
            raise OSError(error, os.strerror(error))
        self.owner = self._words[0]
        _LOCKED.add(self)

    def increment(self, word: int) -> None:
        self._words[word] += 1

    def close(self) -> None:
        if self._libc.pthread_mutex_unlock(self._mutex):
            self._words[0] = 0  # Another thread owns the mutex, so the memory must stay mapped.
            return
        _LOCKED.discard(self)
        self._release()

    def _release(self) -> None:
        self._words.release()
        # Freeing the pages would reset the counters under a reader that has just checked word 0.
        self._memory.close(unused=False)


# The C library and the kernel keep pointers to a locked mutex, so its memory must not be collected.
_LOCKED: set[RealSharedCounters] = set()


def open_memory(handle: str) -> memoryview | None:
    """Map another process's shared memory read-only, or return None if inaccessible."""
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
    try:
        target = Path(f"/proc/self/fd/{fd}").readlink()
        if target != Path(f"/memfd:{PREFIX}{token} (deleted)"):
            return None
        if not fcntl.fcntl(fd, fcntl.F_GET_SEALS) & fcntl.F_SEAL_SHRINK:
            return None
        return memoryview(mmap.mmap(fd, 0, prot=mmap.PROT_READ))
    except (OSError, ValueError):
        return None
    finally:
        os.close(fd)
