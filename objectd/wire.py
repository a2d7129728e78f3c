"""Messages between the store client and objectd, and their codec. Pure.

This is the only `objectd` module that other packages may import. Heads are msgpack arrays, and
bodies are raw bytes.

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
from core.limits import OBJECT_NAME_BYTES_MAX

# Operations.
PREPARE = 1
ACCEPT = 2
READ = 3
FENCE = 4
LIST = 5
STATS = 6
EXPIRED = 7
RANGES = 8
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
TELL_RING = 22
FORGET_RANGES = 23
RELEARNED = 24
FLOOR = 30
TOMBSTONES = 31
HOLDS = 32
RECLAIM = 33
GENERATION = 34
BEGIN_SWEEP = 35
NAMING = 36
END_SWEEP = 37
TOUCH = 38
PREPARE_SERIES = 39
GET_STRETCHES = 40
PLACE_BLOB = 41
ACCEPT_ALL = 42

# Reply statuses.
OK = 0
REFUSED = 1  # A higher ballot is promised or stored. The head is a Refusal.
# The range is fenced at a later stage. The head is a Refusal with that stage's ballot.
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
UNSEEN = 11  # The server cannot read the shared memory. Send the body in the frame.

# Record flags.
LIVE = 1  # The record is counted and listed.
DAMAGED = 2  # In listing rows: this replica has only the ballot.
GONE = 4  # The record is a tombstone, which may be reclaimed later.
NAMES = 8  # The record references blobs.
HIDDEN = 16  # The record has data, but is listed only if hidden names are requested.

# The part of a register that a call requests.
WANT_BALLOT = 0
WANT_META = 1
WANT_ALL = 2

ANY_CONFIG = CONFIG_MAX  # Matches any replica set of the range. Used by background jobs.
ANY_STAGE = STAGE_MAX

RANGE_BYTES = 16
BLOB_ID_BYTES = 16
# Stamp of a record that references only blobs that its parent referenced.
NOTHING_NEW = 0xFFFFFFFF
ACCEPTS_MAX = 1024  # Maximum per call.
NAME_BYTES_MAX = OBJECT_NAME_BYTES_MAX + 64  # Parts and uploads append their IDs.
SUMMARY_BYTES_MAX = 0xFFFF

Id = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]  # IDs, ballots and digests.
Name = Annotated[bytes, msgspec.Meta(max_length=NAME_BYTES_MAX)]
Byte = Annotated[int, msgspec.Meta(ge=0, le=0xFF)]
Short = Annotated[int, msgspec.Meta(ge=0, le=SUMMARY_BYTES_MAX)]
Word = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
Count = Annotated[int, msgspec.Meta(ge=0)]
After = Annotated[
    bytes, msgspec.Meta(max_length=17)
]  # An ID with an optional fragment number. Empty means from the start.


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
    """Request to store a record at `ballot`.

    The body is summary + meta + inline.

    `chosen` means that a majority is known to hold exactly this record, so promises cannot block
    it. The majority held it when the range had the given `floor`.

    For a record that references blobs, `basis` is the generation of the device from which its
    parent was read. `stamp` is the lowest stamp of the newly referenced blobs.

    `alone` means that the caller is unlikely to send another request before the reply. `settles`
    means that some replica already holds the record, and the name is unreadable until a majority
    does.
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


class AcceptAll(msgspec.Struct, array_like=True, frozen=True):
    """Request to store the frame's body under several names, one `Accept` head each.

    The reply is sent after all accepts have finished. If any failed, the reply is that of a failed
    one.
    """

    heads: Annotated[list[bytes], msgspec.Meta(min_length=1, max_length=ACCEPTS_MAX)]


class Rejection(msgspec.Struct, array_like=True, frozen=True):
    """The ballot that blocks a call: promised, stored, or the floor after a restart."""

    ballot: bytes


class Read(msgspec.Struct, array_like=True, frozen=True):
    """Request to read a register at a stage.

    `config` is the epoch in which the caller's replica set took effect.
    """

    range_id: Id
    name: Name
    stage: Word
    want: Byte
    config: Word


class Fence(msgspec.Struct, array_like=True, frozen=True):
    """Request to durably reject all later calls below `stage` in a range."""

    range_id: Id
    stage: Word
    config: Word


class Floor(msgspec.Struct, array_like=True, frozen=True):
    """Request to durably stop promising and accepting at or below `floor` in a range.

    `known` is a floor that every replica has had. A replica without it was restored from an older
    copy and enters the doubt state.
    """

    range_id: Id
    config: Word
    floor: Id
    known: bytes = b""


class TombstonesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of a range's tombstones with ballots up to `upto`.

    `after` is the cursor returned with the previous page.
    """

    range_id: Id
    config: Word
    after: bytes
    upto: Id


class Tombstones(msgspec.Struct, array_like=True, frozen=True):
    """A page of unordered names and ballots. `after` is empty on the last page."""

    rows: list[tuple[bytes, bytes]]
    after: bytes


class RowsCall(msgspec.Struct, array_like=True, frozen=True):
    """Names of a range with their ballots, for HOLDS and RECLAIM.

    HOLDS checks whether exactly these tombstones are stored, and RECLAIM removes them. A replica
    removes a name only if it holds a tombstone at exactly that ballot, at or below the range's
    floor. For RECLAIM, `floor` is a floor that every replica has reached.
    """

    range_id: Id
    config: Word
    rows: list[tuple[Name, Id]]
    floor: bytes = b""


class ListCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to list the names of a range in byte order.

    Bounds are exclusive, and an empty bound means none. These options change the reply:

    - `digest_only` returns only the page digest, to confirm another replica's page.
    - `dead` includes tombstones, for merging replicas that differ. `delimiter` must then be empty.
    - `known` is the digest of a page that the caller has. If the page is unchanged, the reply has
      no rows.
    - `hidden` includes hidden names.
    """

    range_id: Id
    stage: Word
    config: Word
    prefix: bytes
    delimiter: bytes
    marker: bytes
    end_marker: bytes
    limit: Count
    reverse: bool
    digest_only: bool = False
    dead: bool = False
    known: bytes = b""
    hidden: bool = False

    @property
    def shown(self) -> int:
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
    """Request for range statistics, with the replica set config of each range."""

    range_ids: list[Id]
    configs: list[Word]


class RangeStats(msgspec.Struct, array_like=True, frozen=True):
    """The count and size of a range's live registers.

    `digest` (16 bytes) combines every stored (name, ballot) pair. `held` also counts tombstones. No
    ballot at or below `floor` is promised or accepted.
    """

    count: int
    size_bytes: int
    digest: bytes
    top: bytes
    stage: int = 0
    held: int = 0
    floor: bytes = ZERO


class ExpiredCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the registers that expire before `before_s`."""

    before_s: Count
    limit: Count


class ExpiredRow(msgspec.Struct, array_like=True, frozen=True):
    """An expired register. `stage` is the stage of its range."""

    range_id: bytes
    name: bytes
    ballot: bytes
    stage: int


class RangesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of a device's ranges, ordered by (partition, ID).

    `partition` restricts the listing to one partition. `counted` means that the reply counts as a
    replica's vote.
    """

    after: After
    limit: Count
    partition: Word | None = None
    counted: bool = False


class RangeRow(msgspec.Struct, array_like=True, frozen=True):
    """A range with its stage and the digest of every stored (name, ballot) pair."""

    range_id: bytes
    digest: bytes
    stage: int
    floor: bytes = ZERO


class BlobsCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of a device's blobs, ordered by (partition, ID, fragment).

    `partition` and `policy` filter the listing. `bad` includes fragments that failed verification.
    """

    after: After
    limit: Count
    partition: Word | None = None
    policy: Short | None = None
    bad: bool = False


class BlobRow(msgspec.Struct, array_like=True, frozen=True):
    """A stored fragment.

    `total` is the length of its stripe, and `size` is the length of the fragment.
    """

    blob: bytes
    fragment: int
    policy: int
    total: int
    size: int
    stamp: int = 0


class PartitionsCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of per-partition tallies, in key order.

    `after` is the key of the last row received, or empty to start.
    """

    after: Annotated[bytes, msgspec.Meta(max_length=7)]
    limit: Count


class PiecesRow(msgspec.Struct, array_like=True, frozen=True):
    """Tally of a device's fragments for one partition and fragment number.

    Replicas have fragment number 0. `digest` combines the blob IDs, so it is equal on all devices
    that hold fragments of the same blobs.
    """

    policy: int
    partition: int
    fragment: int
    pieces: int
    size_bytes: int
    digest: bytes

    @property
    def key(self) -> bytes:
        """Cursor for the next page."""
        return piece_partition(self.policy, self.partition, self.fragment)


class RangesOfRow(msgspec.Struct, array_like=True, frozen=True):
    """Tally of a device's index ranges in one partition.

    `digest` combines their IDs, digests and stages.
    """

    partition: int
    ranges: int
    registers: int
    digest: bytes

    @property
    def key(self) -> bytes:
        """Cursor for the next page."""
        return self.partition.to_bytes(4, "big")


class HaveCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to check which of these (blob, fragment) pairs the device holds."""

    pieces: list[tuple[Id, Byte]]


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


class GetStretches(msgspec.Struct, array_like=True, frozen=True):
    """Request to read short (blob, fragment, start, length) ranges of many blobs.

    The reply head lists each range's checksum, which is empty if this copy cannot supply the range.
    The body joins the ranges.
    """

    wanted: list[tuple[Id, Byte, Count, Count]]


class DropBlobs(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete all local fragments of these blobs.

    If `below` is nonzero, a blob is deleted only if all its local fragments were written and
    touched before that generation.
    """

    blobs: list[Id]
    below: Word = 0


class GenerationState(msgspec.Struct, array_like=True, frozen=True):
    """A device's sweep generation and its start time (µs, by the device's clock).

    `whole` is True if the device can still list its contents as of that time.
    """

    number: int
    begun_us: int
    whole: bool


class SweepCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to raise the sweep generation, or to end that generation's pass."""

    number: Annotated[int, msgspec.Meta(ge=1, le=0xFFFFFFFF)]


class NamingCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the records that referenced blobs when the generation was raised.

    With `replaced`, list the records that have been replaced since then. Number 0 lists the current
    records, regardless of generation.
    """

    number: Word
    replaced: bool
    after: bytes


class NamingRow(msgspec.Struct, array_like=True, frozen=True):
    """A record that references blobs. The name is empty if the record was replaced."""

    range_id: bytes
    name: bytes
    ballot: bytes
    meta: bytes


class Naming(msgspec.Struct, array_like=True, frozen=True):
    """A page of rows in key order. `after` is empty on the last page."""

    rows: list[NamingRow]
    after: bytes


class TouchCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to stamp blobs with the current generation before referencing them."""

    blobs: list[Id]


class DropPieces(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete these (blob, fragment) pairs."""

    pieces: list[tuple[Id, Byte]]


class DamagesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a device's damaged items that have not been replaced yet."""

    limit: Count


class ScrubCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to start a scrub round now. A nonzero rate becomes the new rate."""

    rate_bytes_s: Count = 0


class LostPiece(msgspec.Struct, array_like=True, frozen=True):
    """A damaged fragment. `total` is the length of its stripe."""

    blob: bytes
    fragment: int
    policy: int
    total: int


class LostRegister(msgspec.Struct, array_like=True, frozen=True):
    """A damaged register of which only the ballot remains."""

    range_id: bytes
    name: bytes


class Damages(msgspec.Struct, array_like=True, frozen=True):
    """A sample of damaged fragments and registers that varies between calls."""

    pieces: list[LostPiece]
    registers: list[LostRegister]


class ForgetRanges(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete a partition's ranges from a device.

    It applies only if the device is not a replica in ring `epoch` or later.
    """

    partition: Word
    epoch: Word


class Relearned(msgspec.Struct, array_like=True, frozen=True):
    """Relearning result for a device in `doubt`.

    With a range, no other replica holds these names and ballots, so the device removes them.
    Without a range, relearning is complete and the device participates again.
    """

    doubt: Count
    range_id: bytes = b""
    names: list[tuple[bytes, bytes]] = []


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
      relearn them.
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


def piece_partition(policy: int, partition: int, fragment: int) -> bytes:
    """Return the `PARTITIONS` sort key: policy (2 bytes), partition (4), fragment (1)."""
    return policy.to_bytes(2, "big") + partition.to_bytes(4, "big") + bytes((fragment,))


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
decode_held = msgspec.msgpack.Decoder(ReplicaState).decode
decode_accept = msgspec.msgpack.Decoder(Accept).decode
decode_accept_all = msgspec.msgpack.Decoder(AcceptAll).decode
decode_refusal = msgspec.msgpack.Decoder(Rejection).decode
decode_read = msgspec.msgpack.Decoder(Read).decode
decode_fence = msgspec.msgpack.Decoder(Fence).decode
decode_floor = msgspec.msgpack.Decoder(Floor).decode
decode_tombstones_call = msgspec.msgpack.Decoder(TombstonesCall).decode
decode_tombstones = msgspec.msgpack.Decoder(Tombstones).decode
decode_rows = msgspec.msgpack.Decoder(RowsCall).decode
decode_generation = msgspec.msgpack.Decoder(GenerationState).decode
decode_sweep = msgspec.msgpack.Decoder(SweepCall).decode
decode_naming_call = msgspec.msgpack.Decoder(NamingCall).decode
decode_naming = msgspec.msgpack.Decoder(Naming).decode
decode_touch = msgspec.msgpack.Decoder(TouchCall).decode
decode_stamps = msgspec.msgpack.Decoder(list[int | None]).decode
decode_count = msgspec.msgpack.Decoder(int).decode
decode_list = msgspec.msgpack.Decoder(ListCall).decode
decode_stats_call = msgspec.msgpack.Decoder(StatsCall).decode
decode_stats = msgspec.msgpack.Decoder(list[RangeStats]).decode
decode_expired_call = msgspec.msgpack.Decoder(ExpiredCall).decode
decode_expired = msgspec.msgpack.Decoder(list[ExpiredRow]).decode
decode_ranges_call = msgspec.msgpack.Decoder(RangesCall).decode
decode_ranges = msgspec.msgpack.Decoder(list[RangeRow]).decode
decode_blobs_call = msgspec.msgpack.Decoder(BlobsCall).decode
decode_blobs = msgspec.msgpack.Decoder(list[BlobRow]).decode
decode_partitions_call = msgspec.msgpack.Decoder(PartitionsCall).decode
decode_pieces = msgspec.msgpack.Decoder(list[PiecesRow]).decode
decode_ranges_of = msgspec.msgpack.Decoder(list[RangesOfRow]).decode
decode_have_call = msgspec.msgpack.Decoder(HaveCall).decode
decode_have = msgspec.msgpack.Decoder(list[bool]).decode
decode_put_blob = msgspec.msgpack.Decoder(PutBlob).decode
decode_place_blob = msgspec.msgpack.Decoder(LocateBlob).decode
decode_blob_place = msgspec.msgpack.Decoder(BlobLocation).decode
decode_get_blob = msgspec.msgpack.Decoder(GetBlob).decode
decode_get_stretches = msgspec.msgpack.Decoder(GetStretches).decode
decode_sums = msgspec.msgpack.Decoder(list[bytes]).decode
decode_blob_bytes = msgspec.msgpack.Decoder(BlobBytes).decode
decode_drop = msgspec.msgpack.Decoder(DropBlobs).decode
decode_drop_pieces = msgspec.msgpack.Decoder(DropPieces).decode
decode_scrub_call = msgspec.msgpack.Decoder(ScrubCall).decode
decode_damages_call = msgspec.msgpack.Decoder(DamagesCall).decode
decode_damages = msgspec.msgpack.Decoder(Damages).decode
decode_relearned = msgspec.msgpack.Decoder(Relearned).decode
decode_forget_ranges = msgspec.msgpack.Decoder(ForgetRanges).decode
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
