"""Memory of processes that move data: kept by the C library while they are busy, given back once they are not.

A buffer of a MiB that is fresh from the system costs more to touch (256 page faults, 0.5 to 1 ms) than all that is
done with it. So the supervisor tells the allocator to keep what is freed, and each process gives it back after a while.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import resource

LOOK_S = 10.0
QUIET_CPU_S = 0.2  # in LOOK_S

_new_bytearray = ctypes.pythonapi.PyByteArray_FromStringAndSize
_new_bytearray.argtypes = (ctypes.c_char_p, ctypes.c_ssize_t)
_new_bytearray.restype = ctypes.py_object


def unfilled(length: int) -> bytearray:
    """A buffer with anything in it, for whoever fills all of it: zeros before that are a twentieth of a stream of writes."""
    buffer: bytearray = _new_bytearray(None, length)
    return buffer


def cpu_s() -> float:
    """CPU time that this process has used."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


async def trim_heap_when_idle() -> None:
    """For ever: after each time of work, return what is free to the system."""
    before, busy = cpu_s(), True
    while True:
        await asyncio.sleep(LOOK_S)
        now = cpu_s()
        quiet, before = now - before < QUIET_CPU_S, now
        if quiet and busy:
            gc.collect()  # errors that lead to their own frames keep what those had
            ctypes.CDLL(None).malloc_trim(0)
        busy = not quiet
