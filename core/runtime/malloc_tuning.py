"""Allocator tuning for data-path processes: retain memory while busy, trim idle.

Touching a fresh 1 MiB buffer costs 256 page faults (0.5 to 1 ms), which is more than processing it.
The supervisor therefore configures the allocator to retain freed memory, and each process releases
that memory once it is idle.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import resource

M_ARENA_MAX = -8  # See mallopt(3).
POLL_PERIOD_S = 10.0
QUIET_CPU_S = 0.2  # A process that uses less CPU time than this per POLL_PERIOD_S is idle.

_new_bytearray = ctypes.pythonapi.PyByteArray_FromStringAndSize
_new_bytearray.argtypes = (ctypes.c_char_p, ctypes.c_ssize_t)
_new_bytearray.restype = ctypes.py_object


def uninitialized_buffer(length: int) -> bytearray:
    """Return an uninitialised buffer. The caller may read only the bytes that it has written.

    Zeroing the buffer would cost about 5% of the time of a streaming write.
    """
    buffer: bytearray = _new_bytearray(None, length)
    return buffer


def cpu_s() -> float:
    """Return the CPU time used by this process, in seconds."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def tune_for_bulk_copy() -> None:
    """Tune a command that copies much data. Call this before it starts a thread.

    With an arena for each thread, the freed buffers of one thread could not serve another.
    """
    ctypes.CDLL(None).mallopt(M_ARENA_MAX, 1)


def trim_heap() -> None:
    """Release free heap memory to the system."""
    ctypes.CDLL(None).malloc_trim(0)


async def trim_heap_when_idle() -> None:
    """Release free heap memory to the system after each busy period, forever."""
    before, busy = cpu_s(), True
    while True:
        await asyncio.sleep(POLL_PERIOD_S)
        now = cpu_s()
        quiet, before = now - before < QUIET_CPU_S, now
        if quiet and busy:
            # Exceptions in reference cycles with their frames keep those frames' data alive.
            gc.collect()
            trim_heap()
        busy = not quiet
