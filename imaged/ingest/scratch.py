"""Scratch files for the input and output of image conversions.

They are created under `DATA/scratch` and unlinked immediately after opening, so they never outlive
the process.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from core.runtime.sandbox import NOBODY


class ScratchFile:
    """Open, unlinked file. Its methods block, so call them through `Env.offload`."""

    def __init__(self, directory: Path, name: str) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = directory / name
        path.unlink(missing_ok=True)
        self.fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        self._reader: int | None = None
        try:
            self._reader = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        finally:
            path.unlink()

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at an offset, or raise OSError."""
        view = memoryview(data)
        while view:
            count = os.pwrite(self.fd, view, offset)
            view, offset = view[count:], offset + count

    def read(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at an offset, or fewer at the end of the file."""
        return os.pread(self.fd, length, offset)

    def size(self) -> int:
        """Return the file size in bytes."""
        return os.fstat(self.fd).st_size

    def grant_write_access(self) -> None:
        """Make the file writable by `nobody`, the user that runs sandboxed image conversions.

        This does nothing unless the service runs as root.
        """
        if os.geteuid() == 0:
            os.fchown(self.fd, NOBODY, NOBODY)

    def read_only_fd(self) -> int:
        """Make the file world-readable and return a read-only descriptor for the converter."""
        assert self._reader is not None
        os.fchmod(self.fd, 0o444)
        return self._reader

    def data_runs(self) -> Iterator[tuple[int, int]]:
        """Yield the (offset, length) of each region that is not a hole."""
        end, offset = self.size(), 0
        while offset < end:
            try:
                begin = os.lseek(self.fd, offset, os.SEEK_DATA)
            except OSError:  # ENXIO means that only a hole remains.
                return
            offset = os.lseek(self.fd, begin, os.SEEK_HOLE)
            yield begin, offset - begin

    def close(self) -> None:
        """Close both descriptors, which frees the file."""
        for fd in (self.fd, self._reader):
            if fd is not None:
                with contextlib.suppress(OSError):
                    os.close(fd)


def free_bytes(directory: Path) -> int:
    """Return the free bytes on a directory's file system, creating the directory."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    status = os.statvfs(directory)
    return status.f_bavail * status.f_frsize
