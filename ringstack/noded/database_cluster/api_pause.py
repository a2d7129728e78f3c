"""The lock that keeps the supervisor from running the daemons that use the database.

The kernel releases the lock when its holder is killed, so the APIs always resume.
"""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Iterator

from core.installation import Installation
from core.real import locked_file

LOCK = "api-paused"  # In the `run` directory.
PAUSED_DAEMONS = frozenset({"apid", "meterd"})


@contextlib.contextmanager
def pause_apis(installation: Installation) -> Iterator[None]:
    """Request that `PAUSED_DAEMONS` are stopped during the block. This does not wait for them."""
    with locked_file(installation.run / LOCK):
        yield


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
