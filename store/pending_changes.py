"""The changes that an object's register holds until they are in their backlogs. Pure.

A write and its changes are one value of the register, so either both take effect or neither does.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from core.errors import Refused
from store.record import ObjectRecord

SHARED_FORMAT = 6  # Older devices reject the flag `wire.PENDING`, and older proxies drop the list.
PENDING_MAX = 10_000  # Per name. Only an unavailable store lets so many accumulate.
TAKEOVER_US = 5_000_000  # The age at which any process may forward another process's change.

Container = tuple[str, str, bytes]  # Account, name and incarnation.


class Kind(Enum):
    """The store operation that changed an object."""

    PUT = auto()
    COPY = auto()
    COMPOSE = auto()
    TOUCH = auto()  # New metadata with a new modification time.
    UPDATE = auto()  # New metadata with the same modification time.
    MOVE = auto()  # A move to another storage policy.
    DELETE = auto()
    EXPIRE = auto()  # A deletion because the object's own expiry time has passed.


class ObjectChange(NamedTuple):
    """One effect of a mutation, as consumers see it before the commit.

    Attributes:
        record: The new version or delete marker. None if a version was removed.
        version_id: The affected version, with b"" for the null version. None without versioning.
        previous: For an update, the version as it was before.
    """

    kind: Kind
    record: ObjectRecord | None
    version_id: bytes | None = None
    previous: ObjectRecord | None = None


def change_of(kind: Kind, record: ObjectRecord | None) -> ObjectChange:
    """Return the change that stores `record`, or with None removes an unversioned object."""
    is_versioned = record is not None and record.versions is not None
    return ObjectChange(kind, record, record.version_id if record and is_versioned else None)


class Labelled:
    """A mutation that passes each new version through `label`, so that a consumer can mark it."""

    label: Callable[[ObjectRecord], ObjectRecord] | None = None


class Selection(NamedTuple):
    """A consumer's request to deliver `payload` to one of its destinations."""

    consumer: str
    destination: str
    payload: bytes


class PendingChange(msgspec.Struct, array_like=True, frozen=True):
    """A selected change in a register.

    Attributes:
        sequence: Microseconds since 1970, raised if needed to exceed the name's earlier sequences.
        time_us: The writer's clock at the commit.
        writer: A random number that identifies the writing process.
    """

    sequence: int
    time_us: int
    writer: int
    consumer: str
    destination: str
    payload: bytes


class ChangeList(msgspec.Struct, array_like=True, frozen=True):
    """The pending changes of one name, oldest first.

    `last_sequence` outlives them.
    """

    last_sequence: int = 0
    pending: tuple[PendingChange, ...] = ()
    container: Container | None = None


def with_changes(
    changes: ChangeList | None,
    container: Container,
    selections: Sequence[Selection],
    *,
    now_us: int,
    writer: int,
) -> ChangeList:
    """Return the list with `selections` appended.

    Raises:
        Refused: The name already has PENDING_MAX pending changes (TooManyChanges).
    """
    changes = changes or ChangeList()
    if len(changes.pending) >= PENDING_MAX:
        raise Refused("TooManyChanges", "earlier changes of this object are still being recorded")
    first = max(now_us, changes.last_sequence + 1)
    added = [
        PendingChange(sequence, now_us, writer, *selection)
        for sequence, selection in enumerate(selections, first)
    ]
    return ChangeList(added[-1].sequence, (*changes.pending, *added), container)


def without_changes(changes: ChangeList, forwarded: Collection[PendingChange]) -> ChangeList:
    """Return the list without the changes that are now in their backlogs."""
    rest = tuple(change for change in changes.pending if change not in forwarded)
    return ChangeList(changes.last_sequence, rest, changes.container if rest else None)


def may_forward(pending: Sequence[PendingChange], writer: int, now_us: int) -> bool:
    """Return True if the process `writer` should forward a name's pending changes now.

    The writer of the oldest change forwards them all, unless it seems to have crashed. The rule
    only avoids duplicates, so a wrong clock cannot lose or reorder a change.
    """
    return pending[0].writer == writer or abs(now_us - pending[0].time_us) > TAKEOVER_US
