"""The temporary data directory of a test cloud.

A test cloud always creates its own directory, so it can never open the data of a real cloud.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import tempfile
from pathlib import Path

from core.installation import Installation

PREFIX = "ringstack-test-"
PARENT_BYTES_MAX = 32  # The path of a Unix socket has at most 107 bytes.


def _lock(path: Path) -> int:
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(fd)
        raise
    return fd


def create() -> tuple[Installation, int]:
    """Create a directory, and return it with the descriptor of its lock.

    This also deletes the directories of this user's test clouds that were killed with SIGKILL.
    """
    parent = Path(tempfile.gettempdir())
    if len(bytes(parent)) > PARENT_BYTES_MAX:
        parent = Path("/tmp")  # noqa: S108
    for old in parent.glob(f"{PREFIX}*"):
        with contextlib.suppress(OSError):  # The cloud runs, or this is no test cloud.
            if old.lstat().st_uid == os.geteuid():
                os.close(_lock(Installation(old).test_cloud_file))
                shutil.rmtree(old)
    installation = Installation(Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent)))
    marker = installation.data / "new"  # Other starts must not see the marker before it is locked.
    marker.touch(0o600)
    fd = _lock(marker)
    marker.rename(installation.test_cloud_file)
    return installation, fd
