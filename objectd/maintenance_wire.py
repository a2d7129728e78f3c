"""Messages that background jobs exchange with objectd, and their decoders. Pure.

The jobs are repair, rebalancing, scrubbing, tombstone reclamation and the orphan sweep. Operation
codes, reply statuses and the encoder are in `objectd.wire`.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from core.ballot import ZERO
from objectd.wire import Byte, Count, Id, Limit, Name, Short, Word

# An ID with an optional fragment number. Empty means from the start.
After = Annotated[bytes, msgspec.Meta(max_length=17)]
IdOrEmpty = Annotated[bytes, msgspec.Meta(max_length=16)]

INDEX = -1  # Stands for the tallies of index ranges where a policy ID is expected.
# Partition numbers by policy ID or INDEX.
PartitionLists = dict[Annotated[int, msgspec.Meta(ge=INDEX, le=0xFFFF)], list[Word]]
TallyCursor = tuple[int, int]  # The time (µs) at which a device was opened, and a change count.


class Floor(msgspec.Struct, array_like=True, frozen=True):
    """Request to raise a range's tombstone floor durably to `floor`.

    The device then neither promises nor accepts ballots at or below `floor`. `common_floor` is an
    earlier floor that every replica is known to have stored. A device with a lower floor must have
    been restored from an older copy, so it starts to resynchronise its registers.
    """

    range_id: Id
    config: Word
    floor: Id
    common_floor: IdOrEmpty = b""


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
    floor: IdOrEmpty = b""


class RangesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of a device's ranges, ordered by (partition, ID).

    `partition` restricts the listing to one partition. `counted` means that the caller counts the
    reply towards a majority. A device that may have lost registers rejects such a request.
    """

    after: After
    limit: Limit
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
    limit: Limit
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


class PartitionBlobsCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the intact fragments of one policy in several partitions.

    The reply maps partitions to complete lists. It omits the partitions that do not fit in `limit`.
    """

    policy: Short
    partitions: list[Word]
    limit: Limit


class PartitionsCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of per-partition tallies, in key order.

    `after` is the key of the last row received, or empty to start.
    """

    after: Annotated[bytes, msgspec.Meta(max_length=7)]
    limit: Limit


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


class RangeTallyRow(msgspec.Struct, array_like=True, frozen=True):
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


class ChangedTalliesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the partitions whose tallies changed after `cursor`.

    `among` restricts the reply to these partitions.
    """

    cursor: TallyCursor | None
    among: PartitionLists | None = None


class ChangedTallies(msgspec.Struct, array_like=True, frozen=True):
    """The changed partitions, and the cursor for the next request.

    `full` means that the device could not serve the cursor. It then lists the partitions that hold
    data instead.
    """

    cursor: TallyCursor
    full: bool
    partitions: PartitionLists


class Tallies(msgspec.Struct, array_like=True, frozen=True):
    """The stored tallies of the requested partitions."""

    pieces: list[PiecesRow]
    ranges: list[RangeTallyRow]


class HaveCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to check which of these (blob, fragment) pairs the device holds."""

    pieces: list[tuple[Id, Byte]]


class GenerationState(msgspec.Struct, array_like=True, frozen=True):
    """The number of a device's latest garbage collection pass, and when that pass started.

    `started_us` is by the device's clock. `complete` is True if the device can still list the
    records that it held at that time.
    """

    number: int
    started_us: int
    complete: bool


class SweepCall(msgspec.Struct, array_like=True, frozen=True):
    """Request to begin or end a pass of blob garbage collection (the orphan sweep) on a device.

    `number` is the pass's number, called its generation. BEGIN_SWEEP raises the device's generation
    to `number` if it is lower. END_SWEEP ends pass `number`.
    """

    number: Annotated[int, msgspec.Meta(ge=1, le=0xFFFFFFFF)]


class ReferencesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a page of the records that reference blobs, for garbage collection.

    `number` is the generation of the sweep pass. Without `replaced`, the device lists its current
    records. With `replaced`, it lists the records that were replaced since the pass began. If
    `number` is 0, the device lists its current records regardless of its generation.
    """

    number: Word
    replaced: bool
    after: bytes


class ReferencingRecord(msgspec.Struct, array_like=True, frozen=True):
    """A record that references blobs. The name is empty if the record was replaced."""

    range_id: bytes
    name: bytes
    ballot: bytes
    meta: bytes


class ReferencesPage(msgspec.Struct, array_like=True, frozen=True):
    """A page of rows in key order. `after` is empty on the last page."""

    rows: list[ReferencingRecord]
    after: bytes


class DropPieces(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete these (blob, fragment) pairs."""

    pieces: list[tuple[Id, Byte]]


class DamagesCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for a device's damaged items that have not been replaced yet."""

    limit: Limit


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


class DropRanges(msgspec.Struct, array_like=True, frozen=True):
    """Request to delete a partition's ranges from a device.

    It applies only if the device is not a replica in ring `epoch` or later.
    """

    partition: Word
    epoch: Word


class Relearned(msgspec.Struct, array_like=True, frozen=True):
    """Resynchronisation result for a device in doubt, which may have lost registers.

    If `range_id` is set, `names` lists (name, ballot) pairs of that range that no other replica
    holds, and the device removes them. If `range_id` is empty, resynchronisation is complete and
    the device votes again.
    """

    doubt: Count
    range_id: IdOrEmpty = b""
    names: list[tuple[bytes, bytes]] = []


def piece_partition(policy: int, partition: int, fragment: int) -> bytes:
    """Return the `PARTITIONS` sort key: policy (2 bytes), partition (4), fragment (1)."""
    return policy.to_bytes(2, "big") + partition.to_bytes(4, "big") + bytes((fragment,))


decode_floor = msgspec.msgpack.Decoder(Floor).decode
decode_tombstones_call = msgspec.msgpack.Decoder(TombstonesCall).decode
decode_tombstones = msgspec.msgpack.Decoder(Tombstones).decode
decode_rows = msgspec.msgpack.Decoder(RowsCall).decode
decode_generation = msgspec.msgpack.Decoder(GenerationState).decode
decode_sweep = msgspec.msgpack.Decoder(SweepCall).decode
decode_references_call = msgspec.msgpack.Decoder(ReferencesCall).decode
decode_references = msgspec.msgpack.Decoder(ReferencesPage).decode
decode_count = msgspec.msgpack.Decoder(int).decode
decode_ranges_call = msgspec.msgpack.Decoder(RangesCall).decode
decode_ranges = msgspec.msgpack.Decoder(list[RangeRow]).decode
decode_blobs_call = msgspec.msgpack.Decoder(BlobsCall).decode
decode_blobs = msgspec.msgpack.Decoder(list[BlobRow]).decode
decode_partition_blobs_call = msgspec.msgpack.Decoder(PartitionBlobsCall).decode
decode_partition_blobs = msgspec.msgpack.Decoder(dict[int, list[BlobRow]]).decode
decode_partitions_call = msgspec.msgpack.Decoder(PartitionsCall).decode
decode_pieces = msgspec.msgpack.Decoder(list[PiecesRow]).decode
decode_range_tallies = msgspec.msgpack.Decoder(list[RangeTallyRow]).decode
decode_changed_tallies_call = msgspec.msgpack.Decoder(ChangedTalliesCall).decode
decode_changed_tallies = msgspec.msgpack.Decoder(ChangedTallies).decode
decode_partition_lists = msgspec.msgpack.Decoder(PartitionLists).decode
decode_tallies = msgspec.msgpack.Decoder(Tallies).decode
decode_flag = msgspec.msgpack.Decoder(bool).decode
decode_have_call = msgspec.msgpack.Decoder(HaveCall).decode
decode_have = msgspec.msgpack.Decoder(list[bool]).decode
decode_drop_pieces = msgspec.msgpack.Decoder(DropPieces).decode
decode_scrub_call = msgspec.msgpack.Decoder(ScrubCall).decode
decode_damages_call = msgspec.msgpack.Decoder(DamagesCall).decode
decode_damages = msgspec.msgpack.Decoder(Damages).decode
decode_relearned = msgspec.msgpack.Decoder(Relearned).decode
decode_drop_ranges = msgspec.msgpack.Decoder(DropRanges).decode
