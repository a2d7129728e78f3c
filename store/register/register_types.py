"""Register addresses and records, and their conversion to and from the replica wire format."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from core import limits
from core.ballot import ZERO
from core.errors import Refused
from objectd import wire
from store import envelope as envelopes
from store.envelope import NIL, Envelope
from store.pending_changes import ChangeList
from store.register.propose import QuorumValue

RECORD_BYTES_MAX = limits.RECORD_META_BYTES_MAX + limits.INLINE_BYTES_MAX


class Register(NamedTuple):
    """Address of a register. `floor` is that of its shard (`store.record.Shard`)."""

    range_id: bytes
    name: bytes
    stage: int
    floor: bytes = b""


class StoredRecord(NamedTuple):
    """A register's value, as held by a majority of its replicas.

    `record` is msgpack nil for a tombstone or absent register.
    """

    ballot: bytes
    flags: int
    record: bytes
    inline: bytes
    summary: bytes = b""
    size: int = 0
    expires_s: int = 0
    changes: ChangeList | None = None

    @property
    def exists(self) -> bool:
        """Whether the register has a record that is not a tombstone."""
        return self.record != NIL


class NewRecord(NamedTuple):
    """The value that a mutation stores.

    A `record` of NIL creates a tombstone. `stamp` is the lowest generation in which its newly
    referenced blobs were written or touched. `frees_space` means that the record is a step of a
    deletion, and may use the reserve of a nearly full device. Unless `changes` is set, the
    register keeps its list of changes.
    """

    record: bytes
    summary: bytes = b""
    inline: bytes = b""
    flags: int = 0
    size: int = 0
    expires_s: int = 0
    stamp: int = wire.NOTHING_NEW
    frees_space: bool = False
    changes: ChangeList | None = None


class MutationResult(NamedTuple):
    """Outcome of a mutation: the previous value and the current ballot.

    `new` is None if `decide` kept the record. `certain` is False if an earlier attempt of this
    request took effect, in which case `before` may be its result.
    """

    before: StoredRecord
    ballot: bytes
    new: NewRecord | None
    certain: bool = True


ABSENT = StoredRecord(ZERO, 0, NIL, b"")
Decide = Callable[[StoredRecord], NewRecord | None]


def accept_head(
    register: Register,
    basis: int,
    ballot: bytes,
    *,
    new: NewRecord,
    body: bytes,
    alone: bool = False,
    settles: bool = False,
) -> bytes:
    """Encode the header of an accept request."""
    summary_bytes = len(new.summary)
    return wire.encode(
        wire.Accept(
            register.range_id,
            register.name,
            ballot,
            _flags_of(new),
            new.size,
            new.expires_s,
            wire.digest_of(body),
            summary_bytes,
            len(body) - summary_bytes - len(new.inline),
            basis=basis,
            stamp=new.stamp,
            alone=alone and bool(new.inline),
            settles=settles or new.frees_space,
        )
    )


def _flags_of(new: NewRecord) -> int:
    """Return a record's flags. A deleted name is no tombstone until its changes have left it."""
    flags = new.flags & ~(wire.PENDING | wire.TOMBSTONE)
    if new.changes is not None and new.changes.pending:
        return flags | wire.PENDING
    return flags | wire.TOMBSTONE if new.record == NIL else flags


def with_changes_of(parent: Envelope, new: NewRecord) -> NewRecord:
    """Return `new` with the changes of the record that it replaces, unless it has its own list."""
    keeps = parent.changes is not None and new.changes is None
    return new._replace(changes=parent.changes) if keeps else new


def body_of(parent: Envelope, request_id: bytes, new: NewRecord) -> bytes:
    """Encode the summary, the envelope and the inline data that replace `parent`."""
    child = envelopes.child_envelope(parent, request_id, new.record)
    if new.changes is not None:
        child = msgspec.structs.replace(child, changes=new.changes)
    return b"".join((new.summary, envelopes.encode_envelope(child), new.inline))


def unchanged_record(current: StoredRecord) -> NewRecord:
    """Return a NewRecord that stores the current value again."""
    return NewRecord(
        current.record,
        current.summary,
        current.inline,
        current.flags,
        current.size,
        current.expires_s,
        changes=current.changes,
    )


def written_record(ballot: bytes, new: NewRecord) -> StoredRecord:
    """Return the value that a read finds after `new`, which is no tombstone, was accepted."""
    inline, flags = bytes(new.inline), _flags_of(new)
    return StoredRecord(
        ballot, flags, new.record, inline, new.summary, new.size, new.expires_s, new.changes
    )


def envelope_of(value: QuorumValue) -> Envelope:
    """Decode the envelope (lineage and record) of a quorum value."""
    start = value.state.summary_bytes
    envelope = envelopes.decode_envelope(value.body[start : start + value.state.meta_bytes])
    return envelopes.with_floor(envelope, value.floor) if value.floor else envelope


def stored_of(value: QuorumValue, envelope: Envelope) -> StoredRecord:
    """Convert a quorum value and its envelope to a `StoredRecord`."""
    state = value.state
    if state.ballot == ZERO:
        return ABSENT
    end = state.summary_bytes + state.meta_bytes
    return StoredRecord(
        state.ballot,
        state.flags,
        bytes(envelope.record),
        bytes(value.body[end:]),
        bytes(value.body[: state.summary_bytes]),
        state.size,
        state.expires_s,
        envelope.changes,
    )


def check_size(new: NewRecord, body: bytes) -> None:
    """Raise Refused("RecordTooLarge") if the record exceeds the replicas' limits."""
    if len(new.summary) > wire.SUMMARY_BYTES_MAX or len(body) > RECORD_BYTES_MAX:
        raise Refused(
            "RecordTooLarge", "the metadata of this object and its older versions is too large"
        )
