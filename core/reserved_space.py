"""Room that is set aside on a file system: others who fill it leave some for what has to be written all the same.

A deletion is a write as well, so on a disk without one free byte nobody could make room any more. A file that holds nothing takes up a few
MiB and gives them back, a part at a time, once everything else is used up. It is filled again when there is plenty.
"""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

from core.limits import MIB

NAME = "ballast"
BYTES = 8 * MIB
STEP_BYTES = 2 * MIB  # given back at a time
LEFT_BYTES = 1 * MIB  # with less free space than this some is given back
PLENTY_BYTES = 64 * MIB
NO_ROOM = frozenset({errno.ENOSPC, errno.EDQUOT})


class Ballast:
    """The file in one directory. `size`: what is set aside now, bytes."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self.size = self._measured()

    def _measured(self) -> int:
        with contextlib.suppress(OSError):
            return self._path.stat().st_size
        return 0

    def balance(self) -> None:
        """Give some back when there is nothing left, and set aside what is missing when there is plenty."""
        if self.size < BYTES:
            self._fill()
        if self.size and _free_bytes(self._path.parent) < LEFT_BYTES:
            self.give()

    def give(self) -> bool:
        """Give some back; False when none is left."""
        if not self.size:
            return False
        left = max(0, self.size - STEP_BYTES)
        try:
            os.truncate(self._path, left)
        except OSError:  # somebody has removed it, which gave back all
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
            pass  # the directory has gone, or the room has just been taken: another time
        self.size = self._measured()


def _free_bytes(path: Path) -> int:
    try:
        status = os.statvfs(path)
    except OSError:
        return LEFT_BYTES  # nothing is known, so nothing is changed
    return status.f_bavail * status.f_frsize
