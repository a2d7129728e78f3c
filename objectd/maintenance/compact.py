"""Log compaction: mostly dead sealed segments are copied out and removed.

Compaction re-appends each record that the index still points to. At recovery the latest copy wins:
registers by ballot, blobs by log position. A segment is removed only when nothing points to it.
`choose_segment` is a pure function.

Compaction runs in the background, one segment at a time, at a bounded rate. A segment with a
corrupt record is kept, and the others are still compacted.

On a nearly full disk, only segments that fit are copied, and the active segment is sealed early if
part of it is dead. Dead blobs are also released in place (`objectd.maintenance.hole_punch`).
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from core.ballot import ZERO
from core.errors import Corrupt
from core.limits import MIB
from objectd import wire
from objectd.device import INDEX_FREE_BYTES_MIN, LOW_BYTES, Device
from objectd.index import rows
from objectd.index.interface import BAD_ROW
from objectd.index.segment_rows import mark_damaged, read_indexed_record, scan_indexed_records
from objectd.log import record as records
from objectd.log.segment_scanner import ScannedRecord
from objectd.maintenance import hint_files
from objectd.maintenance.hole_punch import punch_dead_blobs

log = logging.getLogger("ringstack.objectd")

LIVE_RATIO_MAX = 0.6  # A segment with a higher share of live bytes is not worth copying.
DEAD_BYTES_MIN = 1 * MIB
# Maximum share of live bytes at which the active segment is sealed early on a nearly full disk.
SEAL_RATIO_MAX = 7 / 8
# On a nearly full disk, the active segment is always sealed at this size, because its live data
# must fit in the remaining space.
SEAL_BYTES = 32 * MIB
MIN_BUDGET_BYTES = 4 * MIB
DEVICES_PER_DISK = 4  # Number of devices that may copy into the same free space concurrently.
CHECK_S = 30.0
LOW_CHECK_S = 5.0  # Check interval on a nearly full disk.
RATE_BYTES_S = 64 * MIB
BATCH_RECORDS = 128  # Records copied per batch, so that they share one sync.
BATCH_BYTES = 4 * MIB
# Pause after a full batch, as a multiple of its duration. Small records cost more CPU time than
# their size suggests, and the device's clients wait for the same event loop.
PAUSE_FACTOR = 4
BACKLOG_BYTES_MAX = 2048 * MIB  # There are no pauses if dead bytes exceed live bytes by this much.
PACED_S_MAX = 600.0  # Pauses end after this time, because other maintenance is waiting.
STAGE_BYTES = 4  # Size of the stage in a FENCE record.
# Copied state records count as live for this long. Otherwise they would be copied endlessly.
CARRIED_S = 3600.0
SALVAGE_RETRY_S = 300.0  # Salvage is retried earlier if repair has replaced a record.
TOUCH_BATCH = 10_000  # Blobs per TOUCH record.


class Candidate(NamedTuple):
    """A sealed segment, with its size and the known number of bytes to copy."""

    segment: int
    total_bytes: int
    live_bytes: int


def choose_segment(
    candidates: Sequence[Candidate],
    *,
    ratio_max: float = LIVE_RATIO_MAX,
    budget_bytes: int | None = None,
) -> int | None:
    """Return the segment with the lowest share of live bytes.

    Return None if no segment is worth compacting or fits in `budget_bytes`.
    """
    eligible = [
        candidate
        for candidate in candidates
        if candidate.total_bytes - candidate.live_bytes >= DEAD_BYTES_MIN
        and candidate.live_bytes <= candidate.total_bytes * ratio_max
        and (budget_bytes is None or candidate.live_bytes <= max(0, budget_bytes))
    ]
    if not eligible:
        return None
    return min(eligible, key=lambda c: (c.live_bytes / max(1, c.total_bytes), c.segment)).segment


def candidates(device: Device) -> list[Candidate]:
    """Return the sealed segments of a device that may be compacted.

    A segment is excluded while a garbage collection pass needs its records. It is also excluded if
    its compaction failed and its live bytes have not changed since.
    """
    return [
        candidate_of(device, number)
        for number in device.log.segments
        if number != device.log.active
        and not _is_stuck(device, number)
        and number not in device.generation.pinned_segments
    ]


def _is_stuck(device: Device, number: int) -> bool:
    """Return True if compacting a segment failed and its live bytes have not changed since."""
    return device.stuck_segments.get(number) == device.segment_live(number)


def candidate_of(device: Device, number: int) -> Candidate:
    """Return the compaction candidate for a segment."""
    carried, until_s = device.carried_state.get(number, (0, 0.0))
    state_bytes = carried if _now_s() < until_s else 0
    return Candidate(
        number, device.log.segment_bytes(number), device.segment_live(number) + state_bytes
    )


async def compact_once(
    device: Device, *, ratio_max: float = LIVE_RATIO_MAX, paced: bool = False
) -> int | None:
    """Compact one segment and return its number, or None if there was no work.

    With `paced`, compaction leaves most of the time to clients, unless space is needed urgently.
    """
    if device.log.failed is None and _is_low_on_space(device):
        await _seal_dead_segment(device)
        await _release_dead_blobs(device)
    if device.log.failed is not None:
        return None
    segment = _next_broken_segment(device)
    if segment is None:
        choose = partial(
            choose_segment, ratio_max=ratio_max, budget_bytes=_copy_budget_bytes(device)
        )
        segment = choose(sealed := candidates(device))
        if segment is not None and (snapshot := device.snapshot) is not None:
            snapshot.retains_space |= segment <= snapshot.position[0]
            segment = choose([each for each in sealed if each.segment > snapshot.position[0]])
    if segment is None:
        return None
    try:
        if segment in device.damage.broken_segments:
            await salvage_segment(device, segment)
        else:
            await compact_segment(device, segment, paced=paced and not _is_far_behind(device))
    except Corrupt as error:
        if error.code == BAD_ROW:
            device.on_index_corrupt(error)
            return None
        if error.code == "DamagedLog":
            device.damage.broken_segments.add(segment)
        live = device.segment_live(segment)
        device.damage.postponed[segment] = (live, _now_s() + SALVAGE_RETRY_S)
        log.error(
            "%s: segment %d cannot be compacted: %s", device.identity.name, segment, error.message
        )
        device.stuck_segments[segment] = device.segment_live(segment)
    return segment


def _copy_budget_bytes(device: Device) -> int:
    """Return how many bytes may be copied.

    A small amount is always allowed, because a nearly dead segment may be the only one that can be
    removed.
    """
    free_bytes = device.disk.free_bytes()
    minimum = min(MIN_BUDGET_BYTES, free_bytes + device.reserved_bytes) // DEVICES_PER_DISK
    return max(minimum, (free_bytes - INDEX_FREE_BYTES_MIN) // DEVICES_PER_DISK)


def _is_low_on_space(device: Device) -> bool:
    return device.disk.free_bytes() < LOW_BYTES


async def _release_dead_blobs(device: Device) -> None:
    try:
        await punch_dead_blobs(device)
    except Corrupt as error:
        if error.code == BAD_ROW:
            device.on_index_corrupt(error)
        else:  # The scrub handles this damage.
            log.info("%s: failed to release dead blobs: %s", device.identity.name, error.message)


def _is_far_behind(device: Device) -> bool:
    status = device.status()
    return status.log_bytes - 2 * status.live_bytes > BACKLOG_BYTES_MAX


async def compact_segment(device: Device, segment: int, *, paced: bool = False) -> None:
    """Copy the live records out of a sealed segment and remove it.

    Raises:
        Corrupt: A record is damaged, or part of the segment is still in use.
        OSError: A disk operation failed.
    """
    # Otherwise, records that the index has not committed would also need copying.
    device.commit_index()
    scan = device.log.scan(segment)
    copied, began_s = 0, _now_s()
    while batch := await device.env.offload(lambda: _next_batch(scan)):
        live_records = [scanned for scanned in batch if is_needed(device, scanned)]
        results = await asyncio.gather(
            *(_copy_record(device, scanned) for scanned in live_records), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result
        size = sum(scanned.position.length for scanned in live_records)
        copied += size
        pause_s = size / RATE_BYTES_S
        if paced and len(batch) == BATCH_RECORDS and not _is_low_on_space(device):
            pause_s = max(pause_s, min(PAUSE_FACTOR * (_now_s() - began_s), LOW_CHECK_S))
        await asyncio.sleep(pause_s)
        began_s = _now_s()
    await _remove_segment(device, segment)
    log.info("segment %d compacted, %d live bytes copied", segment, copied)


def _next_broken_segment(device: Device) -> int | None:
    """Return a segment with broken record boundaries that is due for salvage."""
    if device.generation.pinned_segments or device.snapshot is not None:
        return None  # A sweep or a backup needs the old records to stay in place.
    for number in sorted(device.damage.broken_segments):
        if number == device.log.active:
            device.log.roll()  # The segment is salvaged after the next write has sealed it.
        elif number not in device.log.segments:
            device.damage.broken_segments.discard(number)
        else:
            live, until_s = device.damage.postponed.get(number, (-1, 0.0))
            if live != device.segment_live(number) or until_s <= _now_s():
                return number
    return None


def _now_s() -> float:
    return asyncio.get_running_loop().time()


async def salvage_segment(device: Device, segment: int) -> None:
    """Rewrite a broken segment's indexed records and state, then remove it.

    The segment may have held deletion records. They apply to older records that are gone from the
    index but that a rebuild would find again. Every older segment is therefore rewritten too.

    Raises:
        Corrupt: Repair has not yet replaced all damaged records, or older segments cannot be
            rewritten.
        OSError: A disk operation failed.
    """
    async with contextlib.aclosing(scan_indexed_records(device, segment)) as indexed_records:
        async for indexed in indexed_records:
            read = await read_indexed_record(device, indexed)
            if read is None:
                mark_damaged(device, indexed)
            elif is_needed(device, read.scanned):
                await _await_write(partial(device.rewrite, read.scanned, read.raw, read.body))
                await asyncio.sleep(indexed.position.length / RATE_BYTES_S)
    await _write_state(device)
    for older in device.log.segments:
        if older < segment and older not in device.damage.broken_segments:
            if device.segment_live(older) > device.disk.free_bytes() - INDEX_FREE_BYTES_MIN:
                raise Corrupt("NoRoom", "older segments have to be rewritten first")
            await compact_segment(device, older)
    if device.log.segments[0] < segment:
        raise Corrupt("OlderBroken", "an older segment is also damaged")
    await _remove_segment(device, segment)
    device.damage.broken_segments.discard(segment)
    log.warning("%s: segment %d was damaged and has been replaced", device.identity.name, segment)


async def _write_state(device: Device) -> None:
    """Append the device's state to the log again, because a damaged segment may have held it.

    The state is the promise ceiling, the garbage collection generation, the blobs' generation
    stamps, and each range's fence and tombstone floor.
    """
    await _await_write(lambda done: device.write_ceiling(device.stored_ceiling_us, done))
    if device.generation.number:
        await _await_write(partial(device.generation.raise_to, device.generation.number))
    for stamp, blobs in _blobs_by_stamp(device).items():
        for start in range(0, len(blobs), TOUCH_BATCH):
            ids = b"".join(blobs[start : start + TOUCH_BATCH])
            key = stamp.to_bytes(4, "big")
            await _await_write(partial(device.write, records.TOUCH, key, ids, ()))
    for range_id in device.ranges():
        stats = device.stats(range_id)
        if stats.stage:
            stage = stats.stage.to_bytes(STAGE_BYTES, "big")
            await _await_write(partial(device.write, records.FENCE, range_id, stage, ()))
        if stats.floor != ZERO:
            await _await_write(partial(device.reclaim.write_floor, range_id, stats.floor))


def _blobs_by_stamp(device: Device) -> dict[int, list[bytes]]:
    """Return blob IDs grouped by generation stamp, omitting stamps two or more generations old."""
    blobs_by_stamp: dict[int, list[bytes]] = {}
    for key, value in device.index.scan(rows.BLOB_TABLE, rows.after_table(rows.BLOB_TABLE)):
        stamp = rows.unpack_blob(value).stamp
        if stamp and stamp >= device.generation.number - 1:
            blobs_by_stamp.setdefault(stamp, []).append(key[rows.PARTITIONED_BYTES : -1])
    return blobs_by_stamp


async def _await_write(write: Callable[[Callable[[OSError | None], None]], None]) -> None:
    """Wait until a write is durable, and raise OSError if it fails."""
    done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
    write(done.set_result)
    error = await done
    if error is not None:
        raise error


async def _wait_for_snapshot(device: Device, segment: int) -> None:
    """Wait for a snapshot that was taken while the segment was being compacted.

    A snapshot that is taken from now on has no record in that segment.
    """
    if (snapshot := device.snapshot) is not None and segment <= snapshot.position[0]:
        snapshot.retains_space = True
        await snapshot.ended.wait()


async def _remove_segment(device: Device, segment: int) -> None:
    await _wait_for_snapshot(device, segment)
    # Another disk may now be mounted here, with segments of the same names.
    device.log.require_directory()
    await device.env.offload(partial(device.write_segment_list, without=segment))
    if device.segment_live(segment) > 0:
        raise Corrupt(
            "StillAlive", f"{device.segment_live(segment)} bytes of the segment are still in use"
        )
    device.commit_index()
    device.log.require_directory()
    device.remove_segment(segment)
    device.commit_index()


def _next_batch(scan: Iterator[ScannedRecord]) -> list[ScannedRecord]:
    batch: list[ScannedRecord] = []
    size = 0
    for scanned in itertools.islice(scan, BATCH_RECORDS):
        batch.append(scanned)
        size += scanned.position.length
        if size > BATCH_BYTES:
            break
    return batch


async def _seal_dead_segment(device: Device) -> None:
    """Seal the active segment early, so that compaction can reclaim its dead records.

    Do nothing if the segment is smaller than `SEAL_BYTES` and too much of it is still live.
    """
    active = candidate_of(device, device.log.active)
    if (
        active.total_bytes < SEAL_BYTES
        and choose_segment([active], ratio_max=SEAL_RATIO_MAX) is None
    ):
        return
    device.log.roll()
    with contextlib.suppress(OSError):
        await _await_write(lambda done: device.write_ceiling(device.stored_ceiling_us, done))


def is_needed(device: Device, scanned: ScannedRecord) -> bool:
    """Return True if a record is indexed or holds state that must be preserved."""
    kind = scanned.header.kind
    if kind in {records.REGISTER, records.BLOB}:
        return device.points_to(scanned)
    if kind == records.FENCE:
        return device.stats(scanned.key).stage <= int.from_bytes(scanned.head, "big")
    if kind == records.CEILING:
        return device.stored_ceiling_us <= int.from_bytes(scanned.head, "big")
    if kind in {
        records.DROP,
        records.DROP_PIECES,
    }:  # An older segment may still hold a copy, which must stay dropped.
        limit = records.drop_limit(scanned.key) or scanned.position
        return device.log.segments[0] < limit.segment or device.is_uncommitted(scanned.position)
    if kind == records.FLOOR:
        return device.stats(scanned.key).floor <= scanned.head
    if kind == records.FORGET:
        limit = records.drop_limit(scanned.key[wire.RANGE_BYTES :]) or scanned.position
        return device.log.segments[0] < limit.segment or device.is_uncommitted(scanned.position)
    if kind == records.GENERATION:
        return device.generation.number <= int.from_bytes(scanned.head, "big")
    if kind == records.TOUCH:  # An older stamp is equivalent to no stamp.
        return device.generation.number <= int.from_bytes(scanned.key, "big") + 1
    return False


async def _copy_record(device: Device, scanned: ScannedRecord) -> None:
    """Append a record again and wait until it is durable and indexed.

    Raises:
        Corrupt: The record is damaged.
        OSError: A disk operation failed.
    """
    position = scanned.position
    try:
        raw = await device.log.read(position.segment, position.offset, position.length)
    except OSError as unread:
        if not device.damage.record_read_error(unread):
            raise
        raw = b""
    body = raw[position.length - scanned.header.body_bytes :]
    if not raw or not records.body_matches(scanned.header, scanned.head, body):
        device.damage.report_record(scanned)
        raise Corrupt("BadRecord", f"the record at byte {position.offset} failed verification")
    if not scanned.intact:  # A bit in its header, key or head was flipped.
        header = scanned.header
        prefix = records.encode_prefix(
            header.kind, scanned.key, scanned.head, header.body_bytes, header.wall_us
        )
        raw, scanned = prefix + body, scanned._replace(intact=True)
    if scanned.header.kind == records.BLOB and device.is_dropping(scanned.key):
        return
    if scanned.header.kind == records.REGISTER and device.reclaim.is_forgetting(scanned.key):
        return
    # The record was dropped, reclaimed or replaced during the read.
    if not is_needed(device, scanned):
        return
    done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
    kind = scanned.header.kind
    if kind in {records.DROP, records.DROP_PIECES}:
        limit = records.drop_limit(scanned.key) or position
        write = device.write_drop if kind == records.DROP else device.write_drop_pieces
        write(records.pieces_of(kind, scanned.head), done.set_result, limit=limit)
    elif kind == records.FORGET:
        range_id = scanned.key[: wire.RANGE_BYTES]
        limit = records.drop_limit(scanned.key[wire.RANGE_BYTES :]) or position
        names = records.decode_forget_head(scanned.head).rows
        device.reclaim.write_forget(range_id, names, done.set_result, limit=limit)
    else:
        if kind == records.BLOB:
            scanned, raw = _with_current_stamp(device, scanned, raw, body)
        device.rewrite(scanned, raw, body, done.set_result)
    error = await done
    if error is not None:
        raise error
    if kind not in {records.BLOB, records.REGISTER}:
        carried, _ = device.carried_state.get(device.log.active, (0, 0.0))
        device.carried_state[device.log.active] = (carried + position.length, _now_s() + CARRIED_S)


def _with_current_stamp(
    device: Device, scanned: ScannedRecord, raw: bytes, body: bytes
) -> tuple[ScannedRecord, bytes]:
    """Return a fragment's record with its current generation stamp written into the head.

    The stamp may come from a TOUCH record, which will precede the compacted copy in the log. A
    rebuild would not apply that TOUCH record to the copy, so the copy must carry the stamp itself.
    """
    head = records.decode_blob_head(scanned.head)
    row = device.blob(scanned.key[:-1], scanned.key[-1])
    assert row is not None
    stamp = device.generation.stamp_of(scanned.key[:-1], row)
    if stamp <= head.stamp:
        return scanned, raw
    packed = records.encode_head(msgspec.structs.replace(head, stamp=stamp))
    header = scanned.header._replace(head_bytes=len(packed))
    prefix = records.encode_prefix(
        header.kind, scanned.key, packed, header.body_bytes, header.wall_us
    )
    return scanned._replace(header=header, head=packed), prefix + body


async def run_maintenance(device: Device, *, paced: bool = False) -> None:
    """Run all pending maintenance on a device, unless it has failed.

    Raises:
        OSError: A disk operation failed.
    """
    if device.log.failed is not None:
        return
    device.reserved_bytes = await device.env.offload(device.disk.reserve_space)
    until_s = _now_s() + PACED_S_MAX
    while await compact_once(device, paced=paced and _now_s() < until_s) is not None:
        pass
    await hint_files.write_missing(device)
    await device.env.offload(device.write_segment_list)


async def run_forever(devices: Sequence[Device]) -> None:
    """Periodically compact the devices and write hints until the process exits."""
    while True:
        low = any(_is_low_on_space(device) for device in devices)
        await asyncio.sleep(LOW_CHECK_S if low else CHECK_S)
        for device in devices:
            try:
                await run_maintenance(device, paced=not low)
            except OSError as error:
                log.error("compaction of %s stopped: %s", device.identity.name, error)
            except Exception:  # The other devices still need compaction.
                log.exception("compaction of %s stopped", device.identity.name)
