"""Log files: opening for append, rotation by rename, and retention.

`NAME.log` is the active file, and `NAME.log.TIME` is a file that was rotated at that UTC time. A
writer that still has a rotated file open continues to append to it, so rotation loses no lines.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import itertools
import os
import stat
from pathlib import Path
from typing import NamedTuple

from core.limits import MIB
from core.settings.log import LogSettings
from core.timestamps import format_microseconds

DAY_S = 86_400


class Retention(NamedTuple):
    """Limits for the rotated files of one log. A limit of None does not apply."""

    days: int
    files: int | None = None
    total_bytes: int | None = None


def open_for_append(path: Path) -> int:
    """Open or create a log file, and return its descriptor.

    Root may write in a directory that an unprivileged user owns. Links are therefore rejected, and
    the file is given to that user. The mode of the directory restricts readers.

    Raises:
        OSError: The file cannot be opened, or is a link or a special file.
    """
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    directory_fd = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        owner = os.fstat(directory_fd)
        fd = os.open(path.name, flags, 0o640, dir_fd=directory_fd)
    finally:
        os.close(directory_fd)
    try:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
            raise OSError(errno.EPERM, "a log must be a regular file without links", str(path))
        if not os.geteuid() and status.st_uid != owner.st_uid:
            os.fchown(fd, owner.st_uid, owner.st_gid)
        os.set_blocking(fd, True)
    except OSError:
        os.close(fd)
        raise
    return fd


def is_at_path(fd: int, path: Path) -> bool:
    """Return True if `path` still names the open file."""
    try:
        return os.path.samestat(path.lstat(), os.fstat(fd))
    except FileNotFoundError:
        return False


def rotated_files(path: Path) -> list[Path]:
    """Return the rotated files of the log at `path`, oldest first."""
    prefix = path.name + "."
    with contextlib.suppress(FileNotFoundError):
        return sorted(
            file
            for file in path.parent.iterdir()
            # This excludes files that another tool has compressed.
            if file.name.startswith(prefix) and file.name.rstrip("Z")[-1].isdigit()
        )
    return []


def rotate(fd: int, path: Path, now_us: int) -> None:
    """Rename the open log file, unless another writer already has. Raises OSError."""
    fcntl.flock(fd, fcntl.LOCK_EX)
    try:
        if is_at_path(fd, path):
            # A clock that was set back must not cause an earlier file to be replaced.
            names = (_rotated_name(path, time_us) for time_us in itertools.count(now_us))
            path.rename(next(name for name in names if not name.exists()))
    finally:
        fcntl.flock(fd, fcntl.LOCK_UN)


def _rotated_name(path: Path, time_us: int) -> Path:
    time = format_microseconds(time_us).replace("-", "").replace(":", "")
    return path.with_name(f"{path.name}.{time}")


def prune(path: Path, retention: Retention, now_us: int) -> int:
    """Delete the rotated files of a log that exceed `retention`, oldest first.

    Return the number of files that were deleted before they had reached the maximum age.
    """
    oldest_s = now_us / 1e6 - retention.days * DAY_S
    total_bytes = early_count = 0
    for count, file in enumerate(reversed(rotated_files(path)), 1):
        with contextlib.suppress(FileNotFoundError):  # Another writer is pruning too.
            status = file.lstat()
            total_bytes += status.st_size
            is_expired = status.st_mtime < oldest_s
            if (
                is_expired
                or (retention.files is not None and count > retention.files)
                or (retention.total_bytes is not None and total_bytes > retention.total_bytes)
            ):
                file.unlink()
                early_count += not is_expired
    return early_count


def rotate_output(
    path: Path, settings: LogSettings, now_us: int, fds: tuple[int, ...] = (1, 2)
) -> None:
    """Rotate the log that `fds` write to if it is full, and point them to the active file.

    This also reopens a log that the operator has moved or deleted. Raises OSError.
    """
    if os.fstat(fds[0]).st_size >= settings.file_mib * MIB:
        rotate(fds[0], path, now_us)
    if not is_at_path(fds[0], path):
        active_fd = open_for_append(path)
        for fd in fds:
            os.dup2(active_fd, fd)
        os.close(active_fd)
        prune_daemon_log(path, settings, now_us)


def prune_daemon_log(path: Path, settings: LogSettings, now_us: int) -> None:
    """Delete a daemon's rotated files that are too old or too many. Raises OSError."""
    prune(path, Retention(settings.keep_days, files=settings.keep_files), now_us)
