"""The lock that keeps the supervisor from running the daemons that use the database.

The kernel releases the lock when its holder is killed, so the APIs always resume.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator

from core.installation import Installation
from core.real import chown_to_owner

LOCK = "api-paused"  # In the `run` directory.
PAUSED_DAEMONS = frozenset({"apid", "meterd"})


@contextlib.contextmanager
def pause_apis(installation: Installation) -> Iterator[None]:
    """Request that `PAUSED_DAEMONS` are stopped during the block. This does not wait for them."""
    path = installation.run / LOCK
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        chown_to_owner(path)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def is_paused(installation: Installation) -> bool:
    """Return True while a command holds the lock."""
    try:
        with (installation.run / LOCK).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True
    return False
