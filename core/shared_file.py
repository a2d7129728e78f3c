"""Reads from the page cache, and the implementation of `core.env.SharedFile`."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

from core.fault_injection import FAULTS
from core.syscalls import read_nowait

LOADS_MAX = 8


def fill_cached(fd: int, path: str, offset: int, target: bytearray | memoryview) -> bool:
    """Fill `target` if the whole range is in the page cache, and return True if so.

    Raises:
        OSError: The read failed.
    """
    if FAULTS is not None and FAULTS.disk(path) is not None:
        return False
    try:
        return read_nowait(fd, target, offset) == len(target)
    except BlockingIOError:
        return False
    except OSError as error:
        # The file system lacks NOWAIT, so fall back to a thread.
        if error.errno == errno.EOPNOTSUPP:
            return False
        raise


class Loader:
    """Threads that read other processes' files from the disk.

    They are separate from the threads of `Env.offload`, which a hung disk must not occupy.
    """

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(LOADS_MAX, thread_name_prefix="load")
        self._free = threading.Semaphore(LOADS_MAX)

    async def open(self, path: str) -> RealSharedFile | None:
        """Open a file for reading, or return None if that fails or all threads are busy."""
        if not self._free.acquire(blocking=False):
            return None
        # If the caller is cancelled, the unused file closes itself.
        return await asyncio.shield(
            asyncio.get_running_loop().run_in_executor(self._pool, self._open, path)
        )

    def _open(self, path: str) -> RealSharedFile | None:
        try:
            return RealSharedFile(path, self)
        except OSError:
            return None
        finally:
            self._free.release()

    def close_later(self, fd: int) -> None:
        """Close a descriptor in a thread, because the last close of a deleted file frees it."""
        self._pool.submit(os.close, fd)

    async def load(self, fd: int, offset: int, target: bytearray) -> bool:
        """Fill `target`, or return False if the read fails or all threads are busy."""
        if not self._free.acquire(blocking=False):
            return False
        try:
            own_fd = os.dup(fd)  # The caller may close `fd` while the thread reads.
        except OSError:
            self._free.release()
            return False
        loop = asyncio.get_running_loop()
        # Cancelling the job before it starts would leak the descriptor.
        return await asyncio.shield(
            loop.run_in_executor(self._pool, self._read_and_close, own_fd, offset, target)
        )

    def _read_and_close(self, fd: int, offset: int, target: bytearray) -> bool:
        try:
            return os.preadv(fd, (target,), offset) == len(target)
        except OSError:
            return False
        finally:
            os.close(fd)
            self._free.release()


class RealSharedFile:
    """Another process's file, opened for reading."""

    def __init__(self, path: str, loader: Loader) -> None:
        self._path = path
        self._loader = loader
        self._fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        self._finalizer = weakref.finalize(self, os.close, self._fd)

    @property
    def removed(self) -> bool:
        try:
            return os.fstat(self._fd).st_nlink == 0
        except OSError:  # The file system has been shut down.
            return True

    def fill(self, offset: int, target: bytearray | memoryview) -> bool:
        try:
            return fill_cached(self._fd, self._path, offset, target)
        except OSError:
            return False

    async def load(self, offset: int, target: bytearray) -> bool:
        if FAULTS is not None and FAULTS.disk(self._path) is not None:
            return False
        return await self._loader.load(self._fd, offset, target)

    def close(self) -> None:
        if self._finalizer.detach():
            self._loader.close_later(self._fd)
