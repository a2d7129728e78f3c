"""Reserved disk space that keeps essential writes possible on a full file system.

A deletion is also a write, so a completely full disk could never be cleaned up. A ballast file
occupies a few MiB and releases them in steps when all other space is used. It is refilled when
there is plenty of space.
"""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

from core.limits import MIB

NAME = "ballast"
BYTES = 8 * MIB
STEP_BYTES = 2 * MIB  # Released per step.
LOW_SPACE_BYTES = 1 * MIB  # Ballast is released when free space falls below this.
PLENTY_BYTES = 64 * MIB
NO_ROOM = frozenset({errno.ENOSPC, errno.EDQUOT})


class Ballast:
    """A placeholder file that reserves disk space, to be freed when the disk fills up.

    `size` is the reserved space in bytes.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self.size = self._measured()

    def _measured(self) -> int:
        with contextlib.suppress(OSError):
            return self._path.stat().st_size
        return 0

    def balance(self) -> None:
        """Shrink the placeholder file if the disk is nearly full; regrow it if space is ample."""
        if self.size < BYTES:
            self._fill()
        if self.size and _free_bytes(self._path.parent) < LOW_SPACE_BYTES:
            self.release()

    def release(self) -> bool:
        """Free up to `STEP_BYTES` of the reserved space; return False if none was reserved."""
        if not self.size:
            return False
        left = max(0, self.size - STEP_BYTES)
        try:
            os.truncate(self._path, left)
        except OSError:  # The file was removed, which released all of it.
            left = 0
        self.size = left
        return True

    def _fill(self) -> None:
        if _free_bytes(self._path.parent) < PLENTY_BYTES + BYTES:
            return
        try:
            fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.posix_fallocate(fd, 0, BYTES)
            finally:
                os.close(fd)
        except OSError:
            pass  # The directory is gone or the space was just taken, so try again later.
        self.size = self._measured()


def _free_bytes(path: Path) -> int:
    try:
        status = os.statvfs(path)
    except OSError:
        return LOW_SPACE_BYTES  # Free space is unknown, so return a value that changes nothing.
    return status.f_bavail * status.f_frsize
