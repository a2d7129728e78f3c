"""Linux system calls and constants that some builds of Python lack.

The builds of conda-forge and uv are compiled against an old C library, so their `os` and `fcntl`
modules omit calls that the running system has. The constants are equal on x86-64 and arm64.
"""

from __future__ import annotations

import ctypes
import os

MFD_CLOEXEC, MFD_ALLOW_SEALING = 1, 2
F_OFD_GETLK, F_ADD_SEALS, F_GET_SEALS = 36, 1033, 1034
F_SEAL_SEAL, F_SEAL_SHRINK = 1, 2
RWF_NOWAIT = 8
_HAS_PREADV2 = hasattr(os, "RWF_NOWAIT")
_LIBC = ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    """Create an anonymous file in memory and return its descriptor, or raise OSError."""
    return _checked(_LIBC.memfd_create(name.encode(), flags))


def read_nowait(fd: int, target: bytearray | memoryview, offset: int) -> int:
    """Read into `target` from the page cache only, and return the number of bytes.

    Raises:
        BlockingIOError: The data at `offset` is not cached.
        OSError: The read failed, or the file system lacks the feature (EOPNOTSUPP).
    """
    if _HAS_PREADV2:
        return os.preadv(fd, (target,), offset, RWF_NOWAIT)
    start = (ctypes.c_char * 0).from_buffer(target)
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(start), len(target))  # A `struct iovec`.
    count = _LIBC.preadv2(fd, vector, 1, ctypes.c_int64(offset), RWF_NOWAIT)
    del start  # Otherwise, the traceback of an error would keep `target` from being released.
    return _checked(count)
