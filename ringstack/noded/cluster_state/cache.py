"""A node's files as a cache of the cluster state, from which storage starts without the database.

Only committed state is installed. The membership list, the throttle and the epochs carry numbers
and never go back. The draft and the goal do not, so a slow command can install older ones, which
`ringstack.noded.cluster_state.follower` replaces within seconds.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from core.installation import Installation
from core.real import write_durably
from core.rpc.membership import decode_signed
from core.rpc.mtls import AUTHORITY, MEMBERSHIP_FILE
from ring.file import decode_epoch
from ring.goal import decode_throttle
from ring.store import DRAFT_NAME, FILE_MODE, GOAL_NAME, LAST_BUILT_NAME, THROTTLE_NAME, RingStore
from ringstack.noded import certificate_authority, join_token, ring_lock

# Each document is named after its file, relative to the data directory.
MEMBERSHIP = f"identity/{MEMBERSHIP_FILE}"
TOKENS = f"identity/{join_token.FILE}"  # Never cached.
DRAFT = f"ring/{DRAFT_NAME}"
GOAL = f"ring/{GOAL_NAME}"
THROTTLE = f"ring/{THROTTLE_NAME}"
NAMES = (MEMBERSHIP, TOKENS, DRAFT, GOAL, THROTTLE)
LOCK_WAIT_S = 3.0


class State(NamedTuple):
    """The documents that exist, by name, and some ring files, by number, including the newest."""

    documents: Mapping[str, bytes]
    epochs: Mapping[int, bytes]


class Cache(NamedTuple):
    """The documents that exist in a data directory, by name, and the number of its newest epoch."""

    documents: Mapping[str, bytes]
    epoch_number: int


def read_cache(data: Path) -> Cache:
    """Return the cluster state in a data directory, or in a directory with the same layout."""
    documents = {}
    for name in NAMES:
        with contextlib.suppress(FileNotFoundError):
            documents[name] = (data / name).read_bytes()
    return Cache(documents, max(RingStore(data / "ring").numbers(), default=0))


def version_of(documents: Mapping[str, bytes], name: str) -> int:
    """Return the version in the membership list or the throttle, or 0 if it is missing."""
    if name not in documents:
        return 0
    if name == MEMBERSHIP:
        return decode_signed(documents[name]).roster.version
    return decode_throttle(documents[name], name).version


def newer_documents(documents: Mapping[str, bytes], than: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the membership list and the throttle, each only if it has the higher version."""
    return {
        name: documents[name]
        for name in (THROTTLE, MEMBERSHIP)
        if version_of(documents, name) > version_of(than, name)
    }


def is_ahead(cache: Cache, state: State) -> bool:
    """Return True if files are newer than rows that were read later, as after a restore."""
    is_ring_ahead = cache.epoch_number > max(state.epochs)
    return is_ring_ahead or bool(newer_documents(cache.documents, state.documents))


def verify(installation: Installation, state: State) -> None:
    """Raise Corrupt unless a controller signed the list, because every node can write rows."""
    authority = (installation.identity / AUTHORITY).read_bytes()
    certificate_authority.verify(authority, state.documents[MEMBERSHIP])


def install(installation: Installation, state: State, expected: Cache | None) -> Cache | None:
    """Write committed state to the node's files, and return the resulting cache.

    With `expected`, write nothing and return None if the files have changed since that reading.

    Raises:
        Conflict: Another process holds the ring's lock.
        OSError: A file cannot be written.
    """
    with ring_lock.locked(RingStore(installation.ring), LOCK_WAIT_S):
        if expected is not None and read_cache(installation.data) != expected:
            return None
        write_files(installation, state)
        return read_cache(installation.data)


def write_files(installation: Installation, state: State) -> None:
    """Write committed state to the node's files. The caller holds the ring's lock."""
    data, cache = installation.data, read_cache(installation.data)
    # With that record, an epoch from another node would reset the draft and the goal.
    (installation.ring / LAST_BUILT_NAME).unlink(missing_ok=True)
    if (number := max(state.epochs)) > cache.epoch_number:
        epoch = decode_epoch(state.epochs[number], f"epoch {number} in the database")
        RingStore(installation.ring).store(epoch)
    for name in (DRAFT, GOAL):
        if name not in state.documents:
            (data / name).unlink(missing_ok=True)
        elif state.documents[name] != cache.documents.get(name):
            write_durably(data / name, state.documents[name], FILE_MODE)
    for name, body in newer_documents(state.documents, cache.documents).items():
        write_durably(data / name, body, FILE_MODE if name == THROTTLE else 0o600)
    (data / TOKENS).unlink(missing_ok=True)
