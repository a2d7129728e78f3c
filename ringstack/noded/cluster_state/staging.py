"""Changes to the rows through a temporary directory, so that code written for files can make them.

The order is always the same: load the rows, change the staged files, commit, and only then install
the node's own files. After a crash between the last two steps, the follower of any node installs
and publishes the commit.
"""

from __future__ import annotations

import contextlib
import logging
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from core.errors import Conflict
from core.installation import Installation
from core.real import make_directory
from core.rpc.membership import decode_signed
from ring.history import file_name
from ring.local import devices_of
from ring.store import RingStore
from ringstack.noded.cluster_state import cache, state_rows
from ringstack.noded.cluster_state.cache import Cache, State
from ringstack.noded.cluster_state.lease import Fence
from ringstack.noded.cluster_state.transactions import open_session

log = logging.getLogger("ringstack.noded")

PREFIX = "staging-"
ABANDONED_S = 3600.0


@contextlib.contextmanager
def staged(installation: Installation, fence: Fence | None) -> Iterator[Path]:
    """Yield a directory with the current state, and commit it if the block succeeds.

    The directory has the layout of a data directory.

    Raises:
        Unavailable: The database failed.
        Conflict: See `state_rows.commit`.
        Corrupt: The stored state is invalid.
    """
    local = cache.read_cache(installation.data)
    make_directory(installation.run)
    with (
        open_session(installation) as session,
        tempfile.TemporaryDirectory(prefix=PREFIX, dir=installation.run) as name,
    ):
        directory = Path(name)
        base = session.read(lambda db, _: state_rows.load(db))
        cache.verify(installation, base.state)
        _write_state(directory, base.state)
        _adopt_newer(installation, directory, local, base.state)
        yield directory
        state = read_state(directory)
        session.write(lambda db, now_us: state_rows.commit(db, now_us, base, state, fence))
    try:
        cache.install(installation, state, None)
    except (Conflict, OSError) as error:  # The change is made, so the caller must not repeat it.
        log.warning("the change is committed, but this node's files lack it for now: %s", error)


def read_state(directory: Path) -> State:
    """Return the documents and all epochs in a staging or data directory."""
    rings = RingStore(directory / "ring")
    epochs = {
        number: (rings.directory / file_name(number)).read_bytes() for number in rings.numbers()
    }
    return State(cache.read_cache(directory).documents, epochs)


def _write_state(directory: Path, state: State) -> None:
    for subdirectory in ("identity", "ring"):
        (directory / subdirectory).mkdir()
    for name, body in state.documents.items():
        (directory / name).write_bytes(body)
    for number, body in state.epochs.items():
        (directory / "ring" / file_name(number)).write_bytes(body)


def _adopt_newer(installation: Installation, directory: Path, local: Cache, state: State) -> None:
    """Stage the files that are newer than the rows, because the database was restored."""
    for name, body in cache.newer_documents(local.documents, state.documents).items():
        (directory / name).write_bytes(body)
        if name == cache.MEMBERSHIP:
            _unstage_nodes(RingStore(directory / "ring"), decode_signed(body).roster.removed)
    if local.epoch_number <= max(state.epochs):
        return
    epoch, rings = RingStore(installation.ring).current(), RingStore(directory / "ring")
    if epoch is not None and epoch.number > max(state.epochs):
        log.warning("epoch %d is newer than the database: discarding staged changes", epoch.number)
        rings.track_built_epochs()
        rings.store(epoch)
        rings.draft()  # Resets the draft and the goal to the epoch.


def _unstage_nodes(rings: RingStore, removed: Sequence[str]) -> None:
    """Delete the devices of removed nodes from the draft and the goal, as the removal did."""
    for name in removed:
        if devices_of((draft := rings.draft()).devices, name):
            rings.write_draft(draft.without_node(name, lost=False))
        if (goal := rings.goal()) is not None and devices_of(goal.draft.devices, name):
            target = goal.draft.without_node(name, lost=False)
            rings.write_goal(msgspec.structs.replace(goal, draft=target))


def refresh(installation: Installation) -> Cache | None:
    """Make the node's files equal to the rows, and return them.

    Return None if the files have changed meanwhile, or were ahead of the rows. The errors are those
    of `staged` and `cache.install`.
    """
    local = cache.read_cache(installation.data)
    with open_session(installation) as session:
        state = session.write(state_rows.load_confirmed)
    cache.verify(installation, state)
    if not cache.is_ahead(local, state):
        return cache.install(installation, state, local)
    with staged(installation, None):
        return None


def remove_abandoned(installation: Installation) -> None:
    """Delete the staging directories of processes that were killed."""
    for directory in installation.run.glob(f"{PREFIX}*"):
        with contextlib.suppress(FileNotFoundError):
            if time.time() - directory.stat().st_mtime > ABANDONED_S:
                shutil.rmtree(directory, ignore_errors=True)
