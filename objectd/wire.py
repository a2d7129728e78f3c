"""Messages between the store client and objectd, and their codec. Pure.

The store client imports only this module and the messages of background jobs (`maintenance_wire`
and `split_wire`). Heads are msgpack arrays, and bodies are raw bytes.

A register's body joins three byte strings: `summary` (shown in listings), `meta` (the whole record)
and `inline` (a small object's data). The head carries their lengths and one xxh3-128 digest over
all three. The writer computes the digest, and every hop verifies it.

Decoding raises msgspec.ValidationError for values that the on-disk formats cannot hold.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Annotated, Any, Generic, TypeVar

import msgspec
import xxhash

from core.ballot import CONFIG_MAX, STAGE_MAX, ZERO
from core.limits import OBJECT_NAME_BYTES_MAX, RESERVED_WORDS

# Operations.
PREPARE = 1
ACCEPT = 2
READ = 3
FENCE = 4
LIST = 5
STATS = 6
EXPIRED = 7
RANGES = 8
PENDING_CHANGES = 9
PUT_BLOB = 10
GET_BLOB = 11
DROP_BLOBS = 12
BLOBS = 13
HAVE = 14
PARTITIONS = 15
RANGE_PARTITIONS = 16
DROP_PIECES = 17
DAMAGES = 18
SCRUB = 19
STATUS = 20
RING = 21
PUSH_RING = 22
DROP_RANGES = 23
RELEARNED = 24
PARTITION_BLOBS = 26
CHANGED_TALLIES = 27
TALLIES = 28
LOW_SPACE = 29
FLOOR = 30
TOMBSTONES = 31
HOLDS = 32
RECLAIM = 33
GENERATION = 34
BEGIN_SWEEP = 35
REFERENCES = 36
END_SWEEP = 37
TOUCH = 38
PREPARE_SERIES = 39
GET_BYTE_RANGES = 40
LOCATE_BLOB = 41
ACCEPT_ALL = 42
RANGE_LOAD = 50
SCAN = 51
READ_MANY = 52
COUNTERS = 60
# PUT_BLOB for the replica that is read first. The body of an OK reply is empty or a BlobLocation
# without `sums`.
PUT_CACHED_BLOB = 61
READ_BATCH = 62

# Reply statuses.
OK = 0
REFUSED = 1  # A higher ballot is promised or stored. The head is a Rejection.
# The range is fenced at a later stage. The head is a Rejection with that stage's ballot.
STALE = 2
ABSENT = 3  # The blob does not exist.
FULL = 4  # The device has no free space.
CORRUPT = 5  # This copy does not verify. Use another one.
FAILED = 6  # The device has failed or is read-only.
BAD = 7  # The call is malformed.
# The range has moved: the caller's ring is older than the server's (see the frame's epoch).
OLD_RING = 8
LATE = 10  # The blobs that this record references are too old and may have been swept.
NEW_RING = 9  # The caller's ring is newer than the server's. Send the ring, then retry.
NO_SHARED_MEMORY = 11  # The server cannot read the shared memory. Send the body in the frame.

# Record flags.
LIVE = 1  # The record is counted and listed.
DAMAGED = 2  # In listing rows: this replica has only the ballot.
TOMBSTONE = 4  # The record is a tombstone, which may be reclaimed later.
HAS_BLOBS = 8  # The record references blobs.
HIDDEN = 16  # The record has data, but is listed only if hidden names are requested.
PENDING = 32  # The record holds changes that are not yet in their backlogs.

# The part of a register that a call requests.
WANT_BALLOT = 0
WANT_META = 1
WANT_ALL = 2

ANY_CONFIG = CONFIG_MAX  # Matches any replica set of the range. Used by background jobs.
ANY_STAGE = STAGE_MAX
# A range at this stage is never used again. Devices reject all writes to it and remove its rows.
RETIRED_STAGE = STAGE_MAX

RANGE_BYTES = 16
BLOB_ID_BYTES = 16
# Stamp of a record that references only blobs that its parent referenced.
NOTHING_NEW = 0xFFFFFFFF
COUNTER_WORDS = 128 * 1024  # Size of a table of change counters.
ACCEPTS_MAX = 1024  # Maximum per call.
NAME_BYTES_MAX = OBJECT_NAME_BYTES_MAX + 64  # Parts and uploads append their IDs.
SUMMARY_BYTES_MAX = 0xFFFF

Id = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]  # IDs, ballots and digests.
Name = Annotated[bytes, msgspec.Meta(max_length=NAME_BYTES_MAX)]
Byte = Annotated[int, msgspec.Meta(ge=0, le=0xFF)]
Short = Annotated[int, msgspec.Meta(ge=0, le=SUMMARY_BYTES_MAX)]
Word = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
Count = Annotated[int, msgspec.Meta(ge=0)]
Limit = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]  # Rows per page.


class Prepare(msgspec.Struct, array_like=True, frozen=True):
    """Request to promise `ballot` for a register and return its stored state.

    `generation` is the highest sweep generation that the caller has seen.
    """

    range_id: Id
    name: Name
    ballot: Id
    want: Byte
    generation: Word = 0


class PrepareSeries(msgspec.Struct, array_like=True, frozen=True):
    """Request to promise `ballot` for every name of a range.

    It succeeds only if no name from `first` up to, but excluding, `end` is stored.
    """

    range_id: Id
    first: Name
    end: Name
    ballot: Id
    generation: Word = 0


class ReplicaState(msgspec.Struct, array_like=True, frozen=True):
    """A replica's state of one register.

    An absent register has ballot ZERO. The body holds summary, meta and inline data as requested.
    `floor` is the range's floor, or empty if it has none; records accepted at or below it may have
    been reclaimed. `generation` is the device's sweep generation.
    """

    ballot: bytes = ZERO
    flags: int = 0
    size: int = 0
    expires_s: int = 0
    digest: bytes = b""
    summary_bytes: int = 0
    meta_bytes: int = 0
    inline_bytes: int = 0
    floor: bytes = b""
    generation: int = 0


class Accept(msgspec.Struct, array_like=True, frozen=True):
    """Request to store a record at `ballot`. The body is summary + meta + inline.

    Attributes:
        chosen: A majority is known to hold exactly this record, so promises cannot block it.
        floor: The range's tombstone floor at the time when that majority held the record.
        basis: For a record that references blobs, the sweep generation of the device from which
            the proposer read the previous record.
        stamp: The lowest generation stamp among the blobs that the record newly references.
        alone: The caller is unlikely to send another request before it receives the reply.
        settles: Another replica already holds the record, and the name is unreadable until a
            majority does. Or the record is a step of a deletion. Such a record may use more of a
            nearly full disk.
    """

    range_id: Id
    name: Name
    ballot: Id
    flags: Byte
    size: Count
    expires_s: Count
    digest: Id
    summary_bytes: Short
    meta_bytes: Count
    chosen: bool = False
    floor: bytes = b""
    basis: Word = 0
    stamp: Word = NOTHING_NEW
    alone: bool = False
    settles: bool = False


class AcceptAll(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Request to store the frame's body under several names, one `Accept` head each.

    With `body_lengths`, the frame's body instead joins one body for each head. All heads have the
    same range and ballot. No prepare precedes the call, so it fences the range at that stage.

    The reply is sent after all accepts have finished. If any failed, the reply is that of a failed
    one.
    """

    heads: Annotated[list[bytes], msgspec.Meta(min_length=1, max_length=ACCEPTS_MAX)]
    body_lengths: list[Count] = []


class Rejection(msgspec.Struct, array_like=True, frozen=True):
    """Reply to a rejected prepare or accept, with the ballot that blocked it.

    This is a promised ballot, the stored record's ballot, or the device's or range's floor.
    """

    ballot: bytes


class Read(msgspec.Struct, array_like=True, frozen=True):
    """Request to read a register.

    `stage` is the caller's stage of the range, and the request is rejected if that stage is
    outdated. `config` is the number of the epoch in which the caller's replica set took effect.
    """

    range_id: Id
    name: Name
    stage: Word
    want: Byte
    config: Word


class CounterTable(msgspec.Struct, array_like=True, frozen=True):
    """Reply to COUNTERS: a device's change counters, as in `core.env.SharedCounters`."""

    handle: str
    owner: int


class Fence(msgspec.Struct, array_like=True, frozen=True):
    """Request to durably reject all future calls to a range whose stage is below `stage`.

    The stage is a container's counter. Raising it shuts out proxies with outdated settings.
    """

    range_id: Id
    stage: Word
    config: Word


class ListCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to list the names of a range in byte order.

    Bounds are exclusive, and an empty bound means none. These options change the reply:

    - `digest_only` returns only the page digest, to confirm another replica's page.
    - `dead` includes tombstones, for merging replicas that differ. `delimiter` must then be empty.
    - `cached_digest` is the digest of a page that the caller has. If the page is unchanged, the
      reply has no rows.
    - `hidden` includes hidden names.
    - `fences` first fences the range durably at `stage`, so the page lacks no older write.
    """

    range_id: Id
    stage: Word
    config: Word
    prefix: bytes
    delimiter: bytes
    marker: bytes
    end_marker: bytes
    limit: Limit
    reverse: bool
    digest_only: bool = False
    dead: bool = False
    cached_digest: bytes = b""
    hidden: bool = False
    fences: bool = False

    @property
    def visible_flags(self) -> int:
        """Flag mask of which a listed name must have at least one bit."""
        return LIVE | HIDDEN if self.hidden else LIVE


S = TypeVar("S")


class Row(msgspec.Struct, Generic[S], array_like=True, frozen=True, gc=False):
    """One name in a listing.

    For a common prefix, `witness` is the first live name under it, and `ballot` is that name's
    ballot. `summary` is opaque here, and readers supply its type. It is nil for tombstones and
    common prefixes.
    """

    name: str
    ballot: bytes
    flags: int
    summary: S | None
    witness: str = ""


class Page(msgspec.Struct, Generic[S], array_like=True, frozen=True):
    """A listing page: rows in scan order, a truncation flag and a digest.

    The digest covers the (name, ballot) pairs of all rows.
    """

    rows: list[Row[S]]
    truncated: bool
    digest: bytes


class StatsCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the statistics of several index ranges.

    For each range, `configs` has the ring epoch in which the caller's replica set took effect.
    """

    range_ids: list[Id]
    configs: list[Word]


class RangeStats(msgspec.Struct, array_like=True, frozen=True):
    """The count and size of a range's live registers.

    `digest` (16 bytes) combines every stored (name, ballot) pair. `stored_count` also counts
    tombstones. No ballot at or below `floor` is promised or accepted.
    """

    count: int
    size_bytes: int
    digest: bytes
    top: bytes
    stage: int = 0
    stored_count: int = 0
    floor: bytes = ZERO


class ExpiredCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the registers that expire before `before_s`, from the cursor `after` on.

    The reply's head is the cursor of the next page, or empty after the last page.
    """

    before_s: Count
    limit: Limit
    after: bytes = b""


class ExpiredRow(msgspec.Struct, array_like=True, frozen=True):
    """An expired register, or one with pending changes. `stage` is the stage of its range."""

    range_id: bytes
    name: bytes
    ballot: bytes
    stage: int


class PutBlob(msgspec.Struct, array_like=True, frozen=True):
    """Request to store a blob or one fragment of it.

    `sums` is the concatenated xxh3-128 of each block of the body (`core.checksum`). `owner` is the
    index range for which the blob was written, and `total` is the length of the whole stripe.
    `policy` determines the number and placement of fragments. `stamp` is the highest sweep
    generation that the caller has seen.

    If `memory` is set, the body (`total` bytes) is in the caller's shared memory instead of the
    frame. The caller must not change it before the reply.
    """

    blob: Id
    fragment: Byte
    owner: bytes
    total: Word
    sums: bytes
    policy: Short = 0
    stamp: Word = 0
    memory: Annotated[str, msgspec.Meta(max_length=64)] = ""


class LocateBlob(msgspec.Struct, array_like=True, frozen=True):
    """Request for a fragment's file location, by a client that reads files directly."""

    blob: Id
    fragment: Byte


class BlobLocation(msgspec.Struct, array_like=True, frozen=True):
    """The file, offset and size of a fragment's body, with `sums` as in PutBlob.

    The location is valid until the file is removed.
    """

    path: str
    start: int
    size: int
    sums: bytes


class GetBlob(msgspec.Struct, array_like=True, frozen=True):
    """Request to read bytes of a blob. The reply is widened to whole blocks."""

    blob: Id
    fragment: Byte
    start: Count
    length: Count


class BlobBytes(msgspec.Struct, array_like=True, frozen=True):
    """Reply head of a blob read.

    Attributes:
        start: Offset of the returned bytes.
        size: Length of the blob on this device.
        total: Length of the stripe.
        sums: Checksums of the returned blocks.
        owner: The owner given in PutBlob.
        stamp: Generation in which the blob was written or touched.
    """

    start: int
    size: int
    total: int
    sums: bytes
    owner: bytes = b""
    stamp: int = 0


class GetByteRanges(msgspec.Struct, array_like=True, frozen=True):
    """Request to read short (blob, fragment, start, length) ranges of many blobs.

    The reply head lists each range's checksum, which is empty if this copy cannot supply the range.
    The body joins the ranges.
    """

    byte_ranges: list[tuple[Id, Byte, Count, Count]]


class DropBlobs(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete all local fragments of these blobs.

    If `below` is nonzero, a blob is deleted only if all its local fragments were written and
    touched before that generation.
    """

    blobs: list[Id]
    below: Word = 0


class TouchCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to stamp blobs with the current generation before referencing them."""

    blobs: list[Id]


class RingCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the server's ring, if its number is above `newer_than`."""

    newer_than: Word


class DeviceStatus(msgspec.Struct, array_like=True, frozen=True):
    """Sizes in bytes and counters of one device.

    Some fields need explanation:

    - `client_calls` counts calls to the process since it started, excluding background jobs.
    - `damaged` counts bad records that have not been replaced yet.
    - `scrubbed` is the share of the log read in this scrub round, and `scrub_rounds` counts
      completed rounds.
    - `low` means that free space is nearly exhausted, so deleted data should be purged soon.
    - `doubt` is 0, or the clock (µs) up to which the device may have lost registers and must
      fetch them from other replicas.
    - `file_system` identifies devices of one machine that share `free_bytes`.
    """

    device: int
    path: str
    free_bytes: int
    log_bytes: int
    live_bytes: int
    blob_count: int
    register_count: int
    segments: int
    writable: bool
    client_calls: int = 0
    damaged: int = 0
    scrubbed: float = 0.0
    scrub_rounds: int = 0
    doubt: Count = 0
    low: bool = False
    file_system: str = ""


def counter_of(key: bytes) -> int:
    """Return the word of the change counter for a range ID, or a range ID plus a name."""
    return RESERVED_WORDS + xxhash.xxh3_64_intdigest(key) % (COUNTER_WORDS - RESERVED_WORDS)


def digest_of(*parts: bytes | memoryview) -> bytes:
    """Return the 16-byte xxh3-128 digest of the parts in order."""
    if len(parts) == 1:
        return xxhash.xxh3_128_digest(parts[0])
    state = xxhash.xxh3_128()
    for part in parts:
        state.update(part)
    return state.digest()


_encoder = msgspec.msgpack.Encoder()
encode = _encoder.encode
decode_prepare = msgspec.msgpack.Decoder(Prepare).decode
decode_prepare_series = msgspec.msgpack.Decoder(PrepareSeries).decode
decode_replica_state = msgspec.msgpack.Decoder(ReplicaState).decode
decode_accept = msgspec.msgpack.Decoder(Accept).decode
decode_accept_all = msgspec.msgpack.Decoder(AcceptAll).decode
decode_rejection = msgspec.msgpack.Decoder(Rejection).decode
decode_read = msgspec.msgpack.Decoder(Read).decode
decode_counter_table = msgspec.msgpack.Decoder(CounterTable).decode
decode_fence = msgspec.msgpack.Decoder(Fence).decode
decode_touch = msgspec.msgpack.Decoder(TouchCall).decode
decode_stamps = msgspec.msgpack.Decoder(list[int | None]).decode
decode_list = msgspec.msgpack.Decoder(ListCall).decode
decode_stats_call = msgspec.msgpack.Decoder(StatsCall).decode
decode_stats = msgspec.msgpack.Decoder(list[RangeStats]).decode
decode_expired_call = msgspec.msgpack.Decoder(ExpiredCall).decode
decode_expired = msgspec.msgpack.Decoder(list[ExpiredRow]).decode
decode_put_blob = msgspec.msgpack.Decoder(PutBlob).decode
decode_locate_blob = msgspec.msgpack.Decoder(LocateBlob).decode
decode_blob_location = msgspec.msgpack.Decoder(BlobLocation).decode
decode_get_blob = msgspec.msgpack.Decoder(GetBlob).decode
decode_get_byte_ranges = msgspec.msgpack.Decoder(GetByteRanges).decode
decode_sums = msgspec.msgpack.Decoder(list[bytes]).decode
decode_blob_bytes = msgspec.msgpack.Decoder(BlobBytes).decode
decode_drop = msgspec.msgpack.Decoder(DropBlobs).decode
decode_ring_call = msgspec.msgpack.Decoder(RingCall).decode
decode_status = msgspec.msgpack.Decoder(list[DeviceStatus]).decode


@lru_cache(maxsize=16)
def page_decoder(summary: type) -> Any:
    """Return a decoder for pages whose summaries have the given type."""
    return msgspec.msgpack.Decoder(Page[summary])  # type: ignore[valid-type]


def _string_head(length: int) -> bytes:
    """Return the msgpack header for a string of `length` bytes."""
    if length < 32:
        return bytes((0xA0 | length,))
    return b"\xd9" + bytes((length,)) if length < 256 else b"\xda" + length.to_bytes(2, "big")


_ROW_HEADS = [b"\x94" + _string_head(length) for length in range(1200)]
_BALLOT_HEAD = b"\xc4\x10"
_NIL = b"\xc0"


def encode_row(name: bytes, ballot: bytes, flags: int, summary: bytes, witness: bytes) -> bytes:
    """Encode a `Row` by joining bytes that are already in msgpack format.

    A listing has up to ten thousand rows, and this is three times as fast as building and encoding
    structs.
    """
    if witness:
        head = b"\x95" + _string_head(len(name))
        tail = _NIL + _string_head(len(witness)) + witness
        return b"".join((head, name, _BALLOT_HEAD, ballot, bytes((flags,)), tail))
    return b"".join(
        (_ROW_HEADS[len(name)], name, _BALLOT_HEAD, ballot, bytes((flags,)), summary or _NIL)
    )


def digest_of_page(page: bytes) -> bytes:
    """Return the digest stored in an encoded page."""
    return page[-16:]


def without_rows(page: bytes) -> bytes:
    """Return an encoded page with its rows removed."""
    return encode_page([], truncated=page[-19] == 0xC3, digest=digest_of_page(page))


def encode_page(encoded_rows: list[bytes], *, truncated: bool, digest: bytes) -> bytes:
    """Encode a `Page` from encoded rows."""
    head = b"\x93\xdd" + len(encoded_rows).to_bytes(4, "big")
    tail = (b"\xc3" if truncated else b"\xc2") + b"\xc4\x10" + digest
    return b"".join((head, *encoded_rows, tail))
