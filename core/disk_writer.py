"""Vectored writes and the per-device sync thread that `core.real` uses."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import queue
import threading
import time
from collections.abc import Callable, Collection, Sequence
from itertools import groupby

from core.env import Buffer

IOV_MAX = 1024
# Writes of at least this size are not kept in the page cache.
STREAMING_BYTES_MIN = 1024 * 1024
FAST_WRITE_S = 0.001  # The longest sync that may block the event loop.
STALLED_S = 0.05


class _Streaming:
    """The flag for uncached writes (RWF_DONTCACHE, Linux 6.14), or 0 if it is unsupported.

    Without the flag, filling new page cache pages took three quarters of the cost of storing large
    objects. With it, the kernel releases and reuses the pages immediately, which doubles the speed.
    """

    flag = 0x80  # RWF_DONTCACHE, or 0 after the kernel or file system has rejected it.


def write_all(
    fd: int, buffers: Sequence[Buffer], offset: int, cached: Collection[int] = ()
) -> None:
    """Write all buffers at `offset` in as few system calls as possible.

    A large write bypasses the page cache, except for the buffers at the indexes in `cached`.
    """
    large = sum(map(len, buffers)) >= STREAMING_BYTES_MIN
    if not (large and cached):
        _write_run(fd, buffers, offset, large=large)
        return
    for is_cached, indexes in groupby(range(len(buffers)), cached.__contains__):
        run = [buffers[index] for index in indexes]
        _write_run(fd, run, offset, large=not is_cached)
        offset += sum(map(len, run))


def _write_run(fd: int, buffers: Sequence[Buffer], offset: int, *, large: bool) -> None:
    left = sum(map(len, buffers))
    while left:
        written = _write_some(fd, buffers[:IOV_MAX], offset, large=large)
        if written == 0:
            raise OSError(errno.EIO, "the device accepted no bytes")
        offset += written
        left -= written
        if left:
            buffers = _remaining_buffers(buffers, written)


def _remaining_buffers(buffers: Sequence[Buffer], written: int) -> list[Buffer]:
    """Return the buffers that remain after the first `written` bytes."""
    index = 0
    while written >= len(buffers[index]):
        written -= len(buffers[index])
        index += 1
    return [memoryview(buffers[index])[written:], *buffers[index + 1 :]]


def _write_some(fd: int, buffers: Sequence[Buffer], offset: int, *, large: bool) -> int:
    if large and _Streaming.flag:
        try:
            return os.pwritev(fd, buffers, offset, _Streaming.flag)
        except NotImplementedError:  # This build of Python lacks pwritev2(2).
            _Streaming.flag = 0
        except OSError as error:
            if error.errno not in {errno.EOPNOTSUPP, errno.EINVAL}:
                raise
            _Streaming.flag = 0
    return os.pwritev(fd, buffers, offset)


def always() -> bool:
    """Return True. This is the default for the `alone` argument of `Writer`."""
    return True


class Writer:
    """A thread that runs one device's writes and syncs, and reports to the event loop.

    It is cheaper than an executor. A commit costs 8 µs of CPU instead of 23 µs, and adds 10 µs of
    latency instead of 48 µs.

    The callback `alone` returns True if the event loop serves no other disk. Only then may
    `run_now` block the loop.
    """

    def __init__(self, alone: Callable[[], bool] = always) -> None:
        self._may_block = alone
        self._began_s: float | None = None  # Start time of the running operation.
        self._queue: queue.SimpleQueue[tuple[asyncio.Future[None], Callable[[], None]]] = (
            queue.SimpleQueue()
        )
        self._thread: threading.Thread | None = None
        self._ended_s = self._took_s = 0.0  # End time and duration of the last operation.

    def run_now(self, operation: Callable[[], None]) -> bool:
        """Run `operation` in the calling thread and return True, if the disk is fast and idle.

        The previous operation must have taken less than `FAST_WRITE_S`, and the disk must have been
        idle for longer than that operation took. If not, or if blocking the event loop is currently
        not allowed, return False without running `operation`.

        Raises:
            OSError: The operation failed.
        """
        if (
            self._took_s >= min(FAST_WRITE_S, time.monotonic() - self._ended_s)
            or not self._may_block()
        ):
            return False
        error = self._timed(operation)
        if error is not None:
            raise error
        return True

    def stalled(self) -> bool:
        """Return True if the running operation has taken longer than `STALLED_S`."""
        began_s = self._began_s
        return began_s is not None and time.monotonic() - began_s > STALLED_S

    def submit(self, operation: Callable[[], None]) -> asyncio.Future[None]:
        """Run `operation` in the thread and return a future for its completion or exception."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="sync", daemon=True)
            self._thread.start()
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queue.put((future, operation))
        return future

    def _run(self) -> None:
        while True:
            future, operation = self._queue.get()
            error = self._timed(operation)
            with contextlib.suppress(RuntimeError):  # The loop was closed in the meantime.
                future.get_loop().call_soon_threadsafe(_finish, future, error)

    def _timed(self, operation: Callable[[], None]) -> OSError | None:
        begins_s = self._began_s = time.monotonic()
        error = _error_of(operation)
        self._began_s, self._ended_s = None, time.monotonic()
        self._took_s = self._ended_s - begins_s
        return error


def _error_of(operation: Callable[[], None]) -> OSError | None:
    """Run `operation` and return any exception as an OSError, so that no waiter hangs."""
    try:
        operation()
    except OSError as failure:
        return failure
    except Exception as failure:
        return OSError(errno.EIO, f"{type(failure).__name__}: {failure}")
    return None


def _finish(future: asyncio.Future[None], error: OSError | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)
