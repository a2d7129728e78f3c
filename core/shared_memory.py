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
from pathlib import Path

PREFIX = "ringstack-"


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

    def close(self, *, unused: bool) -> None:
        if unused:
            # On failure, the memory is freed when the last reader unmaps it.
            with contextlib.suppress(OSError):
                self._map.madvise(mmap.MADV_REMOVE)
        self._map.close()
        os.close(self._fd)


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
