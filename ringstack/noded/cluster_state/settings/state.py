"""A node's record of the shared items, in `DATA/shared-settings/`.

Commands and the node daemon change the record under one lock. Only the daemon writes rows.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt
from core.format_record import is_active
from core.installation import Installation
from core.real import make_directory, write_durably
from core.rpc.mtls import Trust
from ringstack.noded.cluster_state.settings.items import NEWER_ITEMS, SHARED_FORMAT
from ringstack.noded.cluster_state.settings.merge import Entry

LOCK_TIMEOUT_S = 30.0
LOCK_RETRY_S = 0.05


class State(msgspec.Struct):
    """The synchronized rows, and the edits of settings that have not reached them.

    Attributes:
        base: The row of each item at its last synchronization.
        proposals: The unpublished values of the items that are not files.
        initial: The node's settings before its first synchronization.
        from_environment: The keys of the initial settings that were not in `ringstack.toml`.
        seen: For keys of `ringstack.toml`, the values that are not edits
            (`ringstack.settings.shared`).
        unshared: The items for which the node has its own value. The default describes a record
            that an older release has written.
    """

    base: dict[str, Entry] = {}
    proposals: dict[str, bytes | None] = {}
    initial: dict[str, bytes | None] = {}
    from_environment: tuple[str, ...] = ()
    seen: dict[str, list[Any]] = {}
    unshared: frozenset[str] = frozenset(NEWER_ITEMS)

    def value(self, name: str) -> bytes | None:
        """Return the value that this node applies for an item that is not a file."""
        return self.proposals.get(name, self.base.get(name, Entry()).value)


class Status(msgspec.Struct, frozen=True):
    """The result of the last synchronization, for `ringstack doctor`.

    Attributes:
        error: The reason why the synchronization failed, or "".
        pending: The names of the items with local changes that `error` holds back.
        problems: One message for each item that was neither published nor applied.
    """

    error: str = ""
    pending: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()


def state_path(installation: Installation) -> Path:
    """Return the file that holds the `State`."""
    return installation.shared_settings / "state.json"


def copies_directory(installation: Installation) -> Path:
    """Return the directory for local values that the cloud's values have replaced."""
    return installation.shared_settings / "replaced"


def is_sharing(installation: Installation) -> bool:
    """Return True if the shared items are rows, which they are once a second node has joined."""
    if not installation.exists or installation.config().cluster_listen is None:
        return False
    membership = Trust(installation.identity).membership()
    if membership.controllers or state_path(installation).exists():
        return True
    return len(membership.members) > 1 and is_active(installation, SHARED_FORMAT)


def read_state(installation: Installation) -> State | None:
    """Return the record, or None before the first synchronization. Raises Corrupt."""
    path = state_path(installation)
    try:
        return msgspec.json.decode(path.read_bytes(), type=State)
    except FileNotFoundError:
        return None
    except DECODE_ERRORS as error:
        raise Corrupt("BadFile", f"{path}: {error}: delete the file to fetch it again") from None


def active_state(installation: Installation) -> State | None:
    """Return the record if this node currently follows the rows. Raises Corrupt."""
    is_following = state_path(installation).exists() and is_sharing(installation)
    return read_state(installation) if is_following else None


def write_state(installation: Installation, state: State) -> None:
    """Replace the record if it has changed. The caller holds the lock. Raises OSError."""
    write_if_changed(state_path(installation), msgspec.json.encode(state, order="sorted"))


def read_status(installation: Installation) -> Status:
    """Return the result of the last synchronization, which is empty if there was none."""
    try:
        return msgspec.json.decode(_status_path(installation).read_bytes(), type=Status)
    except (FileNotFoundError, *DECODE_ERRORS):
        return Status()


def write_status(installation: Installation, status: Status) -> None:
    """Replace the status if it has changed. Raises OSError."""
    write_if_changed(_status_path(installation), msgspec.json.encode(status))


def _status_path(installation: Installation) -> Path:
    return installation.run / "shared-settings.json"


def write_if_changed(path: Path, content: bytes) -> None:
    """Write a private file durably, unless it already has that content. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        if path.read_bytes() == content:
            return
    make_directory(path.parent)
    write_durably(path, content)


@contextlib.contextmanager
def locked(installation: Installation, timeout_s: float = LOCK_TIMEOUT_S) -> Iterator[None]:
    """Hold the lock of the record, or raise Conflict if it stays taken for `timeout_s`."""
    make_directory(installation.shared_settings)
    fd = os.open(installation.shared_settings, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    deadline = time.monotonic() + timeout_s
    try:
        while not _try_lock(fd):
            if time.monotonic() >= deadline:
                raise Conflict("Busy", "another process is changing the shared settings: try again")
            time.sleep(LOCK_RETRY_S)
        yield
    finally:
        os.close(fd)


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
